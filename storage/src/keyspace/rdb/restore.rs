//! Decodes the payload of RESTORE. From feature level 4 on, a value is decoded as one large part.

use std::io::BufRead;

use super::decode::foreign::{KEY_METADATA, skip_key_metadata};
use super::decode::source::{Fault, Source};
use super::decode::types::{Dialect, Encoding};
use super::decode::{Bounds, Decoder, Refusal, Step, Templates, document};
use super::encoding::{Input, bad_data, unpacked_bytes_max};
use super::part::{merge, validate};
use super::{legacy, payload};
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::scratch;
use crate::keyspace::primitives::reply::{Reply, TOO_LONG};
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::json::document::Document;
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::DOCUMENT_BYTES_MAX;
use crate::keyspace::values::value::Owned;

/// Without compression, a value takes at most this many times its size as a part.
const EXPANSION_MAX: usize = 4;
/// Lengths in a part have 32 bits.
const PART_BYTES_MAX: usize = 1 << 31;

/// Returns the value in a payload, or `None` for a hash whose fields have all expired.
pub(crate) fn deserialize(
    payload: &[u8],
    cluster: &ClusterState,
    value_bytes_max: usize,
    expiry_time: u64,
) -> Result<Option<Owned>, Reply> {
    let (body, dialect) = payload::verify(payload, cluster.level)?;
    if !cluster.level.follows_redis_8_4() {
        return legacy::read(&mut Input::new(body, value_bytes_max, cluster)).map(Some);
    }
    let bytes_max = unpacked_bytes_max(value_bytes_max, cluster) + EXPANSION_MAX * body.len();
    let bytes_max = bytes_max.min(PART_BYTES_MAX);
    let mut source = Source::new(body);
    let encoding = read_encoding(&mut source, dialect).map_err(|_| bad_data())?;
    if let Encoding::Module = encoding {
        return module_value(&mut source, cluster, bytes_max).map(Some);
    }
    let bounds = Bounds {
        string_bytes_max: value_bytes_max,
        element_bytes_max: bytes_max,
        packed_bytes_max: bytes_max,
        chunk_bytes: bytes_max,
        chunk_bytes_max: bytes_max,
        level: cluster.level,
    };
    // A payload defines no templates, so a hash that refers to one is refused.
    let step = Decoder::new(encoding, bounds).next(&mut source, &mut Templates::default());
    let (value_type, part) = match step.map_err(|_| bad_data())? {
        Step::Chunk(value_type, chunk) if chunk.is_last => (value_type, chunk.payload),
        Step::Refused(refusal @ Refusal::Type(_)) => return Err(unsupported(&refusal)),
        Step::Chunk(..) | Step::Refused(_) => return Err(TOO_LONG),
        Step::Empty => return Err(bad_data()),
    };
    scratch::check(validate::working_memory(value_type, &part), cluster.working_memory())?;
    validate::payload(value_type, &part, bytes_max).map_err(|_| bad_data())?;
    Ok(match merge::build(value_type, &part, expiry_time) {
        None => Some(Owned::Str(bytes::Bytes::from(part.into_boxed_slice()).into())),
        Some(empty) if empty.content().should_delete() => None,
        Some(collection) => Some(Owned::Collection(collection)),
    })
}

/// Decodes a JSON document, and refuses the values of other modules.
fn module_value(
    source: &mut Source<impl BufRead>,
    cluster: &ClusterState,
    text_bytes_max: usize,
) -> Result<Owned, Reply> {
    let footprint_max = cluster.working_memory().min(DOCUMENT_BYTES_MAX);
    let read = document::read(source, cluster.level, text_bytes_max, footprint_max);
    let root = read.map_err(|_| bad_data())?.map_err(|refusal| match refusal {
        // The reply of the releases that have no documents.
        Refusal::DocumentLevel => unsupported(&Refusal::Type("module type ReJSON-RL".to_owned())),
        Refusal::Document(JsonError::TooLarge(_)) if footprint_max < DOCUMENT_BYTES_MAX => {
            scratch::NO_WORKING_MEMORY
        }
        Refusal::Document(error) => error.into(),
        Refusal::Size { .. } => TOO_LONG,
        refusal => unsupported(&refusal),
    })?;
    Ok(Owned::Collection(Collection::Document(Document::new(root)?)))
}

fn unsupported(refusal: &Refusal) -> Reply {
    Reply::error(format!("ERR Bad data format: {refusal}"))
}

fn read_encoding(source: &mut Source<impl BufRead>, dialect: Dialect) -> Result<Encoding, Fault> {
    let mut type_byte = source.byte()?;
    if type_byte == KEY_METADATA && dialect != Dialect::Valkey {
        skip_key_metadata(source)?;
        type_byte = source.byte()?;
    }
    Encoding::of(type_byte, dialect)
}

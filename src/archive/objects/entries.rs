//! The content of a chunk: its entries, whose indexes follow from the chunk's name.
//!
//! ```text
//! entry         = kind u8 | term u64 | length u32 | body      kind: no-op, command, configuration
//! configuration = cluster id | voters | outgoing | learners   text; ids are separated by commas
//! ```

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use raftkv_storage::types::{Configuration, Entry, EntryId, Index, NodeId, Payload};
use raftkv_storage::wal::SEGMENT_BYTES_MAX;

use super::container::take;
use super::names::parse_cluster;

const NOOP: u8 = 0;
const COMMAND: u8 = 1;
const CONFIGURATION: u8 = 2;
/// No log can hold a longer entry.
const COMMAND_BYTES_MAX: usize = SEGMENT_BYTES_MAX;
const CONFIGURATION_BYTES_MAX: usize = 1 << 20;

pub(crate) fn write(output: &mut impl Write, entry: &Entry) -> io::Result<()> {
    let text;
    let (kind, body) = match &entry.payload {
        Payload::Noop => (NOOP, &[][..]),
        Payload::Command(bytes) => (COMMAND, &bytes[..]),
        Payload::Configuration(configuration) => {
            text = encode_configuration(configuration);
            (CONFIGURATION, text.as_bytes())
        }
    };
    let mut head = [kind; 13];
    head[1..9].copy_from_slice(&entry.id.term.to_le_bytes());
    head[9..].copy_from_slice(&u32::try_from(body.len()).map_err(io::Error::other)?.to_le_bytes());
    output.write_all(&head)?;
    output.write_all(body)
}

pub(crate) fn read(input: &mut impl Read, index: Index) -> io::Result<Entry> {
    let malformed = || io::Error::other(format!("entry {index} is malformed"));
    let mut head = [0; 13];
    input.read_exact(&mut head)?;
    let [kind, term @ .., a, b, c, d] = head;
    let payload = match (kind, u32::from_le_bytes([a, b, c, d]) as usize) {
        (NOOP, 0) => Payload::Noop,
        (COMMAND, length @ ..=COMMAND_BYTES_MAX) => Payload::Command(take(input, length)?.into()),
        (CONFIGURATION, length @ ..=CONFIGURATION_BYTES_MAX) => {
            let configuration = decode_configuration(&take(input, length)?);
            Payload::Configuration(configuration.ok_or_else(malformed)?)
        }
        _ => return Err(malformed()),
    };
    Ok(Entry { id: EntryId { term: u64::from_le_bytes(term), index }, payload })
}

pub(crate) fn checksum(entry: &Entry) -> u32 {
    let mut output = flate2::CrcWriter::new(io::sink());
    write(&mut output, entry).expect("an entry that was decoded can be encoded");
    output.crc().sum()
}

fn encode_configuration(configuration: &Configuration) -> String {
    let Configuration { cluster, voters, outgoing, learners } = configuration;
    let names = |ids: &BTreeSet<NodeId>| Vec::from_iter(ids.iter().map(NodeId::as_str)).join(",");
    let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
    [cluster, names(voters), names(outgoing), names(learners)].join("|")
}

fn decode_configuration(bytes: &[u8]) -> Option<Configuration> {
    let fields: Vec<_> = str::from_utf8(bytes).ok()?.splitn(4, '|').collect();
    let [cluster, voters, outgoing, learners] = fields[..] else { return None };
    let ids = |names: &str| -> Option<BTreeSet<NodeId>> {
        names.split_terminator(',').map(|name| name.parse().ok()).collect()
    };
    Some(Configuration {
        cluster: if cluster.is_empty() { None } else { Some(parse_cluster(cluster)?) },
        voters: ids(voters)?,
        outgoing: ids(outgoing)?,
        learners: ids(learners)?,
    })
}

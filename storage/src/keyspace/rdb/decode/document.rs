//! Reads the JSON documents of RedisJSON and valkey-json, which are module values.
//!
//! ```text
//! version 2 = JSON text | number | two more strings, unless the number is 0
//! version 3 = JSON text
//! version 4 = CBOR
//! ```

use std::io::BufRead;

use super::cbor;
use super::chunks::Refusal;
use super::foreign::{module_name, skip_module_items};
use super::source::{Fault, Skipped, Source};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::rdb::value::{DOCUMENT_MODULE_ID, MODULE_STRING};
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::parse::parse_within;
use crate::keyspace::values::json::value::Json;

/// The low bits of a module ID are the version of its encoding.
const VERSIONS: u64 = 1 << 10;

/// Returns whether a module ID is that of JSON documents, in any version.
pub(crate) fn is_document(id: u64) -> bool {
    id / VERSIONS == DOCUMENT_MODULE_ID / VERSIONS
}

/// Reads a value of any module to its end. Returns it if it is a document that can be stored.
pub(crate) fn read(
    source: &mut Source<impl BufRead>,
    level: FeatureLevel,
    text_bytes_max: usize,
    footprint_max: usize,
) -> Result<Result<Json, Refusal>, Fault> {
    let id = source.number()?;
    let refusal = match id % VERSIONS {
        _ if !is_document(id) => Refusal::Type(format!("module type {}", module_name(id))),
        _ if !level.has_json() => Refusal::DocumentLevel,
        0 => Refusal::FirstDocumentVersion,
        version @ 2..=4 => {
            if source.number()? != MODULE_STRING {
                return Err(Fault::Damaged("a JSON document does not begin with a string"));
            }
            let mut content = Vec::new();
            let read = source.string(&mut content, text_bytes_max)?;
            skip_module_items(source, id)?;
            return match read {
                Ok(()) => decode(version, content, text_bytes_max, footprint_max),
                Err(Skipped(bytes)) => Ok(Err(too_long(bytes, text_bytes_max))),
            };
        }
        version => Refusal::Type(format!("ReJSON-RL in encoding version {version}")),
    };
    skip_module_items(source, id)?;
    Ok(Err(refusal))
}

fn decode(
    version: u64,
    content: Vec<u8>,
    text_bytes_max: usize,
    footprint_max: usize,
) -> Result<Result<Json, Refusal>, Fault> {
    let text = match version {
        4 => match cbor::to_json(&content, text_bytes_max) {
            Ok(text) => text,
            Err(cbor::Error::Damaged(reason)) => return Err(Fault::Damaged(reason)),
            Err(cbor::Error::TooDeep) => return Ok(Err(Refusal::Document(JsonError::TooDeep))),
            Err(cbor::Error::TooLong(bytes)) => {
                return Ok(Err(too_long(bytes as u64, text_bytes_max)));
            }
        },
        _ => content,
    };
    match parse_within(&text, footprint_max) {
        Ok(root) => Ok(Ok(root)),
        Err(JsonError::Syntax(reason)) => Err(Fault::Other(format!("invalid JSON: {reason}"))),
        Err(limit) => Ok(Err(Refusal::Document(limit))),
    }
}

fn too_long(bytes: u64, limit: usize) -> Refusal {
    Refusal::Size { what: "a JSON text", bytes, limit }
}

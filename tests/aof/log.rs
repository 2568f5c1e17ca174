//! Helpers that write a command log, and read it back as text.

use std::io::BufRead;

use raftkv_cli::aof::{Error, LibraryChange, Limits, Operation, Reader, Unit};
use raftkv_test_support::keyspace::split;

/// The limits of a cluster with default settings.
pub(crate) const LIMITS: Limits = Limits { value_bytes_max: 1 << 20, command_bytes_max: 8 << 20 };

pub(crate) fn encode(words: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    raftkv_test_support::process::codec::encode(words, &mut bytes);
    bytes
}

/// Encodes commands that semicolons separate. One that starts with `#` is an annotation.
pub(crate) fn log(commands: &str) -> Vec<u8> {
    let encode = |line: &str| match line.starts_with('#') {
        true => format!("{line}\r\n").into_bytes(),
        false => encode(&split(line)),
    };
    commands.split("; ").flat_map(encode).collect()
}

/// Returns the units up to the end of the input, or up to an error.
pub(crate) fn read(input: impl BufRead, limits: Limits) -> (Vec<Unit>, Option<Error>) {
    let (mut reader, mut units) = (Reader::new(input, 0, 0, limits), Vec::new());
    loop {
        match reader.next_unit() {
            Ok(Some(unit)) => units.push(unit),
            end => return (units, end.err()),
        }
    }
}

/// Shows the operations of a unit, each with its database.
pub(crate) fn show(unit: &Unit) -> String {
    let text = |bytes: &[u8]| bytes[..bytes.len().min(32)].escape_ascii().to_string();
    let show = |operation: &Operation| match operation {
        Operation::Write { db, spec, args } => {
            let args: String = args.iter().map(|arg| format!(" {}", text(arg))).collect();
            format!("{db} {}{args}", spec.name)
        }
        Operation::Library(LibraryChange::Load(source)) => format!("load {}", text(source)),
        Operation::Library(LibraryChange::Delete(name)) => format!("delete {}", text(name)),
        Operation::Library(LibraryChange::Flush) => "flush".to_owned(),
        Operation::Unsupported { db, key, reason } => format!("{db} '{}' {reason}", text(key)),
        Operation::SearchIndex => "index".to_owned(),
    };
    unit.operations.iter().map(show).collect::<Vec<_>>().join("; ")
}

/// Reads an intact log, and shows each unit.
pub(crate) fn shown(input: &[u8], limits: Limits) -> Vec<String> {
    let (units, error) = read(input, limits);
    assert!(error.is_none(), "{error:?}");
    units.iter().map(show).collect()
}

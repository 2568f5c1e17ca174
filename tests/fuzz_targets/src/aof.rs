//! Fuzz target for the AOF reader and the manifest. The units must not depend on how the input is
//! buffered or where reading resumes, and a keyspace must be able to run their writes.
//!
//! An input is one byte that chooses the limits, followed by the file.

use std::io::{BufRead, BufReader};

use raftkv_cli::aof::{Error, Limits, Operation, Reader, Unit, manifest};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::import::{self, Step, StepKind};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace};

use super::common::assert_snapshot_loads;
use super::input::Input;

const VALUE_BYTES_MAX: u32 = 256;

/// A unit, and the reader's offset and database after it.
type Read = (Unit, u64, u64);

/// Runs one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    // With the largest limit, libFuzzer reports the allocation of a false length.
    let command_bytes_max = input.pick(&[usize::MAX, 100]);
    let limits = Limits { value_bytes_max: VALUE_BYTES_MAX as usize, command_bytes_max };
    let file = input.rest();
    for name in manifest::parse(file).unwrap_or_default() {
        assert!(!name.contains(&b'/') && !matches!(&name[..], b"" | b"." | b".."));
    }

    let (units, error) = read(Reader::new(file, 0, 0, limits));
    let end = units.last().filter(|(unit, ..)| unit.is_complete).map_or(0, |(_, end, _)| *end);
    match error {
        Some(Error::Damaged(offset, _) | Error::Truncated(offset)) => {
            assert!((end..file.len() as u64).contains(&offset), "offset {offset} after {end}");
        }
        Some(ref other) => panic!("{other}"),
        None => {}
    }
    let bytewise = read(Reader::new(BufReader::with_capacity(1, file), 0, 0, limits));
    assert_eq!(outline(&bytewise.0, bytewise.1.as_ref()), outline(&units, error.as_ref()));
    let middle = units.len() / 2;
    if let Some(&(Unit { is_complete: true, .. }, offset, db)) = units.get(middle) {
        let rest = read(Reader::new(&file[offset as usize..], offset, db, limits));
        assert_eq!(
            outline(&rest.0, rest.1.as_ref()),
            outline(&units[middle + 1..], error.as_ref())
        );
    }
    apply(&units);
}

fn read(mut reader: Reader<impl BufRead>) -> (Vec<Read>, Option<Error>) {
    let mut units = Vec::new();
    loop {
        match reader.next_unit() {
            Ok(Some(unit)) => units.push((unit, reader.offset(), reader.db())),
            end => return (units, end.err()),
        }
    }
}

fn outline(units: &[Read], error: Option<&Error>) -> String {
    let units: Vec<_> =
        units.iter().map(|(unit, end, db)| (writes(unit).to_wire(), end, db)).collect();
    format!("{units:?} {error:?}")
}

fn writes(unit: &Unit) -> Batch {
    let mut batch = Batch::new();
    for operation in &unit.operations {
        if let Operation::Write { db, spec, args } = operation {
            batch.select(*db);
            batch.push(spec, &args.iter().map(Vec::as_slice).collect::<Vec<_>>());
        }
    }
    assert!(batch.is_empty() || batch.size() <= unit.bytes);
    batch
}

/// Applies each unit as a step, and checks that the result survives a snapshot.
fn apply(units: &[Read]) {
    let step = |token: u64, kind, commands: &Batch| {
        let (expected, holds_expiry, replaces) = (token - 1, true, false);
        let step = Step { id: 1, expected, token, kind, holds_expiry, replaces, position: b"" };
        import::decode_request(&step.encode(commands)).expect("a step is a valid request")
    };
    let upgrade = AdminEntry::Upgrade(FeatureLevel::LATEST).batch();
    let first = [upgrade, step(1, StepKind::Begin, &Batch::new())];
    // This kind of step also runs after a command has failed.
    let steps = (2..).zip(units).map(|(token, read)| step(token, StepKind::Undo, &writes(&read.0)));
    let mut keyspace = Keyspace::default();
    for (index, batch) in (1..).zip(first.into_iter().chain(steps)) {
        let stamp =
            EntryHeader { value_bytes_max: VALUE_BYTES_MAX, ..EntryHeader::new(1000 * index, 0) };
        keyspace.apply(index, &batch.into_parts(stamp).1.unwrap());
    }
    assert_snapshot_loads(&keyspace);
}

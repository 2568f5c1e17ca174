//! Fuzz target for reading an archive whose objects are damaged, missing, renamed or forged. Unless
//! an object is forged, a replay gives the state that was archived, or an error.

use std::io::{self, Cursor, Read, Write};
use std::sync::Arc;

use futures_util::{FutureExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use raftkv_archive::{Archive, Folder, Keys, MAGIC, Packer, Target, unpack};
use raftkv_replica::persist::backup::Origin;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::types::{ClusterId, Configuration, Entry, EntryId, Payload, SnapshotMeta};

use super::input::Input;
use super::requests;
use super::snapshot_reader::damage;

const LAST: u64 = 8;

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let keys = if input.coin() { Keys::parse(&[7; 32]).unwrap() } else { Keys::default() };
    if input.below(8) == 7 {
        let start = input.pick(&[&MAGIC[..], b"\x1f\x8b", b"\x28\xb5\x2f\xfd"]);
        let reader = unpack("input", Cursor::new([start, input.rest()].concat()), &keys);
        return drop(reader.map(|reader| io::copy(&mut reader.take(1 << 22), &mut io::sink())));
    }
    let store = Arc::new(InMemory::new());
    let folder = Archive::in_store(store.clone(), keys.clone()).cluster(ClusterId(7));
    // The faults come first in the input, where the length of the commands does not move them.
    let faults: Vec<_> = (0..input.below(4)).map(|_| input.bytes()).collect();
    let digests = write_history(&folder, &mut input);
    let forged = faults.iter().filter(|it| spoil(&store, &keys, &mut Input::new(it))).count();

    let catalog = folder.catalog().unwrap();
    let point = input.below(LAST as usize + 2) as u64;
    let target = input.pick(&[Target::End, Target::Index(point), Target::Time(point)]);
    let is_reached = match catalog.replay(target, &mut |_| true) {
        Ok(replayed) if forged == 0 => {
            let index = replayed.meta.last.index;
            assert_eq!(replayed.keyspace.view().digest(), digests[index as usize - 1]);
            assert!(!matches!(target, Target::Index(wanted) if wanted != index));
            true
        }
        other => other.is_ok(),
    };
    assert!(is_reached || !faults.is_empty() || target != Target::End);
    let problems = catalog.verify(0, &mut |_| true).unwrap().problems;
    assert!(problems.is_empty() || !faults.is_empty(), "{problems:?}");
    let mut last = 0;
    let in_order = &mut |entry: &Entry, _| {
        assert!(std::mem::replace(&mut last, entry.id.index) < entry.id.index);
    };
    catalog.scan(0, in_order).unwrap();
}

/// Archives entries with overlaps, markers and bases. Returns the digest after each entry.
fn write_history(folder: &Folder, input: &mut Input<'_>) -> Vec<u128> {
    let mut configuration = Configuration::bootstrap(["A".parse().unwrap()]);
    configuration.cluster = Some(folder.id());
    let (mut keyspace, mut entries, mut digests) = (Keyspace::default(), Vec::new(), Vec::new());
    let mut writer = folder.log_writer().unwrap();
    for index in 1..=LAST {
        let (id, choice) = (EntryId { term: 1, index }, input.byte());
        let payload = match requests::client_batch(input).into_parts(EntryHeader::new(index, 1)).1 {
            Some(payload) => {
                keyspace.apply(index, &payload);
                Payload::Command(payload)
            }
            None if choice & 1 == 0 => Payload::Noop,
            None => Payload::Configuration(configuration.clone()),
        };
        entries.push(Entry { id, payload });
        digests.push(keyspace.view().digest());
        if index == 1 || choice & 6 == 6 {
            let meta = SnapshotMeta { last: id, configuration: configuration.clone() };
            let origin = Origin { meta, created_ms: index, is_stale: false, unapplied: 0 };
            folder.put_base(&origin, keyspace.view(), index).unwrap();
        }
        if index == LAST || choice & 8 == 0 {
            let first = writer.end().unwrap_or(0).saturating_sub((choice >> 6).into());
            writer.put_chunk(&entries[first as usize..], 0).unwrap();
            if choice & 16 != 0 {
                writer.put_marker(index, index).unwrap();
            }
        }
        if choice & 32 != 0 {
            writer = folder.log_writer().unwrap();
        }
    }
    digests
}

/// Changes one object. Returns whether the result has valid checksums.
fn spoil(store: &InMemory, keys: &Keys, input: &mut Input<'_>) -> bool {
    let objects: Vec<_> = ready(store.list(None).try_collect());
    let Some(object) = objects.get(input.below(objects.len().max(1))) else { return false };
    let (mut path, choice) = (object.location.to_string(), input.below(8));
    let mut bytes = ready(ready(store.get(&object.location)).bytes()).to_vec();
    if choice & 1 != 0 {
        ready(store.delete(&object.location));
    }
    if choice & 2 != 0 {
        // The cluster's id stays.
        let at = 33 + input.below(path.len() - 33);
        path.replace_range(at..=at, input.pick(&["0", "1", "2", "5", "9", "-", "99999"]));
    }
    let is_forged = choice & 4 != 0;
    if is_forged {
        let mut content = Vec::new();
        drop(unpack("", Cursor::new(bytes), keys).map(|mut it| it.read_to_end(&mut content)));
        damage(&mut content, input);
        let mut packer = Packer::new(Vec::new(), &path, keys).unwrap();
        packer.write_all(&content).unwrap();
        bytes = packer.finish().unwrap();
    } else if choice == 0 {
        damage(&mut bytes, input);
    }
    if choice != 1 {
        ready(store.put(&Path::from(path), bytes.into()));
    }
    is_forged
}

fn ready<T>(request: impl Future<Output = object_store::Result<T>>) -> T {
    request.now_or_never().expect("the store in memory never waits").unwrap()
}

//! WAL unit tests: the recovery decision table and the batch encoding.

use std::path::Path;

use super::batch::{self, Checksum};
use super::header::{HEADER, Header, VERSION};
use super::record::Encoded;
use super::recovery::{BatchState, Decision, Replay, decide};
use super::{Record, SEGMENT_BYTES_MIN, Wal, WalOptions};
use crate::disk::error::Error;
use crate::types::{EntryId, HardState};

/// The log is opened by one thread and handed to another.
const _: fn() = || {
    fn is_send<T: Send>() {}
    is_send::<super::Wal>();
};

/// Every case of the decision table, spelled out.
#[test]
fn the_table_decides_every_case() {
    use BatchState::{Nothing, Skips, Torn, Valid};
    use Decision::{Cut, End, Keep, Refuse};
    let cases = [
        // batch state, a later batch is valid, last segment
        (Valid, false, false, Keep),
        (Valid, false, true, Keep),
        (Valid, true, false, Keep),
        (Valid, true, true, Keep),
        (Nothing, false, false, End),
        (Nothing, false, true, End),
        (Nothing, true, false, Refuse),
        (Nothing, true, true, Refuse),
        (Torn, false, true, Cut),
        (Torn, true, true, Refuse),
        (Torn, false, false, Refuse),
        (Torn, true, false, Refuse),
        (Skips, false, false, Refuse),
        (Skips, false, true, Refuse),
        (Skips, true, false, Refuse),
        (Skips, true, true, Refuse),
    ];
    for (state, later, last, expected) in cases {
        assert_eq!(decide(state, || later, last), expected, "{state:?} {later} {last}");
    }
}

fn header(version: u32) -> Header {
    Header {
        version,
        sequence: 1,
        segment_bytes: SEGMENT_BYTES_MIN as u64,
        salt: 0x5a17,
        first_batch: 1,
        base: EntryId::default(),
        hard_state: HardState::default(),
        node: "A".parse().expect("a node id"),
        cluster: None,
    }
}

/// A segment with a batch for each of these sequences, each holding these bytes.
fn segment(batches: &[(u64, &[u8])]) -> Vec<u8> {
    segment_of(VERSION, batches)
}

fn segment_of(version: u32, batches: &[(u64, &[u8])]) -> Vec<u8> {
    let header = header(version);
    let mut segment = header.encode();
    for (sequence, records) in batches {
        let mut checksum = Checksum::new(&header, segment.len(), *sequence);
        checksum.update(records);
        segment.extend_from_slice(&checksum.head(&header, records.len(), *sequence));
        segment.extend_from_slice(records);
        segment.resize(batch::align(segment.len()), 0);
    }
    segment.resize(SEGMENT_BYTES_MIN, 0);
    segment
}

fn record(term: u64) -> Vec<u8> {
    let hard_state = HardState { term, vote: None };
    let encoded = Encoded::new(&Record::HardState(hard_state));
    [&encoded.head[..], &encoded.body].concat()
}

fn replay(segment: &[u8]) -> Result<(usize, Replay), Error> {
    let mut replay = Replay::new(None);
    let end = replay.segment(Path::new("segment"), segment, true, &mut |_| Ok(()))?;
    Ok((end, replay))
}

#[test]
fn sequence_gap_is_refused_at_any_position() {
    let (first, second) = (record(1), record(2));
    let (_, whole) = replay(&segment(&[(1, &first), (2, &second)])).expect("a whole log");
    assert_eq!((whole.hard_state.term, whole.next_batch), (2, 3));
    for sequences in [[1, 3], [2, 3], [1, 1], [1, u64::MAX]] {
        let bytes = segment(&[(sequences[0], &first), (sequences[1], &second)]);
        assert!(matches!(replay(&bytes), Err(Error::Corrupt { .. })), "{sequences:?}");
    }
}

/// A format change must not invalidate existing logs.
#[test]
fn segments_of_every_version_are_read() {
    for version in 1..=VERSION {
        let bytes = segment_of(version, &[(1, &record(1)), (2, &record(2))]);
        let (_, whole) = replay(&bytes).expect("a whole log");
        assert_eq!((whole.hard_state.term, whole.next_batch), (2, 3));
        let sequence = &bytes[HEADER + 8..HEADER + 16];
        assert_eq!(sequence == 1_u64.to_le_bytes(), version == 1, "it is masked since then");
    }
}

#[test]
fn log_of_an_older_version_accepts_appends() {
    let dir = tempfile::tempdir().expect("a directory");
    let header = header(1);
    std::fs::write(dir.path().join(header.file_name()), segment_of(1, &[(1, &record(1))]))
        .expect("a segment");
    let segment_bytes = SEGMENT_BYTES_MIN;
    let options = WalOptions { segment_bytes, ..WalOptions::new(header.node) };
    for term in 1..4 {
        let (mut wal, recovered) = Wal::open(dir.path(), options.clone()).expect("it opens");
        assert_eq!(recovered.hard_state.term, term);
        let hard_state = HardState { term: term + 1, vote: None };
        wal.append(&[Record::HardState(hard_state)]).expect("it is appended to");
        wal.sync().expect("it is synced");
    }
}

/// A valid checksum proves that the bytes were written, not that they are valid records.
#[test]
fn malformed_batch_with_a_valid_checksum_is_refused() {
    let mut unknown = record(1);
    unknown[0] = 9;
    let mut longer = record(1);
    longer[4] = 200;
    let mut dangling = record(1);
    dangling.extend_from_slice(&[1; 8]);
    let gap = Encoded::cut(EntryId { term: 1, index: 7 }).head.to_vec();
    for records in [unknown, longer, dangling, gap, vec![0; 24]] {
        let bytes = segment(&[(1, &records)]);
        match replay(&bytes).map(drop) {
            Err(Error::Corrupt { offset, .. }) => assert_eq!(offset, HEADER as u64),
            other => panic!("{other:?}"),
        }
    }
}

/// Crafted batch headers cannot make recovery run without bound. It gives up and refuses to open.
#[test]
fn search_for_a_later_batch_is_bounded() {
    let (mut segment, header) = (vec![0; 1 << 20], header(VERSION));
    for at in (HEADER..segment.len() - 16).step_by(16) {
        let length = u32::try_from(segment.len() - at - 16).expect("a short segment");
        segment[at..at + 4].copy_from_slice(&length.to_le_bytes());
        segment[at + 8..at + 16].copy_from_slice(&header.mask(6).to_le_bytes());
    }
    let found = batch::find_later(&segment, &header, HEADER, 5);
    assert!(found.is_some_and(|offset| offset < HEADER + 16 * 32), "{found:?}");
    segment[HEADER..].fill(0);
    assert_eq!(batch::find_later(&segment, &header, HEADER, 5), None);
}

//! The string size limit, which the leader sets in each log entry.

use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::{Keyspace, Reply};

use crate::common::batch;
use crate::keyspace_support::show;

/// Returns commands that each create a string of `bytes` bytes.
fn growing(bytes: usize) -> [String; 4] {
    [
        format!("SETRANGE range {} x", bytes - 1),
        format!("SETBIT bit {} 1", bytes * 8 - 1),
        format!("BITFIELD field SET u8 {} 1", bytes * 8 - 8),
        format!("APPEND appended {}", "x".repeat(bytes)),
    ]
}

fn run(keyspace: &mut Keyspace, command: &str, value_bytes_max: u32) -> String {
    let header = EntryHeader { value_bytes_max, ..EntryHeader::new(1_000_000, 7) };
    let payload = batch(command).into_parts(header).1.unwrap();
    let replies = keyspace.apply(keyspace.applied() + 1, &payload);
    show(&replies[0])
}

#[test]
fn a_string_grows_to_the_limit_of_the_entry_and_no_further() {
    let limit = 3 << 20;
    for (fits, refused) in growing(limit).iter().zip(growing(limit + 1)) {
        let mut keyspace = Keyspace::default();
        let reply = run(&mut keyspace, &refused, limit as u32);
        assert!(
            reply.contains("maximum allowed size") || reply.contains("out of range"),
            "{reply}"
        );
        assert_eq!(keyspace.view().len(), 0);
        let reply = run(&mut keyspace, fits, limit as u32);
        assert!(!reply.contains("ERR"), "{reply}");
        assert_eq!(keyspace.view().len(), 1);
        // Another leader may have another limit.
        let mut keyspace = Keyspace::default();
        let reply = run(&mut keyspace, &refused, limit as u32 + 1);
        assert!(!reply.contains("ERR"), "{reply}");
    }
}

/// Editing a long string may copy it or fill a gap, so it is offloaded. Replacing it is not.
#[test]
fn editing_a_long_string_is_heavy() {
    let (short, long) = (8 << 10, 17 << 10);
    let takes_long = |keyspace: &Keyspace, command: &str| {
        let payload = batch(command).into_parts(EntryHeader::new(1_000_000, 7)).1.unwrap();
        keyspace.estimate_entry_cost(None, &payload, 16).elements().is_none()
    };
    for (to_short, to_long) in growing(short).iter().zip(growing(long + 1)) {
        let mut keyspace = Keyspace::default();
        assert!(!takes_long(&keyspace, to_short), "{to_short:?}");
        assert!(takes_long(&keyspace, &to_long), "{to_long:?}");
        run(&mut keyspace, &to_long, EntryHeader::VALUE_BYTES_MAX);
        assert!(takes_long(&keyspace, to_short), "{to_short:?} where there is much");
        let key = to_long.split(' ').nth(1).unwrap();
        let replaced = format!("SET {key} {}", "x".repeat(long));
        assert!(!takes_long(&keyspace, &replaced), "{replaced:?}");
    }
}

/// With the default limit, entries use the older format, so old and new nodes accept each other's.
#[test]
fn default_limit_is_not_encoded() {
    let payload = |header, line| batch(line).into_parts(header).1.unwrap();
    let usual = payload(EntryHeader::new(5, 6), "SETRANGE k 8388607 x");
    let header = EntryHeader { value_bytes_max: (8 << 20) + 1, ..EntryHeader::new(5, 6) };
    let unusual = payload(header, "SETRANGE k 8388608 x");
    assert_eq!((usual[0], unusual[0], unusual.len()), (1, 2, usual.len() + 4));
    assert_eq!(usual[1..17], unusual[1..17]);
    let mut keyspace = Keyspace::default();
    assert_eq!(keyspace.apply(1, &usual), [Reply::Integer(8 << 20)]);
    let first = [&[1], &unusual[1..17], &unusual[21..]].concat().into();
    let replies = keyspace.apply(2, &first);
    assert!(matches!(replies[..], [Reply::Error(_)]), "{replies:?}");
    assert_eq!(keyspace.apply(3, &unusual), [Reply::Integer((8 << 20) + 1)]);
}

/// A large value shares its entry's buffer, and a small one does not. Both survive the entry and
/// later writes to their keys.
#[test]
fn values_outlive_their_entries() {
    let mut keyspace = Keyspace::default();
    for length in [1000, 1 << 20, 3 << 20] {
        let value = "v".repeat(length);
        let commands = batch(&format!("SET k {value}; GET k; APPEND k !; GET k"));
        let payload = commands.into_parts(EntryHeader::new(1_000_000, 7)).1.unwrap();
        let replies = keyspace.apply(keyspace.applied() + 1, &payload);
        drop(payload);
        let longer = format!("{value}!");
        let expected = [
            Reply::Ok,
            Reply::bulk(&value),
            Reply::Integer(length as i64 + 1),
            Reply::bulk(&longer),
        ];
        assert!(replies == expected, "{length}");
    }
}

//! Fuzz target for RESTORE, with arbitrary payloads and a valid footer. A payload is either
//! rejected or yields an ordinary value that round-trips through DUMP.
//!
//! An input is a few commands on the key, followed by the payload.

use raftkv_storage::keyspace::command::{Batch, Stamp, lookup};
use raftkv_storage::keyspace::{Keyspace, Reply};

use super::input::Input;
use super::requests;

/// The key, which the commands know, too.
const KEY: &[u8] = b"a";
/// What a byte of a value may become: three bytes of LZF become 264, and of each two of those some
/// list or set may make an entry.
const BYTES_FOR_EACH: usize = 88 * 64;
/// The names of a stream's fields stand there once for a hundred entries, and those may be packed:
/// there is a limit to that, which holds for all of a value.
const STREAM_BYTES_MAX: usize = 256 << 20;
/// What little takes.
const BYTES_AT_LEAST: usize = 16 << 10;

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let later = requests::batch(&mut input);
    let value = input.rest();
    let payload = with_footer(value);
    let mut keyspace = Keyspace::default();
    match restore(&mut keyspace, &payload) {
        Reply::Ok => {}
        Reply::Error(_) => {
            assert_eq!(keyspace.view().len(), 0, "what is refused is not there");
            return;
        }
        other => panic!("{other:?}"),
    }
    let Reply::Integer(bytes) = call(&mut keyspace, 1, &[b"MEMORY", b"USAGE", KEY]) else {
        panic!("there is no value");
    };
    let bytes = usize::try_from(bytes).unwrap();
    let most = match call(&mut keyspace, 1, &[b"TYPE", KEY]) {
        Reply::Simple("stream") => STREAM_BYTES_MAX,
        _ => BYTES_AT_LEAST + BYTES_FOR_EACH * value.len(),
    };
    assert!(bytes <= most, "{bytes} of {}", value.len());

    let dumped = dump(&mut keyspace);
    let mut again = Keyspace::default();
    assert_eq!(restore(&mut again, &dumped), Reply::Ok, "our own bytes are read");
    assert_eq!(again.view().digest(), keyspace.view().digest());
    assert_eq!(dump(&mut again), dumped, "and written as they were");
    let mut snapshot = Vec::new();
    keyspace.view().write_to(&mut snapshot).unwrap();
    let read = Keyspace::read_from(&mut &snapshot[..]).expect("a snapshot can be read");
    assert_eq!(read.view().digest(), keyspace.view().digest());

    // Whatever it holds, commands find what they are used to.
    execute(&mut keyspace, 2, later);
    let _ = keyspace.view().digest();
}

/// Appends the footer that a value needs.
fn with_footer(value: &[u8]) -> Vec<u8> {
    let mut payload = [value, &10u16.to_le_bytes()].concat();
    payload.extend(crc64(&payload).to_le_bytes());
    payload
}

/// The checksum as it is defined, bit by bit.
fn crc64(bytes: &[u8]) -> u64 {
    let step = |crc: u64, _| if crc & 1 == 1 { crc >> 1 ^ 0x95ac_9329_ac4b_c9b5 } else { crc >> 1 };
    bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), step))
}

fn execute(keyspace: &mut Keyspace, index: u64, batch: Batch) -> Vec<Reply> {
    let stamp = Stamp::new(1000, 1);
    let (reads, payload) = batch.into_parts(stamp);
    let mut replies = keyspace.read(&reads, stamp.time_ms);
    if let Some(payload) = payload {
        replies.extend(keyspace.apply(index, &payload));
    }
    replies
}

fn call(keyspace: &mut Keyspace, index: u64, words: &[&[u8]]) -> Reply {
    let mut batch = Batch::new();
    batch.push(lookup(words[0]).unwrap(), &words[1..]);
    execute(keyspace, index, batch).pop().unwrap()
}

fn restore(keyspace: &mut Keyspace, payload: &[u8]) -> Reply {
    call(keyspace, 1, &[b"RESTORE", KEY, b"0", payload])
}

fn dump(keyspace: &mut Keyspace) -> Vec<u8> {
    match call(keyspace, 1, &[b"DUMP", KEY]) {
        Reply::Bulk(bytes) => bytes.to_vec(),
        other => panic!("no dump: {other:?}"),
    }
}

//! Commands and transactions that are too large for one log entry.

use std::io::BufReader;

use raftkv_cli::aof::{Error, Limits, Operation, Unit};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_test_support::keyspace::{Db, split};

use crate::log::{LIMITS, encode, log, read, show};

/// So many words of 10 kB fill two pieces and part of a third.
const WORDS: usize = 500;
const UNIT_BYTES_MAX: usize = (2 << 20) + 30_000;

/// Returns a command whose `items` repeat. `%` is a long word, and `#` the item's number.
fn command(start: &str, items: &str) -> Vec<Vec<u8>> {
    let count = WORDS / items.matches('%').count();
    // Some words recur, so that the order of the pieces matters.
    let word = |word: &str, number: usize| match word {
        "%" => format!("{}{}", number % (count - 50), "x".repeat(10_000)).into_bytes(),
        _ => number.to_string().into_bytes(),
    };
    let items = (0..count).flat_map(|number| items.split(' ').map(move |it| word(it, number)));
    split(start).into_iter().chain(items).collect()
}

fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

/// Reads a log of one large command or transaction, with buffers of two sizes.
fn pieces(input: &[u8]) -> Vec<Unit> {
    let (units, error) = read(input, LIMITS);
    assert!(error.is_none(), "{error:?}");
    assert!((3..=4).contains(&units.len()), "{} units", units.len());
    assert_eq!(units.iter().position(|unit| unit.is_complete), Some(units.len() - 1));
    assert!(units.iter().all(|unit| unit.bytes <= UNIT_BYTES_MAX));
    let (again, _) = read(BufReader::with_capacity(997, input), LIMITS);
    let outline = |unit: &Unit| (show(unit), unit.bytes, unit.is_complete);
    assert!(units.iter().map(outline).eq(again.iter().map(outline)));
    units
}

/// Applies the units in one entry, so that the keys get the versions that one command gives them.
fn apply(db: &mut Db, units: &[Unit]) {
    let mut batch = Batch::new();
    for operation in units.iter().flat_map(|unit| &unit.operations) {
        let Operation::Write { db, spec, args } = operation else { panic!("{operation:?}") };
        batch.select(*db);
        batch.push(spec, &slices(args));
    }
    assert!(!db.execute(batch).iter().any(|reply| matches!(reply, Reply::Error(_))));
}

#[test]
fn pieces_of_a_command_have_its_effect() {
    let (mut whole, mut divided) = (Db::upgraded(), Db::upgraded());
    for (start, items) in [
        ("RPUSH list", "%"),
        ("LPUSHX list", "%"),
        ("DEL list", "%"),
        ("SADD set", "%"),
        ("SREM set", "%"),
        ("HSET hash", "% #"),
        ("HDEL hash", "%"),
        ("ZADD zset nx CH", "# %"),
        ("ZADD zset GT", "# %"),
        ("ZREM zset", "%"),
        ("PFADD hll", "%"),
        ("MSET", "% #"),
    ] {
        let words = command(start, items);
        whole.call(&slices(&words));
        apply(&mut divided, &pieces(&encode(&words)));
        assert_eq!(divided.keyspace.view().digest(), whole.keyspace.view().digest(), "{start}");
    }
}

#[test]
fn large_transaction_comes_in_several_units() {
    let push = log(&format!("SELECT 1; RPUSH list {}; SELECT 0; INCR n", "x".repeat(10_000)));
    let many = [log("MULTI"), push.repeat(WORDS), log("EXEC")].concat();
    let large = encode(&command("RPUSH list", "%"));
    let one = [log("MULTI; SELECT 1"), large, log("SELECT 0; INCRBY n 500; EXEC")].concat();
    for input in [many, one] {
        let mut db = Db::upgraded();
        apply(&mut db, &pieces(&input));
        db.script("GET n -> \"500\"\n SWAPDB 0 1 -> OK\n LLEN list -> 500");

        let (units, error) = read(&input[..input.len() - 1], LIMITS);
        assert!(matches!(error, Some(Error::Truncated(0))), "{error:?}");
        assert!(units.iter().all(|unit| !unit.is_complete));
    }
}

#[test]
fn truncation_in_a_later_piece_names_the_start_of_the_command() {
    let input = [log("PING"), encode(&command("RPUSH list", "%"))].concat();
    let (units, error) = read(&input[..input.len() - 1], LIMITS);
    assert!(matches!((units.len(), &error), (3, Some(Error::Truncated(14)))), "{error:?}");
}

#[test]
fn indivisible_command_stays_whole_or_is_refused() {
    let input = encode(&command("MSETNX", "% #"));
    let (units, _) = read(&input[..], LIMITS);
    let [Unit { operations, is_complete: true, .. }] = &units[..] else { panic!("one unit") };
    assert!(matches!(&operations[..], [Operation::Write { args, .. }] if args.len() == 2 * WORDS));

    let (units, _) = read(&input[..], Limits { command_bytes_max: 3 << 20, ..LIMITS });
    assert!(matches!(&units[..], [unit] if show(unit).contains("MSETNX: the command exceeds")));
}

#[test]
fn huge_key_is_not_repeated_for_each_item() {
    let words = [split("RPUSH"), vec![vec![b'k'; 2 << 20]], vec![Vec::new(); 100]].concat();
    let (units, _) = read(&encode(&words)[..], LIMITS);
    assert_eq!(units.len(), 1);
    assert!(show(&units[0]).ends_with("RPUSH: a key exceeds 65536 bytes"));
}

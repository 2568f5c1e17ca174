//! The cost of a script does not grow with the values that it touches.

use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_support::random::Random;

use crate::allocations::allocated_by;
use crate::leader::Leader;

/// Runs commands that are separated by `;`, and returns their replies.
const CALL_EACH: &str = "
    local replies = {}
    for line in ARGV[1]:gmatch('[^;]+') do
        local words = {}
        for word in line:gmatch('%S+') do words[#words + 1] = word end
        replies[#replies + 1] = redis.call(unpack(words))
    end
    return replies";

/// Returns a leader with a value of each type, of so many elements or 100 bytes for each.
fn filled(elements: usize) -> Leader {
    let mut leader = Leader::at(FeatureLevel::LATEST);
    let fill = "
        redis.call('SETRANGE', 'string', ARGV[1] * 100, 'x')
        redis.call('XGROUP', 'CREATE', 'stream', 'g', 0, 'MKSTREAM')
        for i = 1, ARGV[1] do
            redis.call('HSET', 'hash', i, i)
            redis.call('SADD', 'set', 'm' .. i)
            redis.call('ZADD', 'zset', i, i)
            redis.call('RPUSH', 'list', i)
            redis.call('XADD', 'stream', i .. '-1', 'f', i)
            redis.call('XREADGROUP', 'GROUP', 'g', 'c' .. i, 'STREAMS', 'stream', '>')
            redis.call('XGROUP', 'CREATE', 'groups', i, 0, 'MKSTREAM')
        end";
    assert_eq!(leader.run(&["EVAL", fill, "0", &elements.to_string()]), Reply::Null);
    // This also gives the string spare capacity.
    leader.run(&["EVAL", CALL_EACH, "0", "APPEND string x"]);
    leader
}

#[test]
fn commands_in_a_script_copy_no_more_of_a_large_value_than_of_a_small_one() {
    let mut leaders = [filled(50), filled(5_000)];
    for commands in [
        "SETBIT string 9 1; GETBIT string 9; BITCOUNT string 0 9; BITPOS string 1",
        "APPEND string x; STRLEN string; EXPIRE string 99",
        "SETRANGE string 5 y; GETRANGE string 0 9",
        "BITFIELD string INCRBY u8 #70 1; BITFIELD_RO string GET u8 #70; TYPE string",
        "HSET hash 7 x; HDEL hash 8",
        "SADD set x; SPOP set",
        "ZADD zset 9 x; ZPOPMIN zset",
        "LPUSH list x; LMOVE list list LEFT RIGHT",
        "XADD stream * f v; XREADGROUP GROUP g c7 COUNT 1 STREAMS stream >; XACK stream g 7-1",
        "XCLAIM stream g c8 0 9-1; XGROUP DELCONSUMER stream g c10",
        "XADD groups * f v; XREADGROUP GROUP 7 c STREAMS groups >",
    ] {
        let [small, large] = leaders.each_mut().map(|leader| {
            allocated_by(|| {
                let reply = leader.run(&["EVAL", CALL_EACH, "0", commands]);
                assert!(matches!(reply, Reply::Array(_)), "{commands}: {reply:?}");
            })
        });
        assert!(large < small + (100 << 10), "{commands}: {small} and {large} bytes");
    }
}

#[test]
fn loading_a_script_does_not_copy_the_script_store() {
    let mut leader = Leader::at(FeatureLevel::LATEST);
    let mut load = |number: usize| {
        allocated_by(|| drop(leader.run(&["SCRIPT", "LOAD", &format!("return {number}")])))
    };
    let mut bytes: Vec<_> = (0..3_000).map(&mut load).skip(2_900).collect();
    bytes.sort_unstable();
    assert!(bytes[50] < 100 << 10, "{bytes:?}");
}

#[test]
fn edits_of_a_long_string_give_the_same_results_in_a_script_as_outside() {
    let (mut leader, mut plain) =
        (Leader::at(FeatureLevel::LATEST), Leader::at(FeatureLevel::LATEST).keyspace);
    let mut random = Random(1);
    for round in 0..30 {
        let mut lines = vec![format!("SETRANGE k {} start", 40_000 + round)];
        for _ in 0..20 {
            // Near the ends of pages, and sometimes beyond the end of the string.
            let at = (1 + random.below(12)) * 4096 - random.below(6);
            let bit = at * 8 + random.below(8);
            lines.push(match random.below(11) {
                0 => format!("SETBIT k {bit} {}", random.below(2)),
                1 => format!("SETRANGE k {at} {}", "abc".repeat(1 + random.below(3_000))),
                2 => format!("APPEND k {at}"),
                3 => format!("BITFIELD k INCRBY i31 {bit} {at} GET u13 {}", bit + 5),
                4 => format!("GETRANGE k {} {}", at - 20, at + 20),
                5 => format!("BITCOUNT k {} {bit} BIT", random.below(bit)),
                6 => format!("BITPOS k 1 {bit} -1 BIT"),
                7 => format!("GETBIT k {bit}"),
                8 => "COPY k other REPLACE".to_owned(),
                9 => random.pick(&["GET k", "GET other", "DEL k"]).to_owned(),
                _ => "STRLEN k".to_owned(),
            });
        }
        let expected = lines.iter().map(|line| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let mut batch = Batch::new();
            batch.push(lookup(words[0]).unwrap(), &words[1..]);
            match batch.into_parts(EntryHeader::new(1, 1)) {
                (_, Some(payload)) => plain.apply(plain.applied() + 1, &payload).remove(0),
                (reads, None) => plain.read(&reads, 1).remove(0),
            }
        });
        let expected = Reply::Array(expected.collect());
        assert!(leader.reply(&["EVAL", CALL_EACH, "0", &lines.join(";")]) == expected, "{round}");
    }
}

/// The order of `pairs` shows the hash. With stock Lua's, all these keys would collide.
#[test]
fn long_strings_are_hashed_whole_as_in_redis() {
    let order = "
        local keys, order = {}, {}
        for i = 1, 8 do keys[('x'):rep(70) .. i .. ('y'):rep(62)] = i end
        for _, i in pairs(keys) do order[#order + 1] = i end
        return table.concat(order)";
    assert_eq!(Leader::new().eval(order), "41368725");
}

#[test]
fn similar_strings_stay_distinct_and_interned_across_collections() {
    let script = "
        for _, padding in ipairs({('x'):rep(60), ('x'):rep(700)}) do
            local numbers = {}
            for i = 1, 20000 do numbers[padding .. (i + 100000) .. padding] = i end
            collectgarbage('collect')
            for i = 1, 20000 do assert(numbers[padding .. (i + 100000) .. padding] == i) end
        end
        return 1";
    assert_eq!(Leader::new().eval(script), ":1");
}

/// A heavy entry is applied on a worker thread, which would have to copy the string.
#[test]
fn effects_that_edit_a_long_string_are_light() {
    let mut leader = Leader::at(FeatureLevel::LATEST);
    leader.run(&["EVAL", CALL_EACH, "0", "SETRANGE k 900000 x; APPEND k x"]);
    leader.run(&["EVAL", CALL_EACH, "0", "APPEND k x"]);
    let effects = leader.speculate(&["EVAL", CALL_EACH, "0", "SETBIT k 9 1"]).1.unwrap();
    let payload = effects.into_parts(EntryHeader::new(1, 1)).1.unwrap();
    assert!(leader.keyspace.estimate_entry_cost(None, &payload, 100).elements().is_some());
}

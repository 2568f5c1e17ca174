//! TIME in scripts and functions.

use raftkv_storage::keyspace::Reply;

use crate::leader::Leader;

const NOW_US: &str = "local now = redis.call('time') return now[1] * 1e6 + now[2]";

#[test]
fn each_script_sees_a_later_microsecond_although_its_timestamp_is_old() {
    let mut leader = Leader::new();
    let library = format!("#!lua name=l\nredis.register_function('now', function() {NOW_US} end)");
    leader.call(&["FUNCTION", "LOAD", &library]);
    // Let TIME get ahead of the timestamps that follow.
    leader.eval("repeat until redis.call('time')[2] + 0 > 50000");
    let calls = [["EVAL", NOW_US, "0"], ["EVAL_RO", NOW_US, "0"], ["FCALL", "now", "0"]];
    let mut before = 0;
    for (number, call) in (0..60).zip(calls.iter().cycle()) {
        leader.stamp.time_ms += number % 2;
        let Reply::Integer(now) = leader.run(call) else { panic!("{call:?}") };
        assert!(now > before, "script {number}: {now} follows {before}");
        before = now;
    }
}

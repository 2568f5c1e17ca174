//! Long clean-ups: the time limit of a script that makes progress, and the size of its effects.

use raftkv_frontends::script_monitor::TimeLimit;

use crate::leader::Leader;

/// Returns a script that runs `statement` about once a millisecond, with the counter `i`.
fn endless(statement: &str) -> String {
    format!(
        "for i = 1, 1e9 do {statement} local t = os.clock() repeat until os.clock() > t + 1e-3 end"
    )
}

#[test]
fn script_that_keeps_changing_data_runs_until_the_total_limit() {
    let mut leader = Leader::new();
    leader.monitor.set_time_limit(TimeLimit { stalled_ms: 1_000, total_ms: 1_100 });
    leader.eval("for i = 1, 5000 do redis.call('set', i, 1) end");
    for statement in ["redis.call('del', i)", "redis.call('incr', 'n')"] {
        leader.assert_fails(&endless(statement), "time limit of 1100 ms");
    }
    assert_eq!(leader.call(&["DBSIZE"]), ":5000");
}

#[test]
fn loop_without_progress_gets_no_extra_time() {
    let mut leader = Leader::new();
    leader.monitor.set_time_limit(TimeLimit { stalled_ms: 50, total_ms: 20_000 });
    for statement in [
        "redis.call('get', i)",
        "redis.call('del', i)",
        "redis.call('lpop', 'empty')",
        "redis.call('publish', 'channel', i)",
        "redis.call('sadd', 'set', 'same')",
        "redis.call('set', 'k', 'same') redis.call('expire', 'k', 9)",
        "redis.call('set', 'k', 'same') redis.call('del', 'k')",
        "if i < 30 then redis.call('incr', 'n') end",
    ] {
        leader.assert_fails(&endless(statement), "time limit of 50 ms");
    }
}

#[test]
fn progress_does_not_extend_a_configured_limit() {
    let mut leader = Leader::new();
    leader.monitor.set_time_limit_ms(50);
    leader.assert_fails(&endless("redis.call('incr', 'n')"), "time limit of 50 ms");
}

#[test]
fn deletions_of_missing_keys_do_not_fill_the_log_entry() {
    let mut leader = Leader::new();
    for command in ["del", "unlink"] {
        leader.eval("for i = 1, 5000, 2 do redis.call('set', i, 1) end");
        let script = format!(
            "local n, missing = 0, ('x'):rep(1000)
             for i = 1, 5000 do n = n + redis.call('{command}', missing, i, i) end return n"
        );
        assert_eq!(leader.eval(&script), ":2500");
        assert_eq!(leader.call(&["DBSIZE"]), ":0");
    }
}

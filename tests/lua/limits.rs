//! Time and memory limits and SCRIPT KILL: no script evades them, and none keeps its writes.

use std::time::Duration;

use raftkv_lua::Control;
use raftkv_replica::ScriptControl;
use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::keyspace::{Reply, reply_codec};

use crate::leader::Leader;

#[track_caller]
fn assert_aborted(leader: &mut Leader, script: &str, reason: &str) {
    let script =
        format!("redis.call('set', 'k', 1) local function spin() while 1 do end end {script}");
    leader.assert_fails(&script, reason);
    assert_eq!(leader.call(&["DBSIZE"]), ":0", "{script}");
}

#[test]
fn time_limit_cannot_be_evaded() {
    let mut leader = Leader::new();
    leader.monitor.set_time_limit_ms(30);
    for script in [
        "spin()",
        "return pcall(spin)",
        "while 1 do pcall(spin) end",
        "while 1 do xpcall(spin, spin) end",
        "xpcall(error, spin)",
        "while 1 do coroutine.resume(coroutine.create(spin)) end",
        "coroutine.wrap(function() while 1 do xpcall(spin, spin) end end)()",
        "while 1 do load(spin) end",
        "load(collectgarbage)",
        "loadstring(('x = a' .. (' or a'):rep(4e4) .. ';'):rep(50))",
        "while 1 do redis.pcall('get', 'k') end",
        "local s, t = ('\\0'):rep(1e6), {} for i = 1, 1e4 do t[i] = s end table.sort(t)",
        "local s = ('x'):rep(1e6) while 1 do local _ = s .. s end",
        "pcall(string.find, ('a'):rep(99), ('a*'):rep(30) .. '%d')",
        "while 1 do pcall(string.gsub, 'a', 'a', spin) end",
    ] {
        assert_aborted(&mut leader, script, "time limit of 30 ms");
    }
    leader.monitor.set_time_limit_ms(60_000);
    assert_eq!(leader.eval("return (string.gsub('a', 'a', string.upper))"), "A");
}

#[test]
fn memory_limit_cannot_be_evaded_and_memory_is_returned() {
    let mut leader = Leader::new();
    leader.monitor.set_memory_limit_bytes(2 << 20);
    let shared = "local s, t = ('x'):rep(1e5), {} for i = 1, 1e4 do t[i] = s end";
    for script in [
        "pcall(string.rep, 'x', 2^30)",
        "while 1 do KEYS[1] = {KEYS[1]} end",
        "local s = 'x' while 1 do pcall(function() s = s .. s end) end",
        "coroutine.resume(coroutine.create(function(t) for i = 1, 1e9 do t[i] = i end end), {})",
        "local t = {} t[1], t[2] = t, t return t",
        "pcall(cjson.decode, '[' .. ('[],'):rep(1e5) .. '1]') spin()",
        r"pcall(cmsgpack.unpack, '\220\255\255' .. ('\144'):rep(65535)) spin()",
        "pcall(string.gsub, 'a', 'a', function(s) return s:rep(1e7) end) spin()",
        &format!("{shared} pcall(table.concat, t)"),
        &format!("{shared} pcall(cmsgpack.pack, t) spin()"),
        &format!("{shared} pcall(math.max, unpack(t, 1, 7000))"),
        &format!("{shared} return t"),
    ] {
        assert_aborted(&mut leader, script, "memory limit of 2097152 bytes");
        assert!(leader.monitor.stats().eval_heap_bytes < 1 << 20, "{script}");
    }
}

#[test]
fn garbage_and_compiled_scripts_do_not_accumulate() {
    let mut leader = Leader::new();
    leader.monitor.set_memory_limit_bytes(1 << 20);
    let script = "collectgarbage('stop') for i = 1, 200 do ('x'):rep(2e5 + i) end";
    assert_eq!(leader.eval(script), "_");
    for length in 50_000..50_025 {
        let (reply, ..) = leader.speculate(&["EVAL", &format!("return #'{:length$}'", ""), "0"]);
        assert_eq!(reply, Reply::Integer(length as i64));
    }
    assert_eq!(leader.eval(script), "_");
}

#[test]
fn repeated_script_leaks_no_lua_memory() {
    let mut leader = Leader::new();
    // Each series spans several cycles of the garbage collector.
    let peaks = [(); 3].map(|()| {
        let sizes = (0..3_000).map(|_| {
            leader.speculate(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "x"]);
            leader.monitor.stats().eval_heap_bytes
        });
        sizes.max().unwrap()
    });
    assert!((1..peaks[0] + 3_000).contains(&peaks[2]), "{peaks:?}");
}

#[test]
fn too_many_writes_abort_the_script() {
    let script = "while 1 do redis.pcall('set', 'k', ('x'):rep(1e5)) end";
    assert_aborted(&mut Leader::new(), script, "log entry limit");
}

#[test]
fn deepest_reply_can_be_forwarded() {
    let replies = [Leader::new().reply(&["EVAL", "local t = {{ok='x'}} t[2] = t return t", "0"])];
    assert_eq!(reply_codec::decode(&reply_codec::encode(&replies).into()).unwrap(), replies);
}

#[test]
fn busy_script_can_be_killed_after_a_write() {
    let mut leader = Leader::new();
    let monitor = leader.monitor.clone();
    monitor.set_busy_threshold_ms(20);
    let killer = std::thread::spawn(move || {
        while monitor.take_calls().is_empty() || monitor.busy_error().is_none() {
            std::thread::sleep(Duration::from_millis(1));
        }
        let control = Control::new(monitor);
        ["function", "script"].map(|name| control.intercept(lookup(name.as_bytes())?, &[b"KILL"]))
    });
    assert_aborted(&mut leader, "while 1 do pcall(redis.call, 'ping') end", "killed by user");
    assert!(matches!(killer.join().unwrap(), [Some(Reply::Error(_)), Some(Reply::Ok)]));
    assert_eq!(leader.monitor.busy_error(), None);
    leader.assert_error(&["SCRIPT", "KILL"], "NOTBUSY");
    assert_eq!(leader.eval("return 1"), ":1");
}

#[test]
fn fixed_limits_discard_the_writes_of_a_script_even_inside_pcall() {
    let mut leader = Leader::new();
    for beyond in [
        "redis.call('SET', 'big', string.rep('x', 1048577))",
        "bit.bor(string.byte(string.rep('x', 7600), 1, -1))",
        "cmsgpack.unpack(string.rep('x', 7600))",
        "struct.unpack(string.rep('b', 7600), string.rep('x', 7600))",
    ] {
        for call in [beyond.to_owned(), format!("pcall(function() {beyond} end)")] {
            leader.assert_fails(&format!("redis.call('SET', 'k', 1) {call}"), "none of its writes");
            assert_eq!(leader.call(&["EXISTS", "k"]), ":0", "{call}");
        }
    }
    let nested = "redis.call('SET', 'k', 1) local t = {} for _ = 1, 300 do t = {t} end return t";
    leader.assert_fails(nested, "none of its writes");
}

/// Takes a job from a queue, runs `statement`, and files the job as done. Returns the reply, and
/// how many of the two lists have the job.
fn move_job(leader: &mut Leader, statement: &str) -> (String, String) {
    leader.eval("redis.call('del', 'jobs', 'done') redis.call('rpush', 'jobs', 'job')");
    let reply = leader.eval(&format!(
        "local job = redis.call('lpop', 'jobs') {statement} return redis.call('rpush', 'done', job)"
    ));
    (reply, leader.call(&["EXISTS", "jobs", "done"]))
}

#[test]
fn script_that_stops_at_a_command_of_redis_that_is_missing_here_keeps_no_writes() {
    let mut leader = Leader::new();
    for statement in [
        "redis.call('ARSET', 'recent', 0, job)",
        "redis.call('bf.add', 'seen', job)",
        "redis.call('vcard', 'vectors')",
        "redis.call('ft.sugadd', 'names', job, 1)",
        "redis.call('memory', 'doctor')",
        "redis.call('ft.cursor', 'read', 'index', 1)",
        // The leader is below the feature level of this command.
        "redis.call('hexpire', 'h', 1, 'fields', 1, 'f')",
        "redis.acl_check_cmd('arlen', 'recent')",
        "do return redis.pcall('arlen', 'recent') end",
        "if not pcall(redis.call, 'arlen', 'k') then redis.call('get', 'k') error('failed') end",
    ] {
        let (reply, lists) = move_job(&mut leader, statement);
        assert!(reply.ends_with("none of its writes were applied"), "{statement}: {reply}");
        assert_eq!(lists, ":1", "{statement}");
    }
}

#[test]
fn script_keeps_its_writes_if_redis_would_stop_too_or_it_handles_the_missing_command() {
    let mut leader = Leader::new();
    for statement in [
        "redis.call('nosuchcommand')",
        "redis.call('json.nosuchcommand')",
        "redis.call('memory', 'nosuchcommand')",
        "redis.call('debug', 'sleep', 0)",
        "redis.call('multi')",
        "redis.pcall('arset', 'recent', 0, job) redis.call('set', 'recent', job) error('later')",
    ] {
        let (reply, lists) = move_job(&mut leader, statement);
        assert!(reply.starts_with('-') && lists == ":0", "{statement}: {reply}");
    }
    let moved = move_job(&mut leader, "redis.pcall('arlen', 'recent')");
    assert_eq!(moved, (":1".into(), ":1".into()));
}

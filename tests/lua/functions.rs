//! FUNCTION and FCALL against the script store.

use raftkv_storage::keyspace::Reply;

use crate::leader::Leader;

fn load(library: &str, function: &str, body: &str) -> [String; 4] {
    let source = format!(
        "#!lua name={library}\nlocal state = {{}}
        redis.register_function('{function}', function(keys, args) {body} end)"
    );
    ["FUNCTION", "LOAD", "REPLACE", &source].map(str::to_owned)
}

#[test]
fn next_leader_has_the_functions() {
    let mut leader = Leader::new();
    assert_eq!(
        leader.call(&load("lib", "Add", "return redis.call('incrby', keys[1], args[1])")),
        "lib"
    );
    let mut next = Leader::of(leader.keyspace);
    assert_eq!(next.call(&["FCALL", "aDD", "1", "n", "5"]), ":5");
    assert_eq!(
        next.call(&["FUNCTION", "LIST"]),
        "*1 %3 library_name lib engine LUA functions *1 %3 name Add description _ flags ~0"
    );
    next.call(&["FUNCTION", "DELETE", "lib"]);
    next.assert_error(&["FCALL", "add", "0"], "Function not found");
}

#[test]
fn uncommitted_changes_leave_no_trace() {
    let mut leader = Leader::new();
    leader.call(&load("lib", "f", "return 1"));
    leader.speculate(&load("lib", "f", "return 2"));
    assert_eq!(leader.call(&["FCALL", "f", "0"]), ":1");
    leader.speculate(&["FUNCTION", "FLUSH"]);
    assert_eq!(leader.call(&["FCALL", "f", "0"]), ":1");
}

#[test]
fn failed_load_keeps_the_old_library() {
    let mut leader = Leader::new();
    leader.call(&load("lib", "f", "return math.abs(-1)"));
    leader.call(&load("other", "g", ""));
    for (code, error) in [
        ("(", "Error compiling function"),
        ("", "No functions registered"),
        ("redis.call('ping')", "nonexistent global variable 'call'"),
        ("redis.register_function('G', function() end)", "Function G already exists"),
        ("while 1 do end", "FUNCTION LOAD timeout"),
    ] {
        let source = format!("#!lua name=lib\n{code}");
        leader.assert_error(&["FUNCTION", "LOAD", "REPLACE", &source], error);
        assert_eq!(leader.call(&["FCALL", "f", "0"]), ":1");
    }
}

#[test]
fn restore_adds_all_libraries_or_none() {
    let (mut source, mut target) = (Leader::new(), Leader::new());
    source.call(&load("a", "f", "return 1"));
    source.call(&load("b", "g", "return 2"));
    target.call(&load("c", "g", "return 3"));
    let Reply::Bulk(payload) = source.reply(&["FUNCTION", "DUMP"]) else { panic!("no payload") };
    let restore = |policy: &'static [u8]| [&b"FUNCTION"[..], b"RESTORE", &payload, policy];
    assert_eq!(target.call(&restore(b"REPLACE")), "-ERR Function g already exists");
    target.assert_error(&["FCALL", "f", "0"], "Function not found");
    assert_eq!(target.call(&restore(b"FLUSH")), "+OK");
    assert_eq!(target.call(&restore(b"APPEND")), "-ERR Library a already exists");
    assert_eq!(target.call(&["FCALL", "g", "0"]), ":2");
}

#[test]
fn library_that_retains_too_much_memory_is_reloaded() {
    let mut leader = Leader::new();
    leader.monitor.set_memory_limit_bytes(2 << 20);
    leader.call(&load("lib", "keep", "state[#state + 1] = ('x'):rep(args[1]) return #state"));
    let counts = ["1", "1e6", "1"].map(|bytes| leader.call(&["FCALL", "keep", "0", bytes]));
    assert_eq!(counts, [":1", ":2", ":1"]);
}

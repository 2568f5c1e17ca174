//! EVAL, EVALSHA and SCRIPT against the script store.

use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::leader::Leader;

const SCRIPT: &str = "return 1";
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

#[test]
fn eval_replicates_its_text_once() {
    let mut leader = Leader::new();
    leader.eval(SCRIPT);
    assert!(leader.speculate(&["EVAL", SCRIPT, "0"]).1.is_none());
    let mut next = Leader::of(leader.keyspace);
    assert_eq!(next.call(&["EVALSHA", &SHA.to_uppercase(), "0"]), ":1");
    assert_eq!(next.call(&["SCRIPT", "EXISTS", SHA, "x"]), "*2 :1 :0");
    assert_eq!(next.call(&["SCRIPT", "SHOW", SHA]), SCRIPT);
    next.call(&["SCRIPT", "FLUSH"]);
    next.assert_error(&["EVALSHA", SHA, "0"], "NOSCRIPT");
}

#[test]
fn uncommitted_changes_leave_no_trace() {
    let mut leader = Leader::new();
    leader.speculate(&["SCRIPT", "LOAD", SCRIPT]);
    leader.assert_error(&["EVALSHA", SHA, "0"], "NOSCRIPT");
    leader.eval(SCRIPT);
    leader.speculate(&["SCRIPT", "FLUSH"]);
    assert_eq!(leader.call(&["EVALSHA", SHA, "0"]), ":1");
}

#[test]
fn key_locking_flag_is_ignored_and_stays_in_the_hashed_text() {
    const LOCKING: &str = "#!lua flags=allow-key-locking\nreturn redis.call('incr', 'n')";
    const LOCKING_SHA: &str = "d0a64477ee2f43516c647a76571b35363f64adf1";
    let mut leader = Leader::at(FeatureLevel::V3);
    assert_eq!(leader.call(&["SCRIPT", "LOAD", LOCKING]), LOCKING_SHA);
    let mut next = Leader::of(leader.keyspace);
    assert_eq!(next.call(&["EVALSHA", LOCKING_SHA, "0"]), ":1");
    let read_only = LOCKING.replace("locking", "locking,no-writes");
    next.assert_error(&["EVAL", &read_only, "0"], "Write commands are not allowed");
}

#[test]
fn malformed_scripts_and_arguments_store_nothing() {
    let mut leader = Leader::new();
    for (script, numkeys, error) in [
        (SCRIPT, "+0", "not an integer"),
        (SCRIPT, "-1", "can't be negative"),
        (SCRIPT, "1", "can't be greater"),
        ("#!lua\nreturn (", "0", "Error compiling script (new function): user_script:2:"),
        ("#!lua", "0", "Invalid script shebang"),
        ("#!lua flags=fast\n", "0", "Unexpected flag in script shebang: fast"),
    ] {
        leader.assert_error(&["EVAL", script, numkeys], error);
    }
    leader.assert_error(&["SCRIPT", "LOAD"], "'script|load'");
    assert_eq!(leader.monitor.stats().scripts, 0);
}

#[test]
fn full_script_store_takes_new_scripts_and_keeps_one_that_is_in_use() {
    let mut leader = Leader::at(FeatureLevel::PREVIOUS);
    leader.call(&["SCRIPT", "LOAD", SCRIPT]);
    let padding = " ".repeat(1_900_000);
    let mut loaded = Vec::new();
    for number in 0..19 {
        let reply = leader.run(&["SCRIPT", "LOAD", &format!("return {number} --{padding}")]);
        let Reply::Bulk(sha) = reply else { panic!("{reply:?}") };
        loaded.push(String::from_utf8(sha.to_vec()).unwrap());
        assert_eq!(leader.run(&["EVALSHA", SHA, "0"]), Reply::Integer(1));
    }
    assert_eq!(leader.call(&["EVALSHA", &loaded[18], "0"]), ":18");
    assert_eq!(leader.call(&["SCRIPT", "EXISTS", &loaded[0]]), "*1 :0");
}

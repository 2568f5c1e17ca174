//! Limits: each gives an error that names it, and changes nothing.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;

use super::{batch, continue_script, many, script};
use crate::keyspace_support::Db;

fn arrays(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

#[test]
fn documents_nest_128_levels_deep() {
    let objects = |depth| r#"{"a":"#.repeat(depth) + "1" + &"}".repeat(depth);
    let (deep, bottom) = (format!("[1,{},true]", arrays(127)), "[0]".repeat(126));
    let (inner, members) = (objects(127), ".a".repeat(127));
    script(&format!(
        r#"
        JSON.SET k $ {deep} -> OK
        JSON.GET k -> '{deep}'
        JSON.SET k $ [{deep}] -> ERR recursion limit exceeded: a JSON document can be nested 128…
        JSON.SET k $ {deep}] -> ERR…
        JSON.SET k $ {endless} -> ERR recursion limit exceeded…
        JSON.ARRAPPEND k $[1]{bottom} [] -> ERR recursion limit exceeded…
        JSON.ARRINSERT k $..* 0 [] -> ERR recursion limit exceeded…
        JSON.ARRAPPEND k $[1]{bottom} 1 -> [1]
        JSON.SET k $[0] {deep} -> ERR recursion limit exceeded…
        JSON.MSET k $[0] {inner} k $[2] {deep} -> ERR recursion limit exceeded…
        JSON.RESP k -> [[ 1 [[ [[…
        JSON.SET o $ {{␣"b"␣:␣0␣,␣"a"␣:␣{inner}␣}}␣ -> OK
        JSON.SET o ${members}.new {{}} -> ERR recursion limit exceeded…
        JSON.MERGE o $.b {outer} -> ERR recursion limit exceeded…
        JSON.MERGE o $ {outer} -> OK
        JSON.SET o ${members}.new 2 -> OK
        JSON.GET o ${members} -> '[{{"a":1,"new":2}}]'
        "#,
        endless = "[".repeat(100_000),
        outer = objects(128),
    ));
}

#[test]
fn paths_are_limited_in_length_and_nesting() {
    let parentheses = |count| format!("$[?{}@{}]", "(".repeat(count), ")".repeat(count));
    let filters = |count| format!("${}{}", "[?$".repeat(count), "]".repeat(count));
    // Each filter starts again at the root, at the bottom of the recursion of the one before.
    let bottom = "[0]".repeat(127);
    let deepest = format!("${bottom}{}{}", format!("[?${bottom}").repeat(4), "]".repeat(4));
    script(&format!(
        r#"
        JSON.SET k $ [1] -> OK
        JSON.GET k {} -> '[1]'
        JSON.GET k {} -> ERR the path is nested too deeply…
        JSON.GET k {} -> '[1]'
        JSON.GET k {} -> ERR the path is nested too deeply…
        JSON.GET k $[?{}@] -> ERR the path is nested too deeply…
        JSON.GET k ${} -> '[]'
        JSON.GET k ${} -> ERR the path is longer than 65536 bytes
        JSON.GET k {} -> ERR JSON.GET takes at most 1024 paths
        JSON.GET k $[?@=~"(a{{999}}){{999}}"] -> ERR invalid regular expression…
        JSON.SET k $ {}1{} -> OK
        JSON.GET k {deepest} -> '[1]'
        "#,
        parentheses(32),
        parentheses(33),
        filters(4),
        filters(5),
        "!".repeat(50_000),
        ".a".repeat(32_767),
        ".a".repeat(32_768),
        ["$"; 1025].join(" "),
        "[".repeat(128),
        "]".repeat(128),
    ));
}

#[test]
fn costly_paths_stop_at_their_steps_or_matches() {
    script(&format!(
        r#"
        JSON.SET k $ {deep} -> OK
        JSON.DEL k ${unions} -> ERR the path takes more than 10000000 steps…
        JSON.SET k $ [[0]] -> OK
        JSON.GET k $[{zeros}][{zeros}] -> ERR the path has more than 1048576 matches…
        JSON.SET k $ ["{long}"] -> OK
        JSON.GET k $[?@=~"a{{999}}b"] -> ERR the path takes more than 10000000 steps…
        "#,
        deep = arrays(100),
        unions = "[0,0]".repeat(99),
        zeros = many("0", 1025),
        long = "a".repeat(200_000),
    ));
}

#[test]
fn small_requests_cannot_build_huge_documents_or_replies() {
    script(&format!(
        r#"
        JSON.SET k $ [{arrays}] -> OK
        JSON.SET k $[*] "{long}" -> ERR the JSON document would take more than 536870912 bytes…
        JSON.ARRAPPEND k $[*] "{long}" -> ERR the JSON document would take more than…
        JSON.MERGE k $[*] "{long}" -> ERR the path takes more than…
        JSON.GET k INDENT {long} -> ERR the reply would be larger than…
        JSON.SET k $ ["{long}"] -> OK
        JSON.STRAPPEND k $[{zeros},{zeros}] "{longer}" -> ERR the JSON document would take more than…
        JSON.RESP k $[{zeros}] -> ERR the reply would be larger than…
        JSON.GET k $[{zeros}] -> ERR the reply would be larger than…
        "#,
        arrays = many("[]", 3000),
        long = "x".repeat(200_000),
        longer = "x".repeat(1_500_000),
        zeros = many("0", 200),
    ));
}

#[test]
fn writes_that_multiply_their_arguments_stop_at_the_memory_ceiling() {
    let mut db = Db::upgraded();
    db.execute(AdminEntry::DefaultMaxmemory(1 << 20).batch());
    let (strings, long) = (many(r#""""#, 1000), "x".repeat(30_000));
    continue_script(
        &mut db,
        &format!(
            r#"
            JSON.SET k $ [{strings}] -> OK
            JSON.SET k $[*] "{long}" -> OOM command not allowed when used memory > 'maxmemory'.
            JSON.STRAPPEND k $[*] "{long}{long}{long}" -> OOM command needs more working memory…
            JSON.SET big $ [{arrays}] -> OOM command not allowed…
            JSON.DEL k $[{all}] -> ERR the path has more than 262144 matches…
            "#,
            arrays = many("[]", 200_000),
            all = many("*", 300),
        ),
    );
    let mut transaction = batch(&format!(r#"JSON.SET other $ 1; JSON.SET k $[*] "{long}""#));
    transaction.set_atomic();
    assert_eq!(db.execute(transaction), [TRANSACTION_OUT_OF_MEMORY; 2]);
    continue_script(
        &mut db,
        &format!(
            r#"
            EXISTS other -> 0
            JSON.SET k $[:50] "{long}" -> OK
            JSON.SET k $[0] 1 -> OOM command not allowed…
            JSON.ARRTRIM k . 49 49 -> 1
            JSON.SET k $[0] 1 -> OK
            "#
        ),
    );
}

//! The translation of logged commands into operations, and their grouping into units.

use raftkv_cli::aof::{Limits, Reader};
use raftkv_storage::keyspace::{Reply, script};
use raftkv_test_support::keyspace::{Db, split};

use crate::log::{LIMITS, encode, log, read, show, shown};

fn units(commands: &str) -> Vec<String> {
    shown(&log(commands), LIMITS)
}

#[test]
fn select_lasts_until_the_next_one_also_across_a_transaction() {
    assert_eq!(
        units("SET a 1; select 3; Incr a; MULTI; DEL a; SELECT 15; DEL b; EXEC; DEL c"),
        ["0 set a 1", "", "3 incr a", "3 del a; 15 del b", "15 del c"]
    );
}

#[test]
fn annotations_and_empty_lines_are_skipped_but_arguments_are_binary() {
    let mut input = log(r#"#TS:1; MULTI; #TS:2; SET "\x0d\x0a#" "*1\x0d\x0a"; SET "" ""; EXEC"#);
    input.extend(b"\n\r\n#TS:3\r\n");
    assert_eq!(shown(&input, LIMITS), [r"0 set \r\n# *1\r\n; 0 set  "]);
    assert!(shown(b"", LIMITS).is_empty());
}

#[test]
fn reader_resumes_at_the_offset_and_database_of_any_complete_unit() {
    let input = log("SELECT 2; INCR a; #TS:1; MULTI; SELECT 4; INCR b; EXEC; PING; INCR c");
    let (all, mut reader) = (shown(&input, LIMITS), Reader::new(&input[..], 100, 0, LIMITS));
    for done in 1..=all.len() {
        assert!(reader.next_unit().unwrap().unwrap().is_complete);
        let rest = &input[reader.offset() as usize - 100..];
        let mut resumed = Reader::new(rest, reader.offset(), reader.db(), LIMITS);
        let units = std::iter::from_fn(|| resumed.next_unit().unwrap());
        assert_eq!(units.map(|unit| show(&unit)).collect::<Vec<_>>(), all[done..]);
        assert_eq!(resumed.offset(), 100 + input.len() as u64);
    }
}

#[test]
fn commands_without_data_give_empty_units() {
    let commands = "PING; REPLCONF GETACK *; PUBLISH c m; SPUBLISH c m; SCRIPT FLUSH; PFCOUNT h";
    assert_eq!(units(commands), [""; 6]);
    assert_eq!(units("MULTI; EXEC"), [""]);
}

#[test]
fn flushes_and_writes_to_other_databases_spare_old_keys() {
    assert_eq!(
        units("SELECT 1; FLUSHDB ASYNC; MOVE k 2; COPY a b REPLACE DB 3; COPY db db2")[1..],
        [
            "1 import.flush",
            "2 import.claim k; 1 move k 2",
            "3 import.claim b; 1 copy a b REPLACE DB 3",
            "1 copy db db2"
        ]
    );
    let all: Vec<_> = (0..16).map(|db| format!("{db} import.flush")).collect();
    assert_eq!(units("SELECT 99; FLUSHALL")[1], all.join("; "));
}

#[test]
fn function_commands_become_library_changes() {
    assert_eq!(
        units("FUNCTION LOAD one; function load REPLACE two; FUNCTION DELETE one; FUNCTION FLUSH"),
        ["load one", "load two", "delete one", "flush"]
    );
    let payload = script::dump_libraries([&b"one".to_vec(), &b"two".to_vec()]);
    for (policy, expected) in [("APPEND", ""), ("FLUSH", "flush; ")] {
        let words = [split("FUNCTION RESTORE"), vec![payload.to_vec()], split(policy)].concat();
        assert_eq!(shown(&encode(&words), LIMITS), [format!("{expected}load one; load two")]);
    }
}

#[test]
fn restore_payload_is_checked() {
    let mut db = Db::upgraded();
    db.run("RPUSH k a b");
    let Reply::Bulk(payload) = db.call(&[b"DUMP", b"k"]) else { panic!("the key exists") };
    let restore = |payload: &[u8]| {
        shown(&encode(&[split("RESTORE k 0"), vec![payload.to_vec()]].concat()), LIMITS)
    };
    assert!(restore(&payload)[0].starts_with("0 restore k 0 "));
    assert!(restore(&payload[1..])[0].starts_with("0 'k' RESTORE: DUMP payload"));
}

#[test]
fn unsupported_command_is_named_with_its_key_and_reading_continues() {
    for (command, expected) in [
        ("BF.ADD k 1", "0 'k' BF.ADD: the command is not supported"),
        ("GET k", "0 'k' GET: the command is not supported"),
        ("RESTORE-ASKING k 0 x", "0 'k' RESTORE-ASKING: the source has been resharded"),
        ("CONFIG SET a b", "0 'SET' CONFIG: the command is not supported"),
        ("import.end 1 1", "0 '1' IMPORT.END: the command is not supported"),
        ("cluster.upgrade 9", "0 '9' CLUSTER.UPGRADE: the command is not supported"),
        (r#""\x1b[2J""#, r"0 '' \x1b[2J: the command is not supported"),
        ("EVAL s 0", "0 's' EVAL: the source logs scripts instead of their writes"),
        ("FUNCTION KILL", "0 'KILL' FUNCTION: the subcommand is not supported"),
        ("FUNCTION LOAD", "0 'LOAD' FUNCTION: the subcommand is not supported"),
        ("SET k", "0 'k' SET: wrong number of arguments for 'set' command"),
        ("SET k v BOGUS", "0 'k' SET: syntax error"),
        ("MOVE k 16", "0 'k' MOVE: DB index is out of range"),
        ("SWAPDB 0 16", "0 '0' SWAPDB: DB index is out of range"),
    ] {
        assert_eq!(units(&format!("{command}; DEL k")), [expected, "0 del k"]);
    }
    assert_eq!(units("SELECT 16; DEL k")[1], "16 'k' DEL: only databases 0 to 15 exist");
}

#[test]
fn oversized_values_and_commands_are_named_and_skipped() {
    let limits = Limits { value_bytes_max: 100, command_bytes_max: 1000 };
    let (fits, long, huge) = ("v".repeat(100), "v".repeat(101), "v".repeat(5000));
    for (command, problem) in [
        (format!("SET k {fits}"), None),
        (format!("SET k {long}"), Some("SET: a value exceeds 100")),
        (format!("SET k {huge} PXAT 5"), Some("SET: the command exceeds 1000")),
        (format!("XADD k 1-1{}", " f v".repeat(99)), Some("XADD: the command exceeds 1000")),
        ("SETRANGE k 99 v".to_owned(), None),
        ("SETRANGE k 100 v".to_owned(), Some("SETRANGE: a value exceeds 100")),
        ("SETBIT k 799 1".to_owned(), None),
        ("SETBIT k 800 1".to_owned(), Some("SETBIT: a value exceeds 100")),
        ("BITFIELD k SET u8 792 1 GET u8 9000 INCRBY i16 #49 1".to_owned(), None),
        ("BITFIELD k SET u8 793 1".to_owned(), Some("BITFIELD: a value exceeds 100")),
        ("BITFIELD k GET u8 0 incrby i16 #50 1".to_owned(), Some("BITFIELD: a value exceeds 100")),
    ] {
        let units = shown(&log(&format!("{command}; DEL k")), limits);
        let advice = "bytes; raise the cluster's --max-value-bytes";
        let found = units[0].strip_prefix("0 'k' ").map(str::to_owned);
        assert_eq!(found, problem.map(|problem| format!("{problem} {advice}")), "{command}");
        assert_eq!(units[1..], ["0 del k"]);
    }
    let key = "k".repeat((64 << 10) + 1);
    assert!(units(&format!("DEL a {key}"))[0].ends_with("DEL: a key exceeds 65536 bytes"));
}

#[test]
fn size_of_a_unit_covers_what_it_holds() {
    let bytes = |commands: &str| read(&log(commands)[..], LIMITS).0[0].bytes;
    let long = "k".repeat(1000);
    assert!(bytes(&format!("MOVE {long} 1")) >= 2000, "the key is also claimed");
    assert!(bytes(&format!("{long} k")) >= 1000, "the reason has the name");
}

#[test]
fn idempotent_producers_are_kept() {
    assert_eq!(
        units("XADD s MAXLEN = 5 IDMP p m 1-1 f v; XCFGSET s IDMP-MAXSIZE 2"),
        ["0 xadd s MAXLEN = 5 IDMP p m 1-1 f v", "0 xcfgset s IDMP-MAXSIZE 2"]
    );
}

#[test]
fn json_commands_are_kept() {
    assert_eq!(
        units("JSON.SET k $ [0.5] FPHA BF16; JSON.MSET a $ 1 b . 2; JSON.NUMINCRBY a $ 1"),
        ["0 json.set k $ [0.5] FPHA BF16", "0 json.mset a $ 1 b . 2", "0 json.numincrby a $ 1"]
    );
}

#[test]
fn search_commands_are_skipped_unless_they_change_keys() {
    let skipped = "FT.CREATE i SCHEMA f GEO; FT._CREATEIFNX i SCHEMA f TAG; _FT.ALIASADD a i; \
                   FT.DROPINDEX dd; FT.DROP i KEEPDOCS";
    assert_eq!(units(skipped), ["index"; 5]);
    for unit in units("FT.DROPINDEX i dd; FT._DROPIFX i; FT.SUGADD k word 1") {
        assert!(unit.ends_with("search commands that change keys cannot be imported"), "{unit}");
    }
}

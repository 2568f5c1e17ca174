//! JSON as a type of the keyspace: generic commands, events, permissions and cost.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::acl::{Operation, Rules, Users};
use raftkv_storage::keyspace::command::{Batch, EntryHeader, all, lookup};
use raftkv_storage::keyspace::defragment::{Cursor, Progress};
use raftkv_storage::keyspace::{Keyspace, watch};

use super::{batch, continue_script, many, run};
use crate::common::{at_level, reloaded, snapshot};
use crate::keyspace_support::Db;
use crate::notifications::{notifying, take_events};

/// Returns a keyspace with a flat object, a long array, and a small document.
fn filled() -> Db {
    let mut db = Db::upgraded();
    let (members, elements) = (many(r##""m#":"#""##, 20_000), many("[#]", 20_000));
    let line = format!(r#"JSON.MSET o $ {{{members}}} a $ [{elements}] small $ [[1]]"#);
    assert_eq!(run(&mut db, &line), "OK");
    db
}

#[test]
fn every_command_needs_level_six() {
    let specs = || all().iter().filter(|spec| spec.group == "json");
    assert!(specs().count() >= 24 && specs().all(|it| it.required_level(&[]) == FeatureLevel::V6));
    let refused = "JSON.SET k $ 1 -> ERR this request needs cluster feature level 6…";
    continue_script(&mut at_level(FeatureLevel::V5), refused);
}

#[test]
fn generic_commands_work_on_documents() {
    let mut db = Db::upgraded();
    continue_script(
        &mut db,
        r#"
        JSON.SET k $ null -> OK
        TYPE k -> ReJSON-RL
        OBJECT ENCODING k -> 'raw'
        SCAN 0 TYPE rejson-rl -> ['0' ['k']]
        SORT k -> WRONGTYPE…
        PEXPIRE k 100 -> 1
        JSON.SET k $ [] -> OK
        JSON.MSET k $ [1] -> OK
        PTTL k -> 100
        COPY k copy -> 1
        JSON.ARRAPPEND copy . 2 -> 2
        RENAME copy moved -> OK
        JSON.MGET k moved . -> ['[1]' '[1,2]']
        MOVE moved 1 -> 1
        "#,
    );
    run(&mut db, &format!("JSON.SET k $ [{}]", many("[]", 100)));
    let mut bytes = |line| run(&mut db, line).parse::<u64>().unwrap();
    assert!(bytes("MEMORY USAGE k") > bytes("JSON.DEBUG MEMORY k"));
    db.pass(100);
    continue_script(&mut db, "JSON.ARRAPPEND k . 1 -> ERR could not perform…");
    assert_eq!(db.keyspace.used_memory(), 0);
}

#[test]
fn only_changes_notify_and_break_a_watch() {
    let mut db = notifying("Kd");
    for (line, event) in [
        (r#"JSON.SET k $ [1,true,"s",[]]"#, "set"),
        ("JSON.SET k $ 1 NX", ""),
        ("JSON.MSET k $[0] 2", "mset"),
        ("JSON.MERGE k $[0] 3", "merge"),
        ("JSON.NUMINCRBY k $[*] 1", "numincrby"),
        ("JSON.NUMINCRBY k $[1] 1", ""),
        ("JSON.NUMMULTBY k $[0] 9223372036854775807", ""),
        ("JSON.NUMMULTBY k $[0] 2", "nummultby"),
        ("JSON.TOGGLE k $[1]", "toggle"),
        (r#"JSON.STRAPPEND k $[2] "x""#, "strappend"),
        ("JSON.ARRPOP k $[3]", ""),
        ("JSON.CLEAR k $[3]", ""),
        ("JSON.ARRAPPEND k $[3] 1", "arrappend"),
        ("JSON.ARRINSERT k $[3] 0 1", "arrinsert"),
        ("JSON.ARRPOP k $[3]", "arrpop"),
        ("JSON.ARRTRIM k $ 0 1", "arrtrim"),
        ("JSON.CLEAR k", "clear"),
        ("JSON.DEL k $[0]", ""),
        ("JSON.FORGET k", "del"),
    ] {
        let version = |db: &mut Db| db.execute(watch::versions(&[b"k"]));
        let before = version(&mut db);
        run(&mut db, line);
        let expected = if event.is_empty() { String::new() } else { format!("k json.{event}") };
        assert_eq!(take_events(&mut db), expected, "{line}");
        assert_eq!(version(&mut db) == before, event.is_empty(), "{line}");
    }
}

#[test]
fn writes_without_an_effect_need_no_log_entry() {
    let mut db = Db::upgraded();
    run(&mut db, "JSON.SET k $ []");
    let is_no_op = |line| db.keyspace.dry_run(&batch(line), EntryHeader::new(db.now, 1), 1000);
    assert!(is_no_op("JSON.SET k $ 1 NX; JSON.DEL k $[0]; JSON.ARRPOP k").is_some());
    assert!(is_no_op("JSON.SET k $ 1 XX").is_none() && is_no_op("JSON.DEL k").is_none());
}

#[test]
fn json_category_covers_its_commands_and_is_stored_as_a_command_name() {
    let set = |text: &str| {
        let words: Vec<_> = text.split(' ').map(str::as_bytes).collect();
        Operation::Set(b"u".to_vec(), Rules::parse(&words, &|_, _, _| Ok(())).unwrap()).into()
    };
    for (rules, allows) in [("~* +@json", true), ("~* &* +@all -@JSON", false)] {
        let users = Users::default().with(&set(rules)).unwrap().0;
        for spec in all().iter().filter(|spec| !spec.is_session()) {
            let is_allowed = users.get(b"u").unwrap().authorize(spec, &[b"k"]).is_ok();
            assert_eq!(is_allowed == allows, spec.group == "json", "{rules}: {}", spec.name);
        }
    }
    // An older release would refuse an unknown category, and diverge.
    let mut db = at_level(FeatureLevel::V5);
    db.execute(Batch::changing_users(&set("+@json (+@search)")));
    let stored = snapshot(&db.keyspace).escape_ascii().to_string();
    assert!(stored.contains("+json.*") && stored.contains("+ft.*") && !stored.contains("@json"));
}

#[test]
fn filter_needs_read_access_in_every_command() {
    let rules = Rules::parse(&[b"%W~*", b"+@json"], &|_, _, _| Ok(())).unwrap();
    let users = Users::default().with(&Operation::Set(b"u".to_vec(), rules).into()).unwrap().0;
    let permits = |name: &str, args: &[&[u8]]| {
        users.get(b"u").unwrap().authorize(lookup(name.as_bytes()).unwrap(), args).is_ok()
    };
    let filter: &[u8] = br#"$[?(@.pin<"5")]"#;
    for spec in all().iter().filter(|spec| spec.group == "json" && spec.first_key == 1) {
        assert!(!permits(spec.name, &[b"k", filter, b"1"]), "{}", spec.name);
    }
    assert!(!permits("json.debug", &[b"memory", b"k", filter]));
    assert!(!permits("json.mset", &[b"k", b"$", b"1", b"k", filter, b"1"]));
    assert!(permits("json.mset", &[b"k", b"$", br#""?""#, b"k", b"$.*", b"1"]));
    assert!(permits("json.del", &[b"k", b"$.pin"]));
}

fn is_heavy(keyspace: &Keyspace, line: &str) -> bool {
    let (reads, payload) = batch(line).into_parts(EntryHeader::new(keyspace.time_ms(), 0));
    let cost = match payload {
        Some(payload) => keyspace.estimate_entry_cost(None, &payload, 1000),
        None => keyspace.estimate_cost(&reads, 1000),
    };
    cost.elements().is_none()
}

#[test]
fn cost_follows_the_path_and_not_the_document() {
    let db = filled();
    for line in [
        "JSON.SET o $.m7 1",
        r#"JSON.MERGE o $ {"m7":null}"#,
        "JSON.GET o $.m7 $.m8",
        "JSON.OBJLEN o",
        "JSON.ARRAPPEND a $ 1",
        "JSON.ARRPOP a $ 0",
        "JSON.ARRTRIM a $ 1 -1",
        "JSON.DEL a $[7]",
        "JSON.GET small $..*",
        r#"JSON.GET small $[?(@.a=="x:y"&&@.b>1)]"#,
        "JSON.GET small $[?(@.a[*]==1)]",
    ] {
        assert!(!is_heavy(&db.keyspace, line), "{line}");
    }
    for line in [
        "JSON.GET o",
        "JSON.MGET small o $",
        "JSON.OBJKEYS o",
        "JSON.SET o $.* 1",
        "JSON.ARRLEN a $[1:]",
        "JSON.ARRINDEX a $ 1",
        "JSON.ARRTRIM a $ 0 9999",
        "JSON.DEL new $..*..*..*",
        "JSON.GET small $[?(@.a[*]==@.b[0:])]",
        &format!("JSON.GET small $[?({}@)]", "@.a||".repeat(100)),
        &format!("JSON.SET new $ [{}]", many("#", 20_000)),
        &format!("JSON.GET small INDENT {}", "x".repeat(9000)),
    ] {
        assert!(is_heavy(&db.keyspace, line), "{line:.40}");
    }
}

#[test]
fn large_removed_values_are_freed_off_the_event_loop() {
    for line in ["JSON.SET a $ 1", "JSON.MERGE a $ {}", "JSON.CLEAR o", "JSON.ARRTRIM a $ 0 0"] {
        let mut db = filled();
        run(&mut db, "JSON.DEL a $[0]");
        assert!(db.keyspace.take_garbage().is_none());
        run(&mut db, line);
        assert!(db.keyspace.take_garbage().is_some(), "{line}");
    }
}

#[test]
fn defragmentation_passes_a_document_in_steps() {
    let mut db = filled();
    let before = snapshot(&db.keyspace);
    for (bytes, expected) in [(64 << 10, 100..500), (1, 20_000..100_000)] {
        let (mut cursor, mut steps) = (Cursor::default(), 0);
        while db.keyspace.defragment(&mut cursor, bytes) != Progress::Finished {
            steps += 1;
        }
        assert!(expected.contains(&steps), "{steps}");
    }
    assert!(snapshot(&reloaded(&db.keyspace)) == before);
}

/// Replicas with different encodings would have different digests.
#[test]
fn snapshot_encoding_is_pinned_and_validated() {
    let mut db = Db::upgraded();
    run(&mut db, r#"JSON.SET k $ {"a":[null,false,true,-1,18446744073709551615,1.0,"s"]}"#);
    let word = |tag: u8, word: u64| [&[tag][..], &word.to_le_bytes()].concat();
    let encoded = [
        &word(8, 1)[..],
        b"\x01\0\0\0a",
        &word(7, 7),
        &[0, 1, 2],
        &word(3, u64::MAX),
        &word(4, u64::MAX),
        &word(5, 1f64.to_bits()),
        b"\x06\x01\0\0\0s",
    ]
    .concat();
    let bytes = snapshot(&db.keyspace);
    let start = bytes.windows(encoded.len()).position(|part| part == encoded).unwrap();
    // A huge count, an unknown type, an infinite float, and invalid UTF-8.
    for (offset, byte) in [(22, 0xff), (23, 9), (52, 0x7f), (58, 0xff)] {
        let mut damaged = bytes.clone();
        damaged[start + offset] = byte;
        assert!(Keyspace::read_from(&mut &damaged[..]).is_err(), "{offset}");
    }
}

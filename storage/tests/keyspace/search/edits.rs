//! Edits of indexed JSON documents: their cost, and their agreement with a rebuilt index.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::EntryHeader;

use super::{found, info, prepared, set_json};
use crate::allocations::allocated_by;
use crate::common::{batch, reloaded};
use crate::keyspace_support::{Db, Random, seed};

/// Runs `command path value...` on the key `k`. Arguments are separated by spaces.
fn edit(db: &mut Db, line: &str) -> Reply {
    let mut args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    args.insert(1, b"k");
    db.call(&args)
}

#[test]
fn edit_of_a_long_array_costs_its_change() {
    for (path, field_type, element) in [
        ("$.m[*]", "TEXT", r#""a#,all""#),
        ("$.m", "TAG", r#""a#""#),
        ("$.m", "NUMERIC", "#"),
        ("$.m[*].s", "TEXT", r#"{"s":"a#"}"#),
        ("$..s", "TAG", r#"{"s":"a#"}"#),
        ("$.m[?(@.s>0)].s", "NUMERIC", r#"{"s":#}"#),
    ] {
        let db = &mut prepared(&format!("FT.CREATE i ON JSON SCHEMA {path} AS f {field_type}"));
        let element = |number: usize| element.replace('#', &number.to_string());
        let elements = Vec::from_iter((0..10_000).map(element)).join(",");
        set_json(db, "k", &format!(r#"{{"m":[{elements}],"other":0}}"#));
        for line in [
            "JSON.ARRAPPEND $.m #",
            "JSON.ARRINSERT $.m 0 #",
            "JSON.SET $.m[5000] #",
            "JSON.ARRPOP $.m 77",
            "JSON.ARRTRIM $.m 1 -2",
            "JSON.NUMINCRBY $.other 1",
        ] {
            let line = line.replace('#', &element(7));
            let bytes = allocated_by(|| assert!(!matches!(edit(db, &line), Reply::Error(_))));
            assert!(bytes < 80_000, "{line} under {path}: {bytes}");
        }
        let entry = batch("JSON.ARRPOP k $.m").into_parts(EntryHeader::new(db.now, 0)).1.unwrap();
        let bytes = allocated_by(|| _ = db.keyspace.estimate_entry_cost(None, &entry, 1_000));
        assert!(bytes < 80_000, "the estimate under {path}: {bytes}");
    }
}

#[test]
fn append_to_a_long_text_reads_only_its_last_words() {
    let db = &mut prepared("FT.CREATE i ON JSON SCHEMA $.s AS s TEXT");
    let text: String = (0..10_000).map(|number| format!(" w{number}")).collect();
    set_json(db, "k", &format!(r#"{{"s":"{text}"}}"#));
    let bytes = allocated_by(|| drop(edit(db, r#"JSON.STRAPPEND $.s "x,y""#)));
    assert!(bytes < 5 * text.len(), "{bytes}");
    assert_eq!(found(db, "w0 w9999x y -w9999", ""), "k");
}

#[test]
fn document_leaves_and_enters_the_index_at_the_step_limit_of_a_path() {
    // Looking for this name takes 1,000 steps in each object.
    let path = format!("$[*].{}", "n".repeat(999 * 64));
    let db = &mut prepared(&format!("FT.CREATE i ON JSON SCHEMA {path} AS f TAG"));
    set_json(db, "k", &format!("[{}]", vec!["{}"; 9_998].join(",")));
    let (append, pop) = ("JSON.ARRAPPEND $ {}", "JSON.ARRPOP $");
    for (line, keys) in [(append, "k"), (append, ""), (pop, "k"), (pop, "k"), (append, "k")] {
        edit(db, line);
        assert_eq!(found(db, "*", ""), keys);
    }
}

fn text(random: &mut Random) -> String {
    let parts = ["x", "x,", "Y", ",", "\\\\", "z,", "é"];
    format!("\"{}\"", String::from_iter((0..random.below(5)).map(|_| random.pick(&parts))))
}

fn element(random: &mut Random, is_numeric: bool) -> String {
    let scalar = if is_numeric { random.below(4).to_string() } else { text(random) };
    match random.below(if is_numeric { 300 } else { 6 }) {
        0 => format!("[{scalar},null]"),
        1 => format!(r#"{{"s":{scalar},"n":{}}}"#, random.below(2)),
        2 | 200.. => "null".to_owned(),
        _ => scalar,
    }
}

fn random_edit(random: &mut Random, is_numeric: bool) -> String {
    let count = random.pick(&[1, 1, 1, 2, 70]);
    let values = Vec::from_iter((0..count).map(|_| element(random, is_numeric)));
    let at = random.pick(&[0, 1, -1, 33]);
    match random.below(14) {
        0..3 => format!("JSON.ARRINSERT $.m {at} {}", values.join(" ")),
        3..6 => format!("JSON.ARRPOP $.m {at}"),
        6 => format!("JSON.SET $.m[{at}] {}", values[0]),
        7 => format!("JSON.ARRTRIM $.m {at} -2"),
        8 => format!("JSON.SET $.m [{}]", values.join(",")),
        9 => format!("JSON.SET $..n {}", random.below(2)),
        10 => format!("JSON.SET $.n {}", random.below(2)),
        11 => random.pick(&["JSON.SET $.m[*] null", "JSON.DEL $..s"]).to_owned(),
        _ => format!("JSON.STRAPPEND $.m[{at}] {}", text(random)),
    }
}

#[test]
fn edited_index_equals_a_rebuilt_one() {
    let random = &mut Random(seed());
    let paths = "$.m $.m[*] $..s $..* $.*[-1] $.m[1:40] $.m[?(@.n>0)].s $.m[?(@.n==$.n)].s";
    for path in paths.split(' ') {
        for (options, queries) in [
            ("TEXT INDEXEMPTY", ["x", "y", "@f:\"\""]),
            ("TAG SEPARATOR , INDEXEMPTY", ["@f:{x}", "@f:{y}", "@f:{\"\"}"]),
            ("NUMERIC", ["@f==0", "@f==1", "@f>1"]),
        ] {
            let create = format!("FT.CREATE i ON JSON SCHEMA {path} AS f {options} INDEXMISSING");
            let (db, rebuilt) = (&mut prepared(&create), &mut Db::upgraded());
            set_json(db, "k", r#"{"m":[],"n":0}"#);
            let contents = |db: &mut Db| {
                let keys = queries.map(|query| found(db, query, ""));
                let figures = ["num_records", "hash_indexing_failures"].map(|name| info(db, name));
                (keys, found(db, "ismissing(@f)", ""), figures, db.keyspace.search_indexes())
            };
            for _ in 0..120 {
                let line = random_edit(random, options == "NUMERIC");
                edit(db, &line);
                rebuilt.keyspace = reloaded(&db.keyspace);
                assert_eq!(contents(db), contents(rebuilt), "{create}: {line}");
            }
        }
    }
}

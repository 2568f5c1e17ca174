//! The options, replies and errors of the search commands.

use raftkv_storage::keyspace::FeatureLevel;

use super::{assert_like, check, found, info, prepared, resp2, run_all, set_json};
use crate::common::{at_level, call, required_level};
use crate::keyspace_support::{Db, show};

fn products() -> Db {
    prepared(
        "FT.CREATE i PREFIX 1 p: SCHEMA name TEXT SORTABLE price NUMERIC kind AS k TAG
         HSET p:1 name banana price 3 kind b
         HSET p:2 name Cherry price 1 kind C extra x
         HSET p:3 name apple price 3
         HSET other name apple
         SET p:string apple",
    )
}

#[test]
fn reply_has_the_shape_of_each_protocol() {
    let reply = call(&mut products(), "FT.SEARCH i apple");
    assert_eq!(show(reply.in_protocol(false)), r#"[1 "p:3" {"name": "apple", "price": "3"}]"#);
    assert_eq!(
        show(reply.in_protocol(true)),
        "{attributes: [], format: STRING, results: [{id: \"p:3\", extra_attributes: {\"name\": \
         \"apple\", \"price\": \"3\"}, values: []}], total_results: 1, warning: []}"
    );
}

#[test]
fn results_are_sorted_and_paged_with_ties_by_key_and_missing_values_last() {
    let db = &mut products();
    for (options, expected) in [
        ("", "p:1 p:2 p:3"),
        ("SORTBY price", "p:2 p:1 p:3"),
        ("SORTBY @price DESC", "p:1 p:3 p:2"),
        ("SORTBY name ASC", "p:3 p:1 p:2"),
        ("SORTBY k", "p:2 p:1 p:3"),
        ("SORTBY k DESC", "p:1 p:2 p:3"),
        ("SORTBY price LIMIT 1 1", "p:1"),
        ("LIMIT 2 5", "p:3"),
        ("FILTER price (1 3 INKEYS 2 p:2 p:3", "p:3"),
    ] {
        assert_eq!(found(db, "*", options), expected, "{options}");
    }
    assert_eq!(resp2(db, "FT.SEARCH i * LIMIT 0 0"), "[3]");
    assert_eq!(resp2(db, "FT.SEARCH i * LIMIT 7 1"), "[3]");
}

#[test]
fn every_page_sorts_a_document_by_the_first_of_its_numbers() {
    let db = &mut prepared("FT.CREATE i ON JSON SCHEMA $ AS n NUMERIC");
    for (key, numbers) in
        [("e", "[2]"), ("d", "[5,0,9]"), ("c", "[2,2]"), ("b", "[7,1]"), ("a", "[]"), ("f", "[6]")]
    {
        set_json(db, key, numbers);
    }
    for (direction, keys) in [("ASC", "c e d f b a"), ("DESC", "b f d c e a")] {
        for (offset, key) in keys.split(' ').enumerate() {
            let options = format!("SORTBY n {direction} LIMIT {offset} 1");
            assert_eq!(found(db, "*", &options), key, "{options}");
        }
    }
}

#[test]
fn return_selects_and_renames_fields() {
    let db = &mut products();
    assert_eq!(
        resp2(db, "FT.SEARCH i cherry RETURN 7 k extra none price AS cost k"),
        r#"[1 "p:2" {"k": "C", "extra": "x", "cost": "1"}]"#
    );
    assert_eq!(resp2(db, "FT.SEARCH i cherry RETURN 0"), r#"[1 "p:2"]"#);
}

#[test]
fn json_values_are_indexed_and_returned() {
    let db = &mut prepared(
        "FT.CREATE i ON JSON SCHEMA $.t AS t TAG $.all[*].n AS n NUMERIC $.s AS s TEXT",
    );
    set_json(db, "a", r#"{"t":true,"all":[{"n":1},{"n":5.5}],"s":"x y","o":{"p":null}}"#);
    set_json(db, "b", r#"{"t":["u,v",null,7],"s":["one two","three",{}]}"#);
    set_json(db, "c", r#"{"t":null,"all":[{"n":"text"}]}"#);
    check(
        db,
        "",
        r#"* -> a b
           @t:{True} -> a
           @t:{u\,v} @t:{7} -> b
           @t:{u} ->
           @n:[5 6] @n:[1 1] -> a
           "one two" three -> b
           "two three" ->"#,
    );
    assert_eq!(info(db, "hash_indexing_failures"), "1");
    assert_eq!(
        resp2(db, "FT.SEARCH i x RETURN 7 t n s $.o $.o.p $.none unknown"),
        r#"[1 "a" {"t": "1", "n": "1", "s": "x y", "$.o": "{\"p\":null}", "$.o.p": null}]"#
    );
    assert_eq!(resp2(db, "FT.SEARCH i x RETURN 1 n DIALECT 3"), r#"[1 "a" {"n": "[1,5.5]"}]"#);
    assert_like(
        &resp2(db, "FT.SEARCH i x SORTBY n"),
        r#"[1 "a" {"n": "1", "$": "{\"t\":true…"#,
        "",
    );
}

#[test]
fn key_is_returned_unless_a_hash_field_has_its_name() {
    let db = &mut prepared(
        "FT.CREATE i SCHEMA t TAG\nFT.CREATE j ON JSON SCHEMA $.t TAG
         HSET a t x\nHSET b __key own\nJSON.SET c $ {}",
    );
    assert_eq!(
        resp2(db, "FT.SEARCH i * RETURN 1 __key"),
        r#"[2 "a" {"__key": "a"} "b" {"__key": "own"}]"#
    );
    assert_eq!(resp2(db, "FT.SEARCH j * RETURN 3 __key AS k"), r#"[1 "c" {"k": "c"}]"#);
}

#[test]
fn info_describes_the_index() {
    let db = &mut prepared(
        "FT.CREATE i ON HASH PREFIX 2 a b SCORE 0.5 STOPWORDS 1 Foo SCHEMA t AS u TAG SEPARATOR ; \
         SORTABLE CASESENSITIVE v VECTOR HNSW 8 TYPE float32 DIM 2 DISTANCE_METRIC IP M 8
         HSET a t x",
    );
    let old = resp2(db, "FT.INFO i");
    let attributes = "[[identifier \"t\" attribute \"u\" type TAG SEPARATOR \";\" CASESENSITIVE \
                      SORTABLE] [identifier \"v\" attribute \"v\" type VECTOR algorithm HNSW \
                      data_type FLOAT32 dim 2 distance_metric IP M 8 ef_construction 200]]";
    assert!(old.contains(attributes), "{old}");
    assert!(info(db, "attributes").contains("SEPARATOR: \";\", flags: [CASESENSITIVE SORTABLE]}"));
    assert_eq!(
        info(db, "index_definition"),
        r#"{key_type: HASH, prefixes: ["a" "b"], default_score: 0.5, default_language: english}"#
    );
    let fields = ["num_docs", "indexing", "percent_indexed", "stopwords_list"];
    assert_eq!(fields.map(|name| info(db, name)), ["1", "0", "1", r#"["foo"]"#]);
    for name in ["max_doc_id", "num_terms", "total_indexing_time", "number_of_uses"] {
        assert!(info(db, name).parse::<f64>().is_ok(), "{name}");
    }
}

#[test]
fn invalid_and_unsupported_arguments_are_refused_by_name() {
    let db = &mut products();
    let vector = "FT.CREATE j SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DISTANCE_METRIC L2 DIM";
    for (line, expected) in [
        ("FT.CREATE i SCHEMA a TAG", "Index already exists"),
        ("FT.CREATE j", "No schema found"),
        ("FT.CREATE j SCHEMA", "Fields arguments are missing"),
        ("FT.CREATE j SCHEMA a", "Field `a` does not have a type"),
        ("FT.CREATE j SCHEMA a TAG a TEXT", "Duplicate field in schema - a"),
        ("FT.CREATE j SCHEMA a BLOB", "Invalid field type for field `a`"),
        ("FT.CREATE j SCHEMA a GEOSHAPE", "ERR the field type GEOSHAPE is not supported…"),
        ("FT.CREATE j SCHEMA a TEXT PHONETIC dm:en", "ERR PHONETIC is not supported…"),
        ("FT.CREATE j TEMPORARY 5 SCHEMA a TAG", "ERR the FT.CREATE option TEMPORARY is not…"),
        ("FT.CREATE j PREFIX 9 a SCHEMA a TAG", "Bad arguments for PREFIX…"),
        (&format!("{vector} 0"), "Missing mandatory parameter…"),
        (&format!("{vector} 32769"), "ERR DIM exceeds the limit of 32768"),
        ("FT.INFO j", "Unknown index name"),
        ("FT.DROPINDEX j", "Unknown index name"),
        ("FT.DROPINDEX i KEEP", "Unknown argument `KEEP`"),
        ("FT.ALTER i SCHEMA ADD price TAG", "Duplicate field in schema - price"),
        ("FT.ALTER i SCHEMA ADD SORTABLE a TAG", "Invalid field type for field `SORTABLE`"),
        ("FT.SEARCH j *", "No such index j: no such index or alias"),
        ("FT.SEARCH i * HIGHLIGHT", "ERR the FT.SEARCH option HIGHLIGHT is not supported…"),
        ("FT.SEARCH i * QUICKLY", "Unknown argument `QUICKLY`"),
        ("FT.SEARCH i * SORTBY extra", "Property `extra` not loaded nor in schema"),
        ("FT.SEARCH i * LIMIT 0 -1", "Bad arguments for LIMIT…"),
        ("FT.SEARCH i * LIMIT 1 1000000", "ERR the sum of LIMIT's offset and count exceeds…"),
        ("FT.SEARCH i * PARAMS 1 a", "Bad arguments for PARAMS…"),
        ("FT.SEARCH i * DIALECT 5", "Bad arguments for DIALECT…"),
    ] {
        assert_like(&db.run(line), expected, line);
    }
    assert_eq!(db.run("FT._LIST"), r#"~["i"]"#);
}

#[test]
fn dropindex_deletes_only_its_documents_and_only_with_dd() {
    let db = &mut products();
    run_all(db, "FT.CREATE j PREFIX 1 p: SCHEMA price NUMERIC\nHSET p:bad price x");
    db.script(
        "FT.DROPINDEX j -> OK
         DBSIZE -> 6
         FT.DROPINDEX i DD -> OK
         EXISTS other p:string p:bad -> 3
         DBSIZE -> 3
         FT._LIST -> ~[]",
    );
}

#[test]
fn alter_indexes_existing_documents_and_keeps_aliases() {
    let db = &mut products();
    db.script(
        "FT.ALIASADD a i -> OK
         FT.ALIASADD a i -> Alias already exists
         FT.ALTER a SCHEMA ADD extra TAG -> OK
         FT.CREATE j SCHEMA name TAG -> OK",
    );
    assert_eq!(resp2(db, "FT.SEARCH a @extra:{x} NOCONTENT"), r#"[1 "p:2"]"#);
    db.script(
        "FT.ALIASUPDATE i j -> Alias conflicts with an existing index name
         FT.ALIASUPDATE a j -> OK",
    );
    assert_eq!(resp2(db, "FT.SEARCH a * LIMIT 0 0"), "[4]");
    db.script(
        "FT.ALIASDEL a -> OK
         FT.ALIASDEL a -> Alias does not exist
         FT.SEARCH a * -> No such index a: no such index or alias",
    );
}

#[test]
fn search_commands_need_level_six() {
    for line in ["FT.CREATE i SCHEMA a TAG", "FT.SEARCH i *", "FT.INFO i", "FT._LIST"] {
        assert_eq!(required_level(line), FeatureLevel::V6, "{line}");
    }
    let refusal = at_level(FeatureLevel::V5).run("FT.CREATE i SCHEMA a TAG");
    assert_like(&refusal, "ERR this request needs cluster feature level 6…", "");
}

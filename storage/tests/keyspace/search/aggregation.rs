//! FT.AGGREGATE's steps, reducers, replies and limits, and FT.TAGVALS.

use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::{
    assert_refused, built_and_unbuilt, cases, check_refusals, prepared, request, resp2, run_all,
    set_json,
};
use crate::common::{at_level, batch, call, lacks_working_memory};
use crate::keyspace_support::ranking::{entry, rows, text};
use crate::keyspace_support::{Db, show};
use crate::working_memory::read_within;

const BOOKS: &str = "FT.CREATE i SCHEMA genre TAG year AS y NUMERIC title TEXT
    HSET a genre Fantasy year 10 title hobbit price 7
    HSET b genre Fantasy year 9 title dragon price free
    HSET c genre crime,Classic year 10.0 title hound price 12
    HSET d genre Fantasy year 2 title dragons
    HSET e title untitled";

/// Shows the count, and each row's values in the order of their names.
fn table(reply: &Reply) -> String {
    if let Reply::Error(_) = reply {
        return show(reply);
    }
    let rows = rows(reply).into_iter().map(|row| {
        let pairs = row.iter().map(|(name, value)| format!("{name}={}", text(value)));
        Vec::from_iter(pairs).join(" ")
    });
    format!("{}: {}", show(entry(reply, "total_results").unwrap()), Vec::from_iter(rows).join("; "))
}

/// Checks lines of `query and steps -> table`.
fn check_rows(db: &mut Db, lines: &str) {
    for (steps, expected) in cases(lines) {
        assert_eq!(
            table(&call(db, &format!("FT.AGGREGATE i {steps}"))).trim(),
            expected,
            "{steps}"
        );
    }
}

#[test]
fn reply_has_the_shape_of_each_protocol() {
    let line = "FT.AGGREGATE i dragon GROUPBY 1 @genre REDUCE COUNT 0 AS n REDUCE TOLIST 1 y AS ys";
    let reply = call(&mut prepared(BOOKS), line);
    let row = r#"{"genre": "Fantasy", "n": "2", "ys": ["2" "9"]}"#;
    assert_eq!(show(reply.in_protocol(false)), format!("[1 {row}]"));
    assert_eq!(
        show(reply.in_protocol(true)),
        format!(
            "{{attributes: [], format: STRING, results: [{{extra_attributes: {row}, values: []}}], \
             total_results: 1, warning: []}}"
        )
    );
}

#[test]
fn steps_run_in_the_order_in_which_they_are_written() {
    for db in &mut built_and_unbuilt(BOOKS) {
        check_rows(
            db,
            r#"dragon -> 2: ;
               none GROUPBY 1 @genre -> 0:
               hound LOAD * -> 1: genre=crime,Classic price=12 title=hound year=10.0
               hound LOAD 6 @y price AS cost __key none -> 1: __key=c cost=12 y=10.0
               * LOAD 1 __key LIMIT 1 2 -> 5: __key=b; __key=c
               * LIMIT 0 0 -> 5:
               * SORTBY 1 @y -> 5: y=2; y=9; y=10; y=10.0;
               * LOAD 1 y DIALECT 2 SORTBY 2 @y DESC MAX 3 -> 5: y=10; y=10.0; y=9
               * SORTBY 1 y LIMIT 0 2 -> 5: y=2; y=9
               * LOAD 1 price SORTBY 1 @price MAX 3 -> 5: price=12; price=7; price=free
               * FILTER "@y > 2" LIMIT 0 1 -> 3: y=10
               * LIMIT 0 2 FILTER "@y < $y" PARAMS 2 y 10 -> 1: y=9
               hobbit APPLY "@y * 2" AS y APPLY "@y + 1" AS z -> 1: y=20 z=21
               * GROUPBY 1 y REDUCE COUNT 0 AS n -> 4: n=1 y=2; n=1 y=9; n=2 y=10; n=1
               * GROUPBY 1 y GROUPBY 0 REDUCE SUM 1 y AS n -> 1: n=21
               hound APPLY split(@genre) AS g GROUPBY 1 @g -> 2: g=Classic; g=crime
               hound GROUPBY 0 REDUCE COUNT 0 -> 1: __generated_aliascount=1
               dragon VERBATIM INFIELDS 1 title NOSTOPWORDS TIMEOUT 1 LOAD 1 y -> 1: y=9"#,
        );
    }
}

/// Checks lines of `query and steps -> table => table below level 8`.
fn check_rows_by_level(setup: &str, lines: &str) {
    let (new, old) = (&mut prepared(setup), &mut at_level(FeatureLevel::V7));
    run_all(old, setup);
    for (steps, tables) in cases(lines) {
        let (expected, before) = tables.split_once(" => ").unwrap_or((tables, tables));
        check_rows(new, &format!("{steps} -> {expected}"));
        check_rows(old, &format!("{steps} -> {before}"));
    }
}

#[test]
fn sortby_and_limit_are_one_step_at_the_place_of_the_first() {
    let documents = (1..=6).map(|n| format!("\nHSET k{n} n {n}"));
    check_rows_by_level(
        &format!("FT.CREATE i SCHEMA n NUMERIC{}", String::from_iter(documents)),
        r#"* LIMIT 0 2 SORTBY 2 @n DESC -> 6: n=6; n=5 => 6: n=2; n=1
           * LIMIT 2 1 SORTBY 2 @n DESC -> 6: n=4 => 6: n=3
           * SORTBY 2 @n DESC MAX 1 LIMIT 1 2 -> 6: n=5; n=4 => 6:
           * SORTBY 2 @n DESC MAX 4 LIMIT 2 2 -> 6: n=4; n=3
           * LIMIT 1 1 SORTBY 2 @n DESC MAX 2 -> 6: n=5; n=4 => 6: n=2
           * LOAD 1 n LIMIT 1 1 LIMIT 3 2 -> 6: n=4; n=5 => 6:
           * LIMIT 0 0 SORTBY 1 @n MAX 2 -> 6:
           * LOAD 1 n SORTBY 0 MAX 1 -> 6: n=1
           * SORTBY 1 @n FILTER "@n > 2" LIMIT 0 3 -> 1: n=3 => 4: n=3; n=4; n=5
           * LIMIT 0 2 FILTER "@n != 6" SORTBY 2 @n DESC -> 1: n=5 => 2: n=2; n=1
           * LIMIT 0 2 APPLY -@n AS n SORTBY 2 @n DESC -> 6: n=-6; n=-5 => 6: n=-1; n=-2
           * LIMIT 0 2 GROUPBY 1 @n SORTBY 2 @n DESC -> 2: n=2; n=1
           * SORTBY 1 @n MAX 4 GROUPBY 1 @n LIMIT 0 1 SORTBY 2 @n DESC -> 4: n=4 => 4: n=1
           * SORTBY 2 @n DESC MAX 3 SORTBY 1 @n LIMIT 0 2 -> 6: n=4; n=5"#,
    );
}

#[test]
fn steps_see_the_text_of_a_json_array() {
    check_rows_by_level(
        r#"FT.CREATE i ON JSON SCHEMA $.t AS t TAG $.n AS n NUMERIC $.n AS m NUMERIC SORTABLE
           JSON.SET a $ "{\x22t\x22:[\x22x\x22,\x22y\x22],\x22n\x22:[10,1]}"
           JSON.SET b $ "{\x22t\x22:\x22x\x22,\x22n\x22:[9]}""#,
        r#"* FILTER contains(@t,'y') -> 1: t=["x","y"] => 0:
           * GROUPBY 1 @t -> 2: t=["x","y"]; t=x => 1: t=x
           * GROUPBY 1 @t DIALECT 3 -> 1: t=x
           * SORTBY 1 @n -> 2: n=[9]; n=[10,1]
           * GROUPBY 0 REDUCE SUM 1 @m AS sum -> 1: sum=19"#,
    );
}

#[test]
fn steps_see_a_sortable_hash_field_in_lower_case_until_it_is_loaded() {
    check_rows_by_level(
        "FT.CREATE i SCHEMA t TAG SORTABLE t AS s TEXT SORTABLE t AS u TAG SORTABLE UNF
         HSET a t Red
         HSET b t red
         HSET c other x",
        r#"* GROUPBY 1 @t -> 2: t=red; => 3: t=Red; t=red;
           * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @s AS n -> 1: n=1 => 1: n=2
           * SORTBY 1 @t -> 3: t=red; t=red; => 3: t=Red; t=red;
           * FILTER "@u == 'red'" -> 1: u=red
           * LOAD 1 t FILTER "@t == 'red'" -> 1: t=red
           * LOAD * FILTER "@t == 'red'" -> 1: t=red
           * FILTER "@t == 'red'" LOAD 1 t -> 2: t=Red; t=red => 1: t=red
           * FILTER "@t == 'red'" LOAD * -> 2: t=Red; t=red => 1: t=red"#,
    );
}

#[test]
fn reducers_skip_the_values_that_they_cannot_use() {
    let db = &mut prepared(BOOKS);
    for (reducer, [all, without_values]) in [
        ("COUNT 0", ["5", "1"]),
        ("COUNT_DISTINCT 1 @y", ["3", "0"]),
        ("COUNT_DISTINCTISH 1 @genre", ["2", "0"]),
        ("SUM 1 @price", ["19", "0"]),
        ("MIN 1 @price", ["7", "null"]),
        ("MAX 1 @price", ["12", "null"]),
        ("AVG 1 @y", ["7.75", "null"]),
        ("STDDEV 1 @y", ["3.86221007542", "0"]),
        ("QUANTILE 2 @y 0", ["2", "null"]),
        ("QUANTILE 2 @y 0.5", ["9", "null"]),
        ("QUANTILE 2 @y 0.51", ["10", "null"]),
        ("QUANTILE 2 @y 1", ["10", "null"]),
        ("TOLIST 1 @genre", [r#"["Fantasy" "crime,Classic"]"#, "[]"]),
        ("FIRST_VALUE 1 @price", ["7", "null"]),
        ("FIRST_VALUE 3 @title BY @y", ["dragons", "untitled"]),
        ("FIRST_VALUE 4 @title BY @y DESC", ["hobbit", "untitled"]),
    ] {
        for (query, expected) in [("*", all), ("untitled", without_values)] {
            let line =
                format!("FT.AGGREGATE i {query} LOAD 1 price GROUPBY 0 REDUCE {reducer} AS r");
            let value = rows(&call(db, &line))[0].get("r").map_or("null".to_owned(), text);
            assert_eq!(value, expected, "{line}");
        }
    }
}

#[test]
fn json_fields_and_paths_are_loaded() {
    let db = &mut prepared("FT.CREATE i ON JSON SCHEMA $.n[*] AS n NUMERIC $.t AS t TAG");
    set_json(db, "a", r#"{"n":[10,1],"t":"X","o":{"p":1}}"#);
    set_json(db, "b", r#"{"n":[9],"t":null}"#);
    check_rows(
        db,
        r#"* SORTBY 1 @n -> 2: n=9; n=10
           @t:{x} LOAD 5 t $.o $.o.p AS p -> 1: $.o={"p":1} p=1 t=X
           @t:{x} LOAD 3 $.o.p AS p APPLY "@p + @n" AS p -> 1: n=10 p=11
           @t:{x} SORTBY 1 @n LOAD 3 $.o.p AS n -> 1: n=1
           @n:[9] LOAD * -> 1: $={"n":[9],"t":null}
           @t:{x} LOAD 1 n DIALECT 3 -> 1: n=[10,1]"#,
    );
}

#[test]
fn named_distances_and_scores_are_properties() {
    let db = &mut prepared(
        r#"FT.CREATE i SCHEMA s TEXT v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2
           HSET a s tea v "\x03"
           HSET b s milk v "\x01"
           HSET c s milk v "\x02""#,
    );
    check_rows(
        db,
        r#""*=>[KNN 2 @v $p AS d]" LOAD 1 __key PARAMS 2 p "\x00" -> 2: __key=b d=1; __key=c d=4
           "@v:[VECTOR_RANGE 9 $p]=>{$YIELD_DISTANCE_AS: d}" PARAMS 2 p "\x00" -> 3: d=9; d=1; d=4
           ~tea ADDSCORES SORTBY 2 @__score DESC MAX 2 -> 3: __score=0.980829253012; __score=0"#,
    );
    let query = "@v:[VECTOR_RANGE 4 $p]=>{$YIELD_DISTANCE_AS: d} \
                 @v:[VECTOR_RANGE 1 $q]=>{$YIELD_DISTANCE_AS: e}";
    let options = r#"APPLY "@d + @e" AS f DIALECT 2 PARAMS 4 p "\x00" q "\x03""#;
    assert_eq!(table(&request(db, "FT.AGGREGATE", query, options, &[])), "1: d=4 e=1 f=5");
}

#[test]
fn invalid_and_unsupported_steps_are_refused_by_name() {
    let db = &mut prepared(BOOKS);
    assert_refused(&call(db, "FT.AGGREGATE j *"), "No such index j", "");
    check_refusals(
        db,
        "FT.AGGREGATE i *",
        "QUICKLY -> QUICKLY
         LOAD 3 title -> LOAD
         GROUPBY 1 @genre LOAD 1 title -> LOAD
         GROUPBY 1 @price -> price
         GROUPBY 2 @genre -> GROUPBY
         GROUPBY 1 @genre SORTBY 1 @title -> title
         GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @y 1 -> RANDOM_SAMPLE
         GROUPBY 0 REDUCE SUM 0 -> SUM
         GROUPBY 0 REDUCE SUM 1 @price -> price
         GROUPBY 0 REDUCE QUANTILE 2 @y 1.5 -> QUANTILE
         GROUPBY 0 REDUCE FIRST_VALUE 2 @y BY -> FIRST_VALUE
         REDUCE COUNT 0 -> REDUCE
         APPLY @price AS p -> price
         APPLY @__score AS p -> __score
         APPLY 1 AS -> AS
         FILTER -> FILTER
         SORTBY 1 @y MAX -1 -> MAX
         LIMIT 0 -1 -> LIMIT",
    );
}

#[test]
fn steps_and_properties_are_limited() {
    let db = &mut prepared(BOOKS);
    let steps = |count: usize| format!("FT.AGGREGATE i hobbit {}", "FILTER 1 ".repeat(count));
    assert_eq!(table(&call(db, &steps(256))), "1: ");
    assert_refused(&call(db, &steps(257)), "limit of 256", "steps");
    let load = |count: usize| {
        let names = String::from_iter((0..count).map(|at| format!(" title AS p{at}")));
        format!("FT.AGGREGATE i hobbit LOAD {}{names}", 3 * count)
    };
    assert_eq!(rows(&call(db, &load(1024)))[0].len(), 1024);
    assert_refused(&call(db, &load(1025)), "limit of 1024", "properties");
    let reducers = String::from_iter((0..1025).map(|at| format!(" REDUCE COUNT 0 AS p{at}")));
    let line = format!("FT.AGGREGATE i * GROUPBY 0{reducers}");
    assert_refused(&call(db, &line), "limit of 1024", "reducers");
}

#[test]
fn rows_groups_and_computed_values_count_toward_the_working_memory() {
    let db = &mut prepared("FT.CREATE i SCHEMA n NUMERIC t TAG");
    for key in 0..2_000 {
        db.run(&format!("HSET {key} n {key} t {key}a,{key}b,{key}c,{key}d wide {key:01000}"));
    }
    let doubled = "APPLY format('%s%s',@t,@t) AS t ".repeat(60);
    let large = format!("APPLY format('{}'{}) AS large", "%s".repeat(400), ",@wide".repeat(400));
    let lists = String::from_iter((0..20).map(|at| format!("APPLY split(@t) AS p{at} ")));
    let names = String::from_iter((0..20).map(|at| format!(" @p{at}")));
    let is_refused = |line: &str, limit| {
        let reply = read_within(db, batch(line), limit).remove(0);
        assert!(lacks_working_memory(&reply) || !matches!(reply, Reply::Error(_)), "{reply:?}");
        lacks_working_memory(&reply)
    };
    for steps in [
        "* LOAD 1 wide",
        "* LOAD 1 wide GROUPBY 1 @wide LIMIT 0 1",
        "* LOAD 1 wide GROUPBY 0 REDUCE COUNT_DISTINCT 1 @wide",
        &format!("@n:[0] LOAD 1 wide {large} FILTER @large==@large LIMIT 0 0"),
        &format!("@n:[0] {doubled} LIMIT 0 0"),
        &format!("@n:[0] {lists} GROUPBY 20{names} LIMIT 0 1"),
    ] {
        assert!(is_refused(&format!("FT.AGGREGATE i {steps}"), 1 << 20), "{steps:.100}");
    }
    assert!(!is_refused(&format!("FT.AGGREGATE i @n:[0] LOAD 1 wide {large} LIMIT 0 0"), 1 << 20));
    assert!(!is_refused("FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n", 1 << 20));
    assert!(is_refused("FT.TAGVALS i t", 100_000) && !is_refused("FT.TAGVALS i t", 4 << 20));
}

#[test]
fn small_sets_of_reducers_count_as_a_whole_tree_node() {
    let db = &mut prepared("FT.CREATE i SCHEMA n NUMERIC");
    (0..700).for_each(|key| drop(db.run(&format!("HSET {key} n {key}"))));
    let sets = String::from_iter((0..5).map(|at| format!(" REDUCE TOLIST 1 @n AS p{at}")));
    let request = batch(&format!("FT.AGGREGATE i * GROUPBY 1 @n{sets} LIMIT 0 1"));
    let estimate = db.keyspace.estimate_memory(&request, 100 << 20);
    assert!(lacks_working_memory(&read_within(db, request.clone(), 1 << 20)[0]));
    assert_eq!(rows(&read_within(db, request, estimate)[0]).len(), 1);
}

#[test]
fn work_on_rows_counts_toward_the_steps_of_the_query() {
    let db = &mut prepared("FT.CREATE i SCHEMA t TAG NOINDEX");
    db.call(&[b"HSET", b"k", b"t", &vec![b'a'; 1 << 20]]);
    let filter = format!("FILTER {}1 ", "(@t==@t)+".repeat(100));
    assert_refused(&call(db, &format!("FT.AGGREGATE i * {}", filter.repeat(100))), "steps", "");
}

#[test]
fn tagvals_lists_the_tags_of_valid_documents() {
    let lines = r#"FT.CREATE i SCHEMA t TAG c AS exact TAG CASESENSITIVE n NUMERIC
        HSET a t "Red, blue" c Red,red
        HSET b t RED,green
        HSET invalid t pink n x"#;
    for db in &mut built_and_unbuilt(lines) {
        let reply = call(db, "FT.TAGVALS i t");
        assert_eq!(show(reply.in_protocol(true)), r#"~["blue" "green" "red"]"#);
        assert_eq!(resp2(db, "FT.TAGVALS i exact"), r#"~["Red" "red"]"#);
        run_all(db, "DEL a");
        assert_eq!(resp2(db, "FT.TAGVALS i exact"), "~[]");
        check_refusals(db, "FT.TAGVALS", "i n -> tag\n i none -> field\n j t -> index");
    }
}

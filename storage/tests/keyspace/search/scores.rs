//! Scores and stemming: worked examples, reply shapes, limits and refusals.

use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::{
    assert_refused, built_and_unbuilt, cases, check, check_refusals, found, prepared, request,
    resp2, run_all,
};
use crate::common::{at_level, call, items};
use crate::keyspace_support::comparison::flat;
use crate::keyspace_support::ranking::{Ranking, entry, is_near, is_ranking_of, ranking, text};
use crate::keyspace_support::{Db, show};

/// The lengths are 2, 4, 6 and 0, so their mean is 3.
const DRINKS: &str = r#"FT.CREATE i SCHEMA s TEXT u TEXT WEIGHT 2 t TAG
    HSET a s "green tea" t x
    HSET b s "the tea of tea" u milk
    HSET c s "milk milk" u "green coffee" t x
    HSET d t y"#;

fn ranked(db: &mut Db, query: &str, options: &str) -> Ranking {
    ranking(&request(db, "FT.SEARCH", query, &format!("WITHSCORES {options}"), &[]))
}

fn assert_scores(db: &mut Db, query: &str, options: &str, expected: &[(&str, f64)]) {
    let expected = expected.iter().map(|(key, score)| ((*key).to_owned(), *score)).collect();
    let found = ranked(db, query, options);
    assert!(is_ranking_of(&found, &expected), "{query}: {found:?} is not {expected:?}");
}

#[test]
fn scores_follow_the_documented_formula() {
    // The IDF is ln 2 for a word that two documents have, and ln (10/3) if only one has it.
    let (common, rare) = (2f64.ln(), (10.0f64 / 3.0).ln());
    let (tea_a, tea_b) = (common * 2.2 / 2.0, common * 4.4 / 3.4);
    let (green_a, green_c) = (tea_a, common * 4.4 / 3.8);
    for db in &mut built_and_unbuilt(DRINKS) {
        for (query, expected) in [
            ("tea", &[("b", tea_b), ("a", tea_a)][..]),
            ("green | tea", &[("a", green_a + tea_a), ("b", tea_b), ("c", green_c)]),
            ("@s:green", &[("a", rare * 2.2 / 2.0)]),
            ("@s:the", &[("b", rare * 2.2 / 2.4)]),
            ("\"tea of tea\"", &[("b", tea_b)]),
            ("tea tea", &[("b", 2.0 * tea_b), ("a", 2.0 * tea_a)]),
            ("@t:{x} ~tea", &[("a", tea_a), ("c", 0.0)]),
            ("@t:{x} ~(green tea)", &[("a", green_a + tea_a), ("c", 0.0)]),
            ("@s:(tea=>{$weight:2.0} | none)", &[("b", 2.0 * tea_b), ("a", 2.0 * tea_a)]),
            ("@s:(tea) => { $weight: 0.5 } AND @t:{x}", &[("a", tea_a / 2.0)]),
            ("-(-tea)", &[("a", 0.0), ("b", 0.0)]),
        ] {
            assert_scores(db, query, "DIALECT 2", expected);
        }
        assert_scores(db, "green", "INFIELDS 1 s", &[("a", rare * 2.2 / 2.0)]);
        assert_scores(db, "tea", "INKEYS 1 a", &[("a", tea_a)]);
        for scorer in ["SCORER BM25", "SCORER BM25STD"] {
            assert_eq!(ranked(db, "tea", scorer), ranked(db, "tea", ""));
        }
    }
}

#[test]
fn score_follows_the_key_in_resp2_and_is_a_double_in_resp3() {
    let db = &mut prepared(DRINKS);
    for (rest, expected) in
        [("@t:{y}", r#"[1 "d" "0" ["t" "y"]]"#), ("@t:{x} NOCONTENT", r#"[2 "a" "0" "c" "0"]"#)]
    {
        let reply = call(db, &format!("FT.SEARCH i {rest} WITHSCORES")).into_protocol(false);
        assert_eq!(show(&flat(reply)), expected);
    }
    let reply = call(db, "FT.SEARCH i @t:{y} WITHSCORES");
    assert_eq!(
        show(entry(&reply, "results").unwrap()),
        r#"[{id: "d", score: 0, extra_attributes: {"t": "y"}, values: []}]"#
    );
    let reply = call(db, "FT.SEARCH i coffee WITHSCORES");
    let score = text(&items(reply.in_protocol(false).clone())[2]);
    assert_eq!(score.parse(), Ok(ranking(&reply)[0].1));
}

#[test]
fn optional_operator_reaches_as_far_as_negation() {
    let db = &mut prepared(DRINKS);
    check(db, "DIALECT 1", "~coffee @t:{x} -> c a b d\n -milk ~green -> a d");
    check(db, "DIALECT 2", "~coffee @t:{x} -> c a\n -(~coffee) ->");
}

#[test]
fn scores_are_finite_without_any_length() {
    for lines in [
        "FT.CREATE i SCHEMA s TEXT\nHSET a s the",
        "FT.CREATE i SCHEMA s TEXT WEIGHT 0\nHSET a s \"the tea\"",
        "FT.CREATE i SCHEMA s TEXT WEIGHT -3\nHSET a s \"the tea\"",
    ] {
        let score = ranked(&mut prepared(lines), "@s:the | tea", "")[0].1;
        assert!(score.is_finite() && score >= 0.0, "{lines}: {score}");
    }
}

#[test]
fn weights_count_as_at_most_a_billion() {
    let score = |weight: &str, query: &str| {
        let lines = format!("FT.CREATE i SCHEMA s TEXT WEIGHT {weight} u TEXT\nHSET a s x u y");
        ranked(&mut prepared(&lines), query, "DIALECT 2")[0].1
    };
    assert_eq!(score("1e308", "x y"), score("1e9", "x y"));
    let nested = format!("{}x{}", "(".repeat(50), ")=>{$weight: 1000000000}".repeat(50));
    assert!(is_near(score("1", &nested), 1e9 * score("1", "x")));
}

#[test]
fn conditions_of_a_ranked_query_count_for_each_alternative_around_them() {
    let db = &mut prepared(DRINKS);
    let words = "none ".repeat(2_000);
    let nested = |depth| format!("{}{words}{}", "milk (tea | ".repeat(depth), ")".repeat(depth));
    assert_eq!(found(db, &nested(100), "DIALECT 2"), "b");
    let reply = request(db, "FT.SEARCH", &nested(200), "DIALECT 2", &[]);
    assert_refused(&reply, "limit of 262144", "nested alternatives");
    assert_eq!(found(db, &nested(200), "DIALECT 2 SORTBY t"), "b");
}

#[test]
fn other_scorers_are_refused_only_if_a_score_is_needed() {
    let db = &mut prepared(DRINKS);
    check_refusals(
        db,
        "",
        r#"FT.SEARCH i tea SCORER TFIDF WITHSCORES -> TFIDF
           FT.SEARCH i tea SCORER DISMAX -> DISMAX
           FT.AGGREGATE i tea SCORER TFIDF ADDSCORES -> TFIDF
           FT.SEARCH i tea SCORER BEST WITHSCORES -> BEST"#,
    );
    assert_eq!(found(db, "tea", "SCORER TFIDF SORTBY t"), "a b");
    assert_eq!(resp2(db, "FT.AGGREGATE i coffee SCORER TFIDF LOAD 1 t"), r#"[1 {"t": "x"}]"#);
}

#[test]
fn unsupported_text_options_are_refused_by_name() {
    let db = &mut prepared(DRINKS);
    check_refusals(
        db,
        "",
        "FT.CREATE j LANGUAGE german SCHEMA s TEXT -> german
         FT.CREATE j SCORE_FIELD f SCHEMA s TEXT -> SCORE_FIELD
         FT.SEARCH i tea LANGUAGE german -> german
         FT.AGGREGATE i tea LANGUAGE german -> german
         FT.SEARCH i tea SCORER -> SCORER
         FT.SEARCH i tea WITHSCORES EXPLAINSCORE -> EXPLAINSCORE
         FT.SEARCH i tea SLOP 1 -> SLOP",
    );
    for (attribute, part) in cases(
        "$weight: -1 -> weight
         $weight: nan -> nan
         $weight: 1000000001 -> 1000000000
         $slop: 1 -> slop
         $inorder: true -> inorder",
    ) {
        let reply = request(db, "FT.SEARCH", &format!("(tea)=>{{{attribute}}}"), "DIALECT 2", &[]);
        assert_refused(&reply, part, attribute);
    }
}

#[test]
fn order_is_the_same_without_withscores() {
    // These weights give sums that differ only in their last bit.
    let db = &mut prepared("FT.CREATE i SCHEMA s TEXT WEIGHT 0.1 u TEXT WEIGHT 0.3");
    for key in 0..200 {
        let [s, u] = [key % 20, key / 20].map(|count| "tea,".repeat(count));
        db.run(&format!("HSET {key} s {s}x u {u}x"));
    }
    let keys = ranked(db, "tea", "LIMIT 0 200").into_iter().map(|(key, _)| key);
    assert_eq!(found(db, "tea", "LIMIT 0 200"), Vec::from_iter(keys).join(" "));
}

#[test]
fn word_finds_its_other_forms_unless_it_is_exact() {
    let lines = "FT.CREATE i LANGUAGE english SCHEMA s TEXT u TEXT NOSTEM n NUMERIC
        HSET a s run n 1
        HSET b s Running,fast n 2
        HSET c u runs n 3
        HSET d s runner,will n 4
        HSET e s willing,studies n 5";
    for db in &mut built_and_unbuilt(lines) {
        check(
            db,
            "DIALECT 2 SORTBY n LANGUAGE english PARAMS 2 p RUNS",
            r#"run -> a b
               runs -> a b c
               $p -> a b c
               @u:run ->
               -running -> c d e
               "run" -> a
               "run fast" ->
               runn* -> b d
               studi* -> e
               study* ->
               study -> e
               willing -> e
               @s:will -> d"#,
        );
        check(db, "VERBATIM", "run -> a\n running -> b");
    }
}

#[test]
fn exact_word_ranks_above_its_other_forms_from_level_8() {
    let lines = "FT.CREATE i SCHEMA s TEXT\nHSET a s run,x\nHSET b s running,x\nHSET c s runs,x";
    for db in &mut built_and_unbuilt(lines) {
        check(db, "", "run -> a b c\n running -> b a c\n x RUNS -> c a b\n run* -> a b c");
        let line = "FT.AGGREGATE i runs ADDSCORES SORTBY 2 @__score DESC MAX 1 GROUPBY 1 @s";
        assert_eq!(resp2(db, line), r#"[1 {"s": "runs,x"}]"#);
    }
    let old = &mut at_level(FeatureLevel::V7);
    run_all(old, lines);
    check(old, "", "runs -> a b c");
}

#[test]
fn normalized_scores_are_divided_by_the_highest_among_all_matches() {
    const NORM: &str = "SCORER BM25STD.NORM DIALECT 2";
    let lines = r#"FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2 s TEXT
        FT.ALTER i SCHEMA ADD n NUMERIC
        HSET a s tea,x,x n 1 v "\x01"
        HSET b s tea,tea,x n 2 v "\x02"
        HSET c s tea,tea,tea n 3 v "\x03""#;
    let [a, b, c] = [1.0, 2.0, 3.0].map(|count| count / (count + 1.2));
    for db in &mut built_and_unbuilt(lines) {
        assert_scores(db, "tea", NORM, &[("c", 1.0), ("b", b / c), ("a", a / c)]);
        assert_scores(db, "tea", &format!("{NORM} LIMIT 1 1"), &[("b", b / c)]);
        assert_scores(db, "tea", &format!("{NORM} SORTBY n LIMIT 0 1"), &[("a", a / c)]);
        let nearest = format!(r#"{NORM} PARAMS 2 p "\x00" LIMIT 0 1"#);
        assert_scores(db, "tea=>[KNN 2 @v $p]", &nearest, &[("a", a / b)]);
        assert_scores(db, "@n:[1 1]", NORM, &[("a", 0.0)]);
        let line = format!("FT.AGGREGATE i tea {NORM} ADDSCORES LIMIT 1 1");
        assert_eq!(resp2(db, &line), r#"[3 {"__score": "0.875"}]"#);
    }
    let old = &mut at_level(FeatureLevel::V7);
    run_all(old, lines);
    check_refusals(old, "FT.SEARCH i tea", "SCORER BM25STD.NORM -> BM25STD.NORM");
}

#[test]
fn words_of_more_than_64_bytes_are_not_stemmed() {
    for (length, expected) in [(64, "k"), (65, "")] {
        let start = "o".repeat(length - "walking".len());
        let db = &mut prepared(&format!("FT.CREATE i SCHEMA s TEXT\nHSET k s {start}walking"));
        assert_eq!(found(db, &format!("{start}walk"), ""), expected, "{length}");
        assert_eq!(found(db, &format!("{start}walking"), ""), "k");
    }
}

#[test]
fn word_that_is_not_utf8_is_indexed_and_found() {
    let db = &mut prepared("FT.CREATE i SCHEMA s TEXT");
    db.call(&[b"HSET", b"k", b"s", b"ru\xffnning \xc3ies"]);
    for word in [&b"ru\xffnning"[..], b"\xc3ies"] {
        let reply = db.call(&[b"FT.SEARCH", b"i", word]).into_protocol(false);
        assert_eq!(items(reply)[0], Reply::Integer(1));
    }
}

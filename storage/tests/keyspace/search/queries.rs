//! The query language, on an index and by a scan.

use super::{assert_like, built_and_unbuilt, check, found, prepared, unbuild};
use crate::keyspace_support::Db;

fn both() -> [Db; 2] {
    built_and_unbuilt(
        r#"FT.CREATE i SCHEMA t TAG c TAG CASESENSITIVE INDEXEMPTY n NUMERIC INDEXMISSING
        FT.ALTER i SCHEMA ADD title TEXT body TEXT hidden TAG NOINDEX note TEXT NOINDEX
        HSET a t "red, New York" c Up n 1 title "Hello, World" body "the lord of the rings"
        HSET b t blue,a-b:c c up n 2.5 title "world peace" body "hello ÉCOLE"
        HSET c t RED,blue c "" n -0 title users\.al\-1\.notes body a
        HSET d t reddish title "ring_bearer" hidden a note hello"#,
    )
}

fn check_both(options: &str, table: &str) {
    both().iter_mut().for_each(|db| check(db, options, table));
}

#[test]
fn tags_match_whole_values_and_patterns() {
    check_both(
        "DIALECT 2 PARAMS 2 p a-b:c",
        r#"@t:{red} -> a c
           @t:{ new york | BLUE } -> a b c
           @t:{New\ York} -> a
           @t:{a\-b\:c} -> b
           @t:{"a-b:c"} -> b
           @t:{$p} -> b
           @t:{red}@t:{blue} -> c
           @t:{red*} -> a c d
           @t:{*ish} -> d
           @t:{*w\ y*} -> a
           @t:{w'r?d'} -> a c
           @t:{red\*} ->
           @c:{Up} -> a
           @c:{""} -> c"#,
    );
}

#[test]
fn numeric_ranges_include_or_exclude_their_bounds() {
    check_both(
        "DIALECT 2 PARAMS 2 p 1",
        "@n:[1 2.5] -> a b
         @n:[(1 +inf] -> b
         @n:[-inf (1] -> c
         @n:[0 0] -> c
         @n:[(0 (2.5e0] -> a
         @n:[2 1] ->
         @n:[(inf inf] ->
         @n:[-$p ($p] -> c
         @n:[2.5] -> b
         @n>=1 -> a b
         (@n < $p) -> c
         @n!=1 -> b c d
         ismissing(@n) -> d
         -ismissing(@n) -> a b c",
    );
}

#[test]
fn text_matches_words_phrases_and_affixes() {
    check_both(
        "DIALECT 2",
        r#"hello -> a b
           @title:hello -> a
           @title|body:(hello peace) -> b
           "hello world" -> a
           "world hello" ->
           'lord of the rings' -> a
           "lord rings" -> a
           "lord in the rings" ->
           école -> b
           ring* -> d a
           *bearer -> d
           @body:(*or*) -> a
           "w'p?a*'" -> b
           @title:users\.al\-1* -> c
           @title:("users\.al\-1\.notes") -> c
           users ->
           @body:* -> a b c
           hello, world! -> a b"#,
    );
    check_both("INFIELDS 1 body", "hello -> b");
}

#[test]
fn stop_words_are_left_out_unless_a_field_has_no_other_word() {
    check_both(
        "DIALECT 2",
        "the peace -> b\n the ->\n @body:a @t:{red} -> c\n @title:(a peace) -> b",
    );
    check_both("NOSTOPWORDS", "the peace ->\n the -> a");
    let db = &mut prepared("FT.CREATE i STOPWORDS 1 foo SCHEMA s TEXT\nHSET k s \"the foo bar\"");
    check(db, "", "foo ->\n the -> k\n foo bar -> k\n \"the bar\" -> k");
}

#[test]
fn precedence_follows_the_dialect() {
    check_both(
        "DIALECT 2",
        "@t:{red} @n:[1 1] | @t:{reddish} -> a d
         -hello peace ->
         -peace hello -> a
         @title:world hello -> a b
         (@t:{red})| (-(@n:[-inf inf])) -> a c d
         --@t:{blue} -> b c
         (*) -@t:{red} -> b d",
    );
    check_both(
        "",
        "@t:{red} @n:[1 1] | @t:{reddish} -> a
         -peace hello -> a c d
         @title:world hello -> a
         (@title:'world hel*') -> a b",
    );
}

#[test]
fn field_covers_a_union_and_negation_an_intersection_in_dialect_1() {
    check_both(
        "",
        r#"@title:none | hello -> a
           @title:peace | @body:lord -> b
           (@title:peace) | (@body:lord) -> a b
           @title:peace | @t:{reddish} -> b d
           @title:none|wor* lord -> a
           @title:world of lord -> a
           @t:{reddish} | new york | peace -> a d
           -@t:{red} @t:{blue} -> a b d
           -lord | peace -> c d
           -lord -peace -> c d
           -lord "world peace" -> b"#,
    );
    check_both("", &format!("{}hello -> a", "@title:none | ".repeat(300)));
}

#[test]
fn prefix_covers_following_numbers_patterns_and_parameters_in_dialect_2() {
    check_both(
        "DIALECT 2 PARAMS 2 p hello",
        "@title:world hel* -> a
         @title:(world) $p -> a
         @title:world (hel*) -> a b
         @title:none | hello -> a b
         -peace 7 -> a b c d
         -peace hel* world -> a",
    );
    check_both("DIALECT 2 INFIELDS 1 body", "@title:hello ->");
}

#[test]
fn sign_and_fraction_belong_to_a_number() {
    let db = &mut prepared(
        r"FT.CREATE i SCHEMA s TEXT
          HSET a s part-1
          HSET b s part-2.5
          HSET c s part,\-1,2\.5,3d",
    );
    for dialect in ["DIALECT 1", "DIALECT 2"] {
        let table = "@s:(part-1) -> c\n part-3d ->\n 2.5 -> c\n 3d -> c\n part -(1) -> b c";
        check(db, dialect, table);
    }
}

#[test]
fn parameters_are_unescaped() {
    check_both(
        r"DIALECT 2 PARAMS 6 tag a\-b\:c word users\.al star red*",
        "@t:{$tag} -> b\n $word* -> c\n @t:{$star} ->",
    );
}

#[test]
fn long_phrase_is_found_and_many_scans_of_a_long_text_are_refused() {
    let db = &mut prepared("FT.CREATE i SCHEMA s TEXT");
    let text = format!("{}y {}", "x ".repeat(120_000), "z".repeat(200_000));
    db.call(&[b"HSET", b"k", b"s", text.as_bytes()]);
    for _ in ["indexed", "scanned"] {
        assert_eq!(found(db, &format!("\"{}y\"", "x ".repeat(60_000)), ""), "k");
        for condition in ["\"y x\"|", "*q*|"] {
            let reply = found(db, &format!("{}q", condition.repeat(21_000)), "");
            assert_like(&reply, "ERR the work of the query in steps exceeds…", condition);
        }
        unbuild(db);
    }
}

#[test]
fn phrase_is_found_after_a_partial_match() {
    let db = &mut prepared("FT.CREATE i SCHEMA s TEXT\nHSET k s x,x,y,x,x,x,y,x,x,x,z");
    check(db, "", "\"x x y x x x z\" -> k\n \"y x x z\" ->\n \"x x x x\" ->");
}

#[test]
fn noindex_field_matches_nothing() {
    check_both(
        "DIALECT 2",
        r#"@hidden:{a} ->
           -@hidden:{a} -> a b c d
           @note:hello ->
           @note:"hello world" ->
           @note|title:hello -> a"#,
    );
}

#[test]
fn invalid_and_unsupported_queries_are_refused() {
    check_both(
        "DIALECT 2",
        r#"@x:{a} -> Unknown field at offset 2 near x
           @t:{a -> Syntax error at offset 5…
           @t:{} -> Syntax error…
           @t:{""} -> Use `INDEXEMPTY`…
           (hello -> Syntax error…
           hello) -> Syntax error…
           hello | -> Syntax error…
           "hello -> Syntax error…
           @n:[a 1] -> Syntax error: `a` is not a number
           @n:[nan 1] -> Syntax error…
           @n:{1} -> Expected a TAG field…
           @t:red -> Expected a TEXT field…
           $none -> No such parameter `none`
           ismissing(@t) -> 'ismissing' requires field 't'…
           %helo% -> ERR fuzzy matching with % is not supported…
           ~ -> Syntax error…
           @n:[1 2 3 km] -> Expected a GEO field…"#,
    );
}

#[test]
fn large_queries_work_up_to_their_limits() {
    let nested = |depth| format!("{}hello{}", "(-@t:{x} ".repeat(depth), ")".repeat(depth));
    let tags = |count| format!("@t:{{{}blue}}", "x|".repeat(count));
    for db in &mut both() {
        for (query, expected) in [
            (nested(250), "a b"),
            (nested(100_000), "ERR the nesting of the query exceeds the limit of 256"),
            ("-".repeat(100_000), "ERR the nesting…"),
            ("~".repeat(100_000), "ERR the nesting…"),
            (tags(20_000), "b c"),
            (tags(70_000), "ERR the number of conditions in the query exceeds…"),
            (format!("*{}", "a".repeat(600)), "ERR the length of a wildcard pattern…"),
            (" ".repeat(5 << 20), "ERR the length of the query…"),
        ] {
            assert_like(&found(db, &query, "DIALECT 2"), expected, &query[..20]);
        }
    }
}

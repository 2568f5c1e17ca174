//! The expressions of APPLY and FILTER: operators, functions, syntax errors and limits.

use raftkv_storage::keyspace::Reply;

use super::{assert_refused, cases, prepared};
use crate::keyspace_support::ranking::{rows, text};
use crate::keyspace_support::{Db, show};

fn one_document() -> Db {
    prepared(
        "FT.CREATE i SCHEMA n NUMERIC t TAG g GEO none TAG\nHSET k n 7 t Hello g 13.361389,38.115556",
    )
}

fn aggregate(db: &mut Db, steps: &[&str]) -> Reply {
    let args = [&["FT.AGGREGATE", "i", "*"], steps, &["PARAMS", "4", "p", "3", "q", "it's"]];
    db.call(&Vec::from_iter(args.concat().into_iter().map(str::as_bytes)))
}

fn apply(db: &mut Db, expression: &str) -> Reply {
    aggregate(db, &["APPLY", expression, "AS", "x"])
}

fn value(db: &mut Db, expression: &str) -> String {
    match apply(db, expression) {
        error @ Reply::Error(_) => show(&error),
        reply => rows(&reply)[0].get("x").map_or("null".to_owned(), text),
    }
}

/// Checks lines of `expression -> value`, and reports all that differ.
fn check_values(table: &str) {
    let db = &mut one_document();
    let actual =
        cases(table).map(|(expression, expected)| (expression, value(db, expression), expected));
    let wrong = Vec::from_iter(actual.filter(|(_, actual, expected)| actual != expected));
    assert!(wrong.is_empty(), "expression, actual and expected: {wrong:?}");
}

#[test]
fn operators_follow_their_precedence() {
    check_values(
        "1 + 2 * 3 -> 7
         (1 + 2) * 3 -> 9
         10 - 3 - 2 -> 5
         @n-1 -> 6
         24 / 4 / 2 -> 3
         7.5 % 2 -> 1.5
         -7 % 2 -> -1
         2 * 3 ^ 2 -> 18
         -2 ^ 2 -> -4
         2 ^ -1 -> 0.5
         2 ^ 3 ^ 2 -> 512
         1 - -+1 -> 2
         !0 + 1 -> 2
         1 + 1 == 2 -> 1
         1 || 0 && 0 -> 1
         2 < 3 && 3 <= 3 && 3 >= 3 && 4 > 3 && 4 != 3 -> 1
         $p * @n -> 21",
    );
}

#[test]
fn numbers_have_twelve_digits_and_integers_all() {
    check_values(
        "1 / 3 -> 0.333333333333
         0.1 + 0.2 -> 0.3
         1e-05 * 1e5 -> 1
         2 ^ 53 -> 9007199254740992
         1700000000000 + 1 -> 1700000000001
         637387878524969984 * 10 -> 6373878785249699840
         1 / 0 -> inf",
    );
}

#[test]
fn texts_and_nulls_are_converted_and_compared() {
    check_values(
        r#"'2' * "3" -> 6
           @t + 1 -> null
           @none + 1 -> null
           '10' < '9' -> 1
           '10' < 9 -> 0
           @t == 'Hello' -> 1
           @t == 'hello' -> 0
           $q == 'it\'s' -> 1
           @none == NULL -> 1
           @none == 0 -> 0
           @none != '' -> 1
           @none < 1 || @none >= 1 -> 0
           NULL <= NULL -> 0
           @t == 1 || @t < 1 || @t >= 1 -> 0
           @t != 1 -> 1
           !'0' -> 0
           0 / 0 -> null
           !@none -> 1"#,
    );
}

#[test]
fn filter_drops_null_zero_and_empty() {
    let db = &mut one_document();
    for (expression, count) in [("@t", 1), ("-1", 1), ("@none", 0), ("@n - 7", 0), ("''", 0)] {
        assert_eq!(rows(&aggregate(db, &["FILTER", expression])).len(), count, "{expression}");
    }
}

#[test]
fn numeric_functions_compute_their_values() {
    check_values(
        "abs(-2.5) -> 2.5
         ceil(-2.5) -> -2
         floor(-2.5) -> -3
         sqrt(2) -> 1.41421356237
         exp(1) -> 2.71828182846
         log(10) -> 2.30258509299
         log2(1024) -> 10
         abs(@t) -> null
         minute(1700000000) -> 1699999980
         hour(1700000000) -> 1699999200
         day(1700000000) -> 1699920000
         month(1700000000) -> 1698796800
         year(1700000000) -> 2023
         year(-1) -> 1969
         monthofyear(1700000000) -> 10
         dayofmonth(1700000000) -> 14
         dayofweek(1700000000) -> 2
         dayofyear(1700000000) -> 317
         dayofmonth(951782400) -> 29
         dayofyear(978220800) -> 365
         month(1e300) -> null
         floor(geodistance(@g, '15.087269,37.502669')) -> 166274
         floor(geodistance(@g, 15.087269, 37.502669)) -> 166274
         floor(geodistance(15.087269, 37.502669, @g)) -> 166274
         geodistance(1, 2, 1, 2) -> 0
         geodistance(@t, @g) -> null",
    );
}

#[test]
fn text_and_conditional_functions_compute_their_values() {
    check_values(
        r#"exists(@t) -> 1
           exists(@none) -> 0
           case(@n > 5, 'large', 'small') -> large
           case(@none, 1, 2) -> 2
           lower(@t) -> hello
           upper(@t) -> HELLO
           upper(@none) -> null
           strlen(@t) -> 5
           substr(@t, 1, 3) -> ell
           substr(@t, 1, -1) -> ello
           substr(@t, -2, 9) -> lo
           substr(@t, 1e300, 1e300) ->
           startswith(@t, 'He') -> 1
           startswith(@t, 'e') -> 0
           contains(@t, 'l') -> 2
           contains(@t, 'x') -> 0
           format('%s is %s%%', @t, @n * 2) -> Hello is 14%
           split('a, b,c') -> ["a" "b" "c"]
           split('a-;b', ';', '-') -> ["a" "b"]"#,
    );
}

#[test]
fn invalid_expressions_are_refused() {
    let db = &mut one_document();
    for (expression, part) in cases(
        "1 + -> Syntax error
         (1 -> Syntax error
         1) -> Syntax error
         1 2 -> Syntax error
         1 = 2 -> Syntax error
         'open -> Syntax error
         abs(1, -> Syntax error
         @unknown -> unknown
         $unknown -> unknown
         timefmt(@n) -> timefmt
         abs() -> abs
         abs(1, 2) -> abs
         substr(@t) -> substr",
    ) {
        assert_refused(&apply(db, expression), part, expression);
    }
    assert_refused(&apply(db, ""), "Syntax error", "an empty expression");
}

#[test]
fn nesting_is_limited() {
    let db = &mut one_document();
    for (open, close) in [("(", ")"), ("abs(", ")"), ("!", ""), ("-", ""), ("1^", "")] {
        let nested = |depth| format!("{}1{}", open.repeat(depth), close.repeat(depth));
        assert_eq!(value(db, &nested(126)), "1", "{open}");
        for depth in [129, 30_000] {
            assert_refused(&apply(db, &nested(depth)), "limit of 128", open);
        }
    }
}

#[test]
fn long_chains_work_up_to_the_shared_limits_of_a_request() {
    let db = &mut one_document();
    for (link, expected) in [("+1", "32001"), ("*1", "1"), ("&&1", "1"), ("||1", "1"), ("==1", "1")]
    {
        let chain = format!("1{}", link.repeat(32_000));
        assert_eq!(value(db, &chain), expected, "{link}");
        let twice = aggregate(db, &["FILTER", &chain, "FILTER", &chain]);
        assert_refused(&twice, "limit of 65536", link);
    }
    let long = format!("strlen('{}')", "a".repeat(600_000));
    assert_eq!(value(db, &long), "600000");
    assert_refused(&aggregate(db, &["FILTER", &long, "FILTER", &long]), "limit of 1048576", "");
}

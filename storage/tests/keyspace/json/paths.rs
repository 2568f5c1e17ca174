//! The matches of paths, and their syntax errors.

use super::script;

/// Checks lines of `path -> matches` against a document.
fn selects(document: &str, cases: &str) {
    let cases = cases.lines().filter_map(|line| line.trim().split_once(" -> "));
    let get =
        |(path, found): (&str, _)| format!("JSON.GET k {} -> '{found}'\n", path.replace(' ', "␣"));
    script(&format!("JSON.SET k $ {document} -> OK\n{}", String::from_iter(cases.map(get))));
}

#[test]
fn names_may_be_bare_or_quoted() {
    selects(
        r#"{"a-b:c":1,"a/b~0":2,"a.b":3,"it's":4,"":5,"é😀":6,"$ref":7,"0":8,"a␣\"b\\":9}"#,
        r#"
        $.a-b:c -> [1]
        a/b~0 -> 2
        $["a.b"] -> [3]
        ['a.b'] -> 3
        $.[ 'it\'s' , "it's", '' ] -> [4,4,5]
        $.é😀 -> [6]
        $["\u00e9\ud83d\ude00"] -> [6]
        $ref -> 7
        $.$ref -> [7]
        $.0 -> [8]
        $[0] -> []
        $['a "b\\'] -> [9]
        "#,
    );
    script(
        r#"
        JSON.SET k $ {"a":{"b":1},"a/b":1,"~1":1} -> OK
        JSON.SET k $["a/b"] 2 -> OK
        JSON.DEL k $.~1 -> 1
        JSON.GET k -> '{"a":{"b":1},"a/b":2}'
        "#,
    );
}

#[test]
fn indexes_and_slices_accept_any_64_bit_number() {
    selects(
        "[0,1,2,3,4]",
        "
        $[-1] -> [4]
        $[5,-6,1,1] -> [1,1]
        $[:] -> [0,1,2,3,4]
        $[1:3] -> [1,2]
        $[-2:] -> [3,4]
        $[:4:2] -> [0,2]
        $[3:1] -> []
        $[::0] -> []
        $[::-2] -> [4,2,0]
        $[0,3:,*] -> [0,3,4,0,1,2,3,4]
        $[-9223372036854775808] -> []
        $[-9223372036854775808:9223372036854775807] -> [0,1,2,3,4]
        $[1::9223372036854775807] -> [1]
        $[9223372036854775807::-9223372036854775808] -> [4]
        ",
    );
    selects("[]", "$[::-1] -> []\n$[-1:1] -> []");
}

#[test]
fn recursive_descent_yields_children_before_their_descendants() {
    selects(
        r#"{"x":{"a":1,"y":[{"a":2}]},"a":3}"#,
        r#"
        $..a -> [3,1,2]
        $..['a'] -> [3,1,2]
        $..[0].a -> [2]
        $.x..* -> [1,[{"a":2}],{"a":2},2]
        *.a -> 1
        "#,
    );
}

#[test]
fn filters_compare_combine_and_match() {
    selects(
        r#"{"max":2,"l":[{"n":1,"s":"Ab1","t":[1,2]},{"n":2.0,"s":"b","p":"^b$"},{"n":3,"s":null}]}"#,
        r#"
        $.l[?(@.n==2)].n -> [2.0]
        $.l[?@.n<$.max].n -> [1]
        $.l[?( @.n >= 2 && @.s != null )].n -> [2.0]
        $.l[?(@.n==1 || @.n==2 && @.s=='x')].n -> [1]
        $.l[?((@.n==1 || @.n==2) && "b"<=@['s'])].n -> [2.0]
        $.l[?(@.p)].n -> [2.0]
        $.l[?(!@.p)].n -> [1,3]
        $.l[?(@.p!="x")].n -> [1,2.0,3]
        $.l[?(@.s>1)].n -> []
        $.l[?(@.t[*]==2)].n -> [1]
        $.l[?(@.t[?(@>1)])].n -> [1]
        $.l[?(@.t==$.l[0].t)].n -> [1]
        $[?(@==2)] -> [2]
        $..[?(@.n>-1.5e0)].n -> [1,2.0,3]
        $.l[?(@.s=~"b")].n -> [1,2.0]
        $.l[?(@.s =~ '(?i)^aB\d$')].n -> [1]
        $.l[?(@.s=~"^\\w{1,40}$")].n -> [1,2.0]
        $.l[?(@.s=~@.p)].n -> [2.0]
        "#,
    );
    selects(
        "[9007199254740992,9007199254740993,18446744073709551615]",
        "
        $[?(@==9007199254740992.0)] -> [9007199254740992]
        $[?(@>9007199254740992 && @<18446744073709551616)] -> [9007199254740993,18446744073709551615]
        ",
    );
}

#[test]
fn writes_take_filters_but_no_regular_expression() {
    script(
        r#"
        JSON.SET k $ [{"s":"a"},{"s":"b"}] -> OK
        JSON.SET k $[?(@.s=~"a")].s 1 -> ERR the filter operator =~ works only in reads…
        JSON.DEL k $[?(@.s=~@.s)] -> ERR the filter operator =~ works only in reads…
        JSON.DEL k $[?(@.s=="a")] -> 1
        JSON.GET k -> '[{"s":"b"}]'
        "#,
    );
}

#[test]
fn syntax_errors_name_their_position() {
    script(
        r#"
        JSON.SET k $ {} -> OK
        JSON.GET k $. -> Error occurred on position 3 of the path, expected a name, '*' or '['
        JSON.GET k $.a[1 -> Error occurred on position 6 of the path, expected ',' or ']'
        JSON.GET k $['a\ -> Error occurred on position 6 of the path, expected a closing quote
        JSON.GET k $[] -> Error occurred on position 3…
        JSON.GET k $.a.length() -> Error occurred on position 11…
        JSON.GET k $[?(@.a+1>2)] -> Error occurred on position 8 of the path, expected ')'
        JSON.GET k $[?(@.a==1e999)] -> Error occurred on position 10…
        JSON.GET k $[0:9223372036854775808] -> Error occurred on position 5…
        JSON.GET k $[?(@=~"(")] -> ERR invalid regular expression in the path…
        "#,
    );
}

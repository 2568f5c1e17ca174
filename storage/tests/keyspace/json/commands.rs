//! The replies of each command, in both path dialects.

use super::script;

#[test]
fn set_creates_keys_at_the_root_and_members_below_it() {
    script(
        r#"
        JSON.SET k $.a 1 -> ERR new objects must be created at the root
        JSON.SET k $ 1 XX -> null
        JSON.SET k . {"z":1,"a":[1],"z":2} NX -> OK
        JSON.SET k $ 1 nx -> null
        JSON.SET k $.b 1 XX -> null
        JSON.SET k $.b {"z":0} NX -> OK
        JSON.SET k b 1 NX -> null
        JSON.SET k $..z 3 XX -> OK
        JSON.SET k a[-1] "x" -> OK
        JSON.SET k $.x.y 1 -> null
        JSON.SET k $.z.y 1 -> null
        JSON.SET k $.a[1] 1 -> ERR index out of bounds
        JSON.SET k $..new 1 -> ERR wrong static path
        JSON.SET k $..new 1 XX -> null
        JSON.SET k $ 1 NX XX -> ERR syntax error
        JSON.SET k $ bad -> expected value at line 1 column 1
        JSON.SET k $ [1]] -> trailing characters at line 1 column 4
        JSON.SET k $ "\ud800" -> unexpected end of hex escape…
        JSON.GET k -> '{"z":3,"a":["x"],"b":{"z":3}}'
        SET s v -> OK
        JSON.SET s $ 1 -> WRONGTYPE…
        JSON.GET s -> WRONGTYPE…
        GET k -> WRONGTYPE…
        "#,
    );
}

#[test]
fn set_rounds_float_arrays_to_the_given_type() {
    script(
        r#"
        JSON.SET k $ {"v":[[1,1.1,0.123456789]],"ids":[1,2],"f":0.123456789} FPHA fp32 -> OK
        JSON.GET k -> '{"v":[[1.0,1.1,0.12345679]],"ids":[1,2],"f":0.123456789}'
        JSON.SET k $ [1.1,2049,65519,1e-8,0] XX FPHA FP16 -> OK
        JSON.GET k -> '[1.0996094,2048.0,65504.0,0.0,0.0]'
        JSON.SET k $ [1.1,257] FPHA BF16 -> OK
        JSON.GET k -> '[1.1015625,256.0]'
        JSON.SET k $ [65520.0] FPHA FP16 -> value out of range for FP16
        JSON.SET k $ [1e308] FPHA FP32 -> value out of range for FP32
        JSON.SET k $ [1.0] FPHA FP8 -> ERR FPHA takes…
        "#,
    );
}

#[test]
fn get_takes_several_paths_and_a_layout() {
    script(
        r#"
        JSON.GET k $ -> null
        JSON.SET k $ {"a":[1,{}],"b":{"a":null}} -> OK
        JSON.GET k noescape ..a -> '[1,{}]'
        JSON.GET k $..a -> '[[1,{}],null]'
        JSON.GET k $.x -> '[]'
        JSON.GET k x -> ERR Path '$.x' does not exist
        JSON.GET k b.a a[0] b.a -> '{"b.a":null,"a[0]":1}'
        JSON.GET k b.a .x -> ERR Path '$.x' does not exist
        JSON.GET k $["b"].a a[0] x -> '{"$[\"b\"].a":[null],"a[0]":[1],"x":[]}'
        JSON.GET k INDENT > NEWLINE | SPACE _ -> '{|>"a":_[|>>1,|>>{}|>],|>"b":_{|>>"a":_null|>}|}'
        JSON.GET k $.a[0] newline | -> '[|1|]'
        JSON.GET k INDENT -> ERR wrong number of arguments for 'json.get' command
        SET s v -> OK
        JSON.MGET k s none k $..a -> ['[[1,{}],null]' null null '[[1,{}],null]']
        JSON.MGET k .a[0] -> ['1']
        JSON.MGET k .x -> [null]
        "#,
    );
}

/// Replies of writes are replicated state, so these must survive every update of `serde_json`.
#[test]
fn numbers_and_strings_keep_their_text() {
    for text in [
        "[0,-1,9007199254740993,-9223372036854775808,18446744073709551615]",
        "[1.0,-0.0,0.1,0.30000000000000004,0.00001,1e-7,1000000000000000.0,1e16,1.5e300]",
        "[5e-324,1.7976931348623157e308,2.9802322387695312e-8,-0.018904227763414383]",
        r#""\u0000\b\t\n\f\r\u001f\"\\/é😀""#,
    ] {
        script(&format!("JSON.SET k $ {text} -> OK\nJSON.GET k -> '{text}'"));
    }
    script(
        r#"
        JSON.SET k $ [1E+2,1.50,18446744073709551616,"\u00e9\ud83d\ude00\/"] -> OK
        JSON.GET k -> '[100.0,1.5,1.8446744073709552e19,"é😀/"]'
        JSON.SET k $ 1e999 -> number out of range at line 1 column 5
        "#,
    );
}

#[test]
fn mset_is_atomic_and_may_repeat_a_key() {
    script(
        r#"
        JSON.MSET a $ {"x":{}} b . 1 a $.x.y 2 a $.z 3 b $ [] -> OK
        JSON.MGET a b . -> ['{"x":{"y":2},"z":3}' '[]']
        JSON.MSET a $ 1 c $.x 1 -> ERR new objects must be created at the root
        JSON.MSET a $ 1 b $ { -> EOF while parsing an object at line 1 column 1
        JSON.MSET a $ 1 b -> ERR wrong number of arguments for 'json.mset' command
        JSON.MSET b $ 1 a $.no.parent 1 -> null
        JSON.GET b -> '[]'
        SET s v -> OK
        JSON.MSET a $ 1 s $ 1 -> WRONGTYPE…
        "#,
    );
}

#[test]
fn merge_applies_a_merge_patch() {
    script(
        r#"
        JSON.MERGE k $.a 1 -> ERR new objects must be created at the root
        JSON.MERGE k $ {"a":{"x":1,"gone":null},"b":[1,2],"c":1} -> OK
        JSON.MERGE k $ {"c":null,"b":[null],"a":{"y":{"z":null}},"d":2} -> OK
        JSON.GET k -> '{"a":{"x":1,"gone":null,"y":{}},"b":[null],"d":2}'
        JSON.MERGE k $.e {"f":null,"g":1} -> OK
        JSON.GET k e -> '{"f":null,"g":1}'
        JSON.MERGE k $.x.y 1 -> null
        JSON.MERGE k $.* {"g":2,"x":null,"gone":null} -> OK
        JSON.MERGE k .e null -> OK
        JSON.GET k -> '{"a":{"y":{},"g":2},"b":{"g":2},"d":{"g":2},"e":null}'
        "#,
    );
}

#[test]
fn del_and_clear_count_the_outermost_matches() {
    script(
        r#"
        JSON.DEL k -> 0
        JSON.CLEAR k -> ERR could not perform this operation on a key that doesn't exist
        JSON.SET k $ {"a":{"a":1},"b":[0,1,2,3,{"a":1}],"c":1.5,"d":"s","e":[]} -> OK
        JSON.DEL k $..a -> 2
        JSON.FORGET k $.b[0,2,0,-1] -> 3
        JSON.DEL k nothing -> 0
        JSON.GET k b -> '[1,3]'
        JSON.CLEAR k $..* -> 2
        JSON.CLEAR k $.* -> 0
        JSON.GET k -> '{"b":[],"c":0,"d":"s","e":[]}'
        JSON.DEL k $ -> 1
        EXISTS k -> 0
        "#,
    );
}

#[test]
fn del_of_the_last_child_of_the_root_deletes_the_key() {
    script(
        r#"
        JSON.MSET object $ {"a":[1],"b":2} array $ [1] kept $ [1] -> OK
        JSON.DEL object $.a[0] -> 1
        JSON.DEL object $.* -> 2
        JSON.FORGET array [0] -> 1
        EXISTS object array -> 0
        JSON.DEL kept $[0] other -> ERR wrong number of arguments…
        JSON.DEL kept $[0] keepempty -> 1
        JSON.DEL kept $[0] -> 0
        JSON.GET kept -> '[]'
        "#,
    );
}

#[test]
fn arithmetic_keeps_integers_apart_and_refuses_overflow() {
    script(
        r#"
        JSON.NUMINCRBY k $ 1 -> ERR could not perform this operation…
        JSON.SET k $ [3,"x",1e308,9223372036854775807,18446744073709551614] -> OK
        JSON.NUMINCRBY k $[0,1] 1 -> '[4,null]' / [4 null]
        JSON.NUMMULTBY k [0] -1 -> '-4' / [-4]
        JSON.NUMINCRBY k [0] 8.0 -> '4.0' / [4.0]
        JSON.NUMINCRBY k $[9] 1 -> '[]' / []
        JSON.NUMINCRBY k [1] 1 -> ERR Path '$.[1]' does not exist or does not contains a number
        JSON.NUMINCRBY k $[2,0] 1e308 -> ERR result is not a number
        JSON.NUMMULTBY k $[0,2] 2 -> ERR result is not a number
        JSON.NUMINCRBY k $[3,4] 1 -> ERR numeric overflow
        JSON.NUMMULTBY k $[4] 18446744073709551615 -> ERR numeric overflow
        JSON.NUMINCRBY k [4] 1 -> '18446744073709551615' / [1.8446744073709552e19]
        JSON.NUMINCRBY k $[0] "1" -> ERR bad input number
        JSON.NUMINCRBY k $[0,0] 1 -> '[5.0,6.0]' / [5.0 6.0]
        "#,
    );
}

#[test]
fn legacy_writes_change_every_match_and_reply_for_the_last() {
    script(
        r#"
        JSON.SET k $ ["é",true,"ab",false,1] -> OK
        JSON.TOGGLE k $[*] -> [null 0 null 1 null]
        JSON.TOGGLE k [*] -> 'false'
        JSON.TOGGLE k . -> ERR Path '$' does not exist or not a bool
        JSON.STRAPPEND k $[0,1] "x" -> [3 null]
        JSON.STRAPPEND k .* "yz" -> 4
        JSON.STRAPPEND k "x" -> ERR Path '$' does not exist or not a string
        JSON.STRAPPEND k $[0] 1 -> WRONGTYPE wrong type of path value - expected string but found integer
        JSON.GET k -> '["éxyz",true,"abyz",false,1]'
        "#,
    );
}

#[test]
fn array_edits_clamp_or_refuse_their_indexes() {
    script(
        r#"
        JSON.SET k $ {"a":[1],"b":[],"c":0} -> OK
        JSON.ARRINSERT k $.* 1 0 -> ERR index out of bounds
        JSON.ARRINSERT k $.a -9223372036854775808 0 -> ERR index out of bounds
        JSON.ARRAPPEND k $.* 2 3 -> [3 2 null]
        JSON.ARRAPPEND k c 2 -> ERR Path '$.c' does not exist or not an array
        JSON.ARRAPPEND k a 4 bad -> expected value…
        JSON.ARRINSERT k a -1 "x" "y" -> 5
        JSON.ARRINSERT k a 5 null -> 6
        JSON.GET k a -> '[1,2,"x","y",3,null]'
        JSON.ARRPOP k $.* -> ['null' '3' null]
        JSON.ARRPOP k a 9223372036854775807 -> '3'
        JSON.ARRPOP k b -9 -> '2'
        JSON.ARRPOP k b -> null
        JSON.ARRPOP k $.b -> [null]
        JSON.ARRTRIM k $.* -9223372036854775808 9223372036854775807 -> [4 0 null]
        JSON.ARRTRIM k a 1 -2 -> 2
        JSON.GET k a -> '[2,"x"]'
        JSON.ARRTRIM k a 2 9 -> 0
        JSON.ARRTRIM k a x 9 -> ERR value is not an integer or out of range
        "#,
    );
}

#[test]
fn edits_of_nested_arrays_do_not_move_each_other() {
    script(
        r#"
        JSON.SET k $ {"a":[{"a":[1,2]},{"a":[3]}]} -> OK
        JSON.ARRINSERT k $..a 0 0 -> [3 3 2]
        JSON.GET k -> '{"a":[0,{"a":[0,1,2]},{"a":[0,3]}]}'
        JSON.ARRPOP k $..a 1 -> ['{"a":[0,2]}' '1' '3']
        JSON.ARRTRIM k $..a 1 1 -> [1 0]
        JSON.GET k -> '{"a":[{"a":[]}]}'
        "#,
    );
}

#[test]
fn arrindex_compares_types_and_takes_a_range() {
    script(
        r#"
        JSON.ARRINDEX k $ 1 -> ERR Path '$' does not exist
        JSON.SET k $ [[3.0,3,{"a":1,"b":2},3],[],1] -> OK
        JSON.ARRINDEX k $[*] 3 -> [1 -1 null]
        JSON.ARRINDEX k [0] 3.0 -> 0
        JSON.ARRINDEX k [0] {"b":2,"a":1} -> 2
        JSON.ARRINDEX k [0] 3 2 0 -> 3
        JSON.ARRINDEX k [0] 3 -2 -1 -> -1
        JSON.ARRINDEX k [0] 3 -99 99 -> 1
        JSON.ARRINDEX k [2] 3 -> WRONGTYPE wrong type of path value - expected array but found integer
        JSON.ARRINDEX k [3] 3 -> ERR Path '$.[3]' does not exist
        "#,
    );
}

#[test]
fn reads_describe_each_match() {
    script(
        r#"
        JSON.SET k $ {"s":"é","a":[1,1.5,true,null],"o":{"x":{}}} -> OK
        JSON.TYPE k -> 'object' / ['object']
        JSON.TYPE k $.a[*] -> ['integer' 'number' 'boolean' 'null'] / [['integer' 'number' 'boolean' 'null']]
        JSON.TYPE k x -> null / [null]
        JSON.STRLEN k $.* -> [2 null null]
        JSON.STRLEN k -> WRONGTYPE wrong type of path value - expected string but found object
        JSON.ARRLEN k $.* -> [null 4 null]
        JSON.ARRLEN k x -> ERR Path '$.x' does not exist
        JSON.OBJLEN k $.* -> [null null 1]
        JSON.OBJLEN k x -> null
        JSON.OBJKEYS k -> ['s' 'a' 'o']
        JSON.OBJKEYS k $.* -> [null null ['x']]
        JSON.OBJKEYS k s -> ERR Path '$.s' does not exist or not an object
        JSON.RESP k -> [{ 's' 'é' 'a' [[ 1 1.5 true null] 'o' [{ 'x' [{]]]
        JSON.RESP k $.s -> ['é']
        JSON.DEBUG MEMORY k $.* -> [62 172 225]
        JSON.DEBUG MEMORY k -> 674
        JSON.TYPE k $ $ -> ERR wrong number of arguments for 'json.type' command
        "#,
    );
}

#[test]
fn reads_of_a_missing_key_differ_by_command_and_dialect() {
    script(
        "
        JSON.TYPE k $ -> null / [null]
        JSON.STRLEN k -> null
        JSON.STRLEN k $ -> ERR could not perform this operation…
        JSON.ARRLEN k -> null
        JSON.ARRLEN k $ -> ERR could not perform this operation…
        JSON.OBJLEN k -> null
        JSON.OBJLEN k $ -> ERR Path '$' does not exist or not an object
        JSON.OBJKEYS k -> null
        JSON.OBJKEYS k $ -> ERR could not perform this operation…
        JSON.RESP k $ -> null
        JSON.DEBUG MEMORY k -> 0
        JSON.DEBUG MEMORY k $ -> []
        ",
    );
}

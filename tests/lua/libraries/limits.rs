//! Limits on time, memory and depth, and isolation between scripts.

use std::cell::Cell;

use raftkv_lua::budget::Budget;

use super::harness::{outcome, unlimited, with_budget};

/// Declares `t`: 15 small tables that expand to 8^15 values.
const SHARED: &str = "local t = 1 for _ = 1, 15 do t = {t, t, t, t, t, t, t, t} end";

#[test]
fn long_calls_are_interrupted() {
    for call in [
        "cjson.encode(t)",
        "cjson.decode('[' .. ('1,'):rep(1e5) .. '1]')",
        "cmsgpack.pack(t)",
        r"cmsgpack.unpack('\220\255\255' .. ('a'):rep(65535))",
        "struct.pack((' '):rep(1e6))",
        "struct.unpack((' '):rep(1e6), '')",
        "struct.size(('b'):rep(1e6))",
        "string.find(('a'):rep(1e6), ('a'):rep(5e5) .. 'b', 1, true)",
        "string.match(('a'):rep(99), ('a*'):rep(99) .. 'b')",
        "string.gmatch(('a'):rep(99), ('.-'):rep(99) .. 'b')()",
        "string.gsub(('('):rep(1e6), '%b()', '')",
        "string.gsub(('a'):rep(1e5), '', ('%0'):rep(1e5))",
    ] {
        let polls = Cell::new(0);
        let lua = with_budget(&Budget::new(move || polls.replace(polls.get() + 1) > 10));
        assert_eq!(
            outcome(&lua, &format!("{SHARED} {call}")),
            "false <script interrupted>",
            "{call}"
        );
    }
}

#[test]
fn buffers_are_capped_and_released() {
    let budget = Budget::new(|| false);
    budget.set_max_output_bytes(10_000);
    let lua = with_budget(&budget);
    for call in [
        "cjson.encode(t)",
        "cmsgpack.pack(t)",
        "struct.pack('ss', s, s)",
        "s:gsub('a', s)",
        "s:find(('.'):rep(1000))",
        "string.gsub(s .. 'b', 'b', function() cjson.encode(s) end)",
    ] {
        let body = format!("{SHARED} local s = ('a'):rep(6000) {call}");
        assert_eq!(outcome(&lua, &body), "false <not enough memory>", "{call}");
        assert!(budget.is_memory_exceeded());
        budget.reset();
        assert_eq!(outcome(&lua, "return #cjson.encode(('a'):rep(9998))"), "true 10000");
        assert!(!budget.is_memory_exceeded());
    }
}

#[test]
fn recursion_is_bounded() {
    let cases = [
        ("local t = {} t.t = t cjson.encode(t)", "excessive nesting (1001)"),
        ("cjson.decode(('['):rep(1e5))", "structures (1001) at character 1001"),
        ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "nesting (2001)"),
        (r#"cjson.decode_max_depth(1e9) cjson.decode(('{"a":'):rep(1e5))"#, "structures (2001)"),
        (r"cmsgpack.unpack(('\129\161a'):rep(1e5))", "deeper than 2000 levels"),
        (
            r"cmsgpack.unpack(('\129\1'):rep(1999) .. '\1', unpack({}, 1, 7000))",
            "too many arguments for this nesting",
        ),
        ("local function f(s) return s:gsub('.', f) end f('a')", "C stack overflow"),
        ("return ('a'):rep(3e5):find(('a?'):rep(3e5))", "true 1 300000"),
    ];
    let thread = std::thread::Builder::new().stack_size(16 << 20).spawn(move || {
        for (body, expected) in cases {
            let outcome = outcome(&unlimited(), body);
            assert!(outcome.contains(expected), "{body}: {outcome}");
        }
    });
    thread.unwrap().join().unwrap();
}

#[test]
fn errors_are_strings_at_every_depth_of_c_calls() {
    let budget = Budget::new(|| false);
    let body = "
        local types = {}
        local function descend()
            types[type(select(2, pcall(cjson.decode, '[[')))] = true
            pcall(descend)
        end
        descend()
        return types";
    assert_eq!(outcome(&with_budget(&budget), body), "true {0; <string> true}");
    assert!(!budget.is_memory_exceeded());
}

#[test]
fn many_values_do_not_exhaust_the_reference_stack() {
    let lua = unlimited();
    lua.load("t = {} for i = 1, 1e4 do t[i] = {['k' .. i] = 'v'} end").exec().unwrap();
    for (body, expected) in [
        ("return #cjson.decode(cjson.encode(t))", "true 10000"),
        ("return #cmsgpack.unpack(cmsgpack.pack(t))", "true 10000"),
        ("return select('#', cmsgpack.unpack(cmsgpack.pack(unpack(t, 1, 7500))))", "true 7500"),
        (
            "bit.bor(unpack(t, 1, 7990))",
            "false <user_script:1: too many arguments (limit is 7500)>",
        ),
        ("for i = 1, #t do t[i] = ('k' .. i):gmatch('%d+') end return t[9999]()", "true <9999>"),
    ] {
        assert_eq!(outcome(&lua, body), expected, "{body}");
    }
}

#[test]
fn only_private_cjson_settings_outlive_a_script() {
    let budget = Budget::new(|| false);
    let lua = with_budget(&budget);
    let configure =
        "own = cjson.new() own.encode_number_precision(2) cjson.encode_number_precision(3)";
    let encode = "return own.encode(1.234), cjson.encode(1.234)";
    assert_eq!(outcome(&lua, &format!("{configure} {encode}")), "true <1.2> <1.23>");
    budget.reset();
    assert_eq!(outcome(&lua, encode), "true <1.2> <1.234>");
}

#[test]
fn extreme_integers_do_not_overflow() {
    let lua = unlimited();
    assert_eq!(outcome(&lua, "return bit.tohex(255, -2^31)"), "true <000000FF>");
    assert!(outcome(&lua, "struct.unpack('!d', '12345678', -1)").contains("too short"));
}

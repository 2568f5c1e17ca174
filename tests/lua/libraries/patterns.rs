//! Differential tests of pattern matching against Lua's own string library.

use mlua::Lua;
use raftkv_test_support::random::Random;

use super::harness::{cases, literal, outcome, unlimited, word};

const SUBJECT: &str = r"a a a b b ab 1 A ( ) ] - ^ $ % \032 \000 \255";
const WELL_FORMED: &str = "a b ab . a* b+ .- .* a? %a+ %d %s* %W [ab] [^a]* [%d(-)]- (a) (.) (.-) \
    (%w*) ((a)b?) () (.)%1 %b() %baa %f[%w] %f[%z] ^ $";
const FRAGMENTS: &str = r"a b . * + - ? ( ) () [ [ ] ] ^ $ % %a %b %f %0 %1 %2 \000 \255";

fn assert_same(bodies: impl IntoIterator<Item = impl AsRef<str>>) {
    let (ours, stock) = (unlimited(), Lua::new());
    for body in bodies {
        let body = body.as_ref();
        assert_eq!(outcome(&ours, body), outcome(&stock, body), "{body}");
    }
}

/// Declares a subject `s` and a pattern `p`.
fn inputs(random: &mut Random) -> String {
    let (words, max) = if random.below(3) == 0 { (FRAGMENTS, 7) } else { (WELL_FORMED, 4) };
    format!("local s, p = {}, {}", literal(random, SUBJECT, 12), literal(random, words, max))
}

#[test]
fn find_and_match_agree_with_lua() {
    assert_same(cases(|random| {
        let options = word(random, "nil nil nil 0 2 -3 -99 99 2.9 '2' 1/0 1,true 1,false {}");
        format!("{} return s:{}(p, {options})", inputs(random), word(random, "find match"))
    }));
}

#[test]
fn gmatch_agrees_with_lua() {
    assert_same(cases(|random| {
        format!(
            "{} local step, found = s:gmatch(p), {{}}
             for i = 1, #s + 2 do found[i] = {{step()}} end return found, step()",
            inputs(random)
        )
    }));
}

#[test]
fn gsub_agrees_with_lua() {
    const REPLACEMENTS: &str = "'' 'x' '<%0>' '%1%1' '%2' '%%%x' 'x%' 1.5 nil true string.upper \
        {a='A',b=false,ab={},7} function(...)return(select('#',...))end function()end \
        function(c)error({c})end function()error('text')end \
        setmetatable({},{__index=function(_,k)return(k..k)end})";
    assert_same(cases(|random| {
        let limit = word(random, "nil nil nil nil 0 1 2 -1");
        format!("{} return s:gsub(p, {}, {limit})", inputs(random), word(random, REPLACEMENTS))
    }));
}

#[test]
fn classes_and_sets_agree_with_lua_on_every_byte() {
    let classes = ('A'..='z').map(|class| format!("'%' .. [=[{class}]=]"));
    let sets = cases(|random| format!("'[' .. {} .. ']'", literal(random, "! a z - - % ] ^ d", 6)));
    let bytes: String = (0..=255).map(|byte| format!("\\{byte}")).collect();
    assert_same(classes.chain(sets).map(|class| format!("return ('{bytes}'):gsub({class}, '')")));
}

#[test]
fn edge_cases_agree_with_lua() {
    assert_same([
        "return string.gfind == string.gmatch",
        "return string.find()",
        "return string.gmatch('a')",
        "return string.match(12345, 34)",
        "return ('a'):match(('()'):rep(32))",
        "return ('a'):match(('()'):rep(33))",
        "return ('ab cd'):gsub('%w+', function(word) return word:gsub('.', '%0%0') end)",
        "return coroutine.resume(coroutine.create(function()
             return ('a'):gsub('a', coroutine.yield) end))",
    ]);
}

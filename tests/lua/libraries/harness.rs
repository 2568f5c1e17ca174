//! Interpreters with the libraries installed, and generators of Lua source text.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use mlua::{Lua, LuaString};
use raftkv_lua::budget::Budget;
use raftkv_lua::libraries::Interpreter;
use raftkv_test_support::random::{Random, seed};

/// Defines `show(...)`, which renders values exactly, and tables in the order of `pairs`.
const SHOW: &str = "
    local function show(...)
        local parts = {...}
        for i = 1, select('#', ...) do
            local value = parts[i]
            if type(value) == 'table' then
                local entries = {#value}
                for k, v in pairs(value) do entries[#entries + 1] = show(k, v) end
                parts[i] = '{' .. table.concat(entries, '; ') .. '}'
            elseif type(value) == 'number' then
                parts[i] = string.format('%.17g', value)
            else
                parts[i] = type(value) == 'string' and '<' .. value .. '>' or tostring(value)
            end
        end
        return table.concat(parts, ' ')
    end";

pub(super) fn with_budget(budget: &Budget) -> Interpreter {
    Interpreter::new(Lua::new(), budget).unwrap()
}

pub(super) fn unlimited() -> Interpreter {
    with_budget(&Budget::new(|| false))
}

/// Returns a script that runs a function body under `pcall`, and renders its results or its error.
pub(super) fn script(body: &str) -> String {
    format!("local function body() {body} end {SHOW} return show(pcall(body))")
}

/// Runs [`script`], under the chunk name that Redis uses.
pub(super) fn outcome(lua: &Lua, body: &str) -> String {
    let shown: LuaString = lua.load(script(body)).set_name("@user_script").call(()).unwrap();
    shown.as_bytes().escape_ascii().to_string()
}

/// Generates test cases. The variable `ROUNDS` sets their number.
pub(super) fn cases(generate: impl Fn(&mut Random) -> String) -> impl Iterator<Item = String> {
    let rounds = std::env::var("ROUNDS").map_or(2_000, |rounds| rounds.parse().unwrap());
    let mut random = Random(seed());
    (0..rounds).map(move |_| generate(&mut random))
}

/// Picks one of the words.
pub(super) fn word(random: &mut Random, words: &str) -> String {
    let words: Vec<_> = words.split_whitespace().collect();
    words[random.below(words.len())].to_owned()
}

/// Returns a string literal made of at most `max` of the words, which may contain Lua's escapes.
pub(super) fn literal(random: &mut Random, words: &str, max: usize) -> String {
    let text: String = (0..random.below(max + 1)).map(|_| word(random, words)).collect();
    format!("'{text}'")
}

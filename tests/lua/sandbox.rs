//! Isolation of a script from the host and from later scripts.

use crate::leader::Leader;

#[test]
fn host_access_is_unavailable() {
    let mut leader = Leader::new();
    for name in "io debug require package dofile loadfile print getfenv setfenv newproxy".split(' ')
    {
        leader.assert_fails(&format!("return {name}"), "nonexistent global variable");
        assert_eq!(leader.eval(&format!("return type(rawget(_G, '{name}'))")), "nil");
    }
    let names = "local names = {} for name in pairs(os) do names[#names+1] = name end return names";
    assert_eq!(leader.eval(names), "*1 clock");
}

#[test]
fn only_source_text_compiles() {
    let mut leader = Leader::new();
    let dump = "local code = {string.dump(function() end)}";
    for script in [
        "\x1bLua",
        &format!("{dump} assert(loadstring(code[1]))"),
        &format!("{dump} assert(load(function() return table.remove(code) end))"),
    ] {
        leader.assert_fails(script, "precompiled code");
    }
    leader.assert_replies(&[
        ("return loadstring('return ...')(7)", ":7"),
        ("local t = {8, 'return '} return load(function() return table.remove(t) end)()", ":8"),
    ]);
}

#[test]
fn no_reachable_table_is_writable() {
    let script = "
        local seen, count = {[KEYS] = true, [ARGV] = true}, 0
        local function visit(t)
            if type(t) ~= 'table' or seen[t] then return end
            seen[t], count = true, count + 1
            assert(not pcall(function() t[next(t) or 'x'] = 1 end))
            assert(not pcall(rawset, t, 'x', 1))
            assert(not pcall(setmetatable, t, {}))
            assert(not pcall(table.insert, t, 1))
            visit(getmetatable(t))
            visit(select(2, pairs(t)))
            for _, value in pairs(t) do visit(value) end
        end
        visit(_G)
        visit(getmetatable(''))
        return count";
    let mut leader = Leader::new();
    assert_eq!(leader.eval(script), ":13");
    for script in ["x = 1", "loadstring('x = 1')()", "coroutine.wrap(loadstring('x = 1'))()"] {
        leader.assert_fails(script, "Attempt to modify a readonly table");
    }
}

#[test]
fn collector_reads_no_mode_string() {
    let script = "
        local t = setmetatable({{}}, {__mode = 'v', ['^_mode'] = 'v'})
        collectgarbage()
        return #t";
    assert_eq!(Leader::new().eval(script), ":1");
}

#[test]
fn overflowing_arguments_are_refused() {
    let mut leader = Leader::new();
    for (script, error) in [
        ("unpack({}, -2, 2^31 - 1)", "too many results"),
        ("unpack({}, '0', 2^32 + 2^31 - 1)", "too many results"),
        ("table.insert({}, -2^31, 1)", "position out of bounds"),
        ("assert(loadstring('return [' .. ('='):rep(2^25)))", "source is longer"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
    ] {
        leader.assert_fails(script, error);
    }
}

#[test]
fn guarded_functions_keep_their_behaviour() {
    Leader::new().assert_replies(&[
        ("local t = {3, 1} table.insert(t, 1, 2) table.sort(t) return t", "*3 :1 :2 :3"),
        ("local t = {1, 2} return {table.remove(t, 1), unpack(t)}", "*2 :1 :2"),
        ("return ('ab'):rep(2) .. ('c'):rep(-1) .. (''):rep(2^31 - 1)", "abab"),
        ("return {pcall(math.modf, 2)}", "*3 :1 :2 :0"),
        ("return coroutine.wrap(function() coroutine.yield(redis.call('ping')) end)()", "+PONG"),
        ("return redis.call('rpush', 'l', ('x'):rep(7997):byte(1, -1))", ":7997"),
    ]);
}

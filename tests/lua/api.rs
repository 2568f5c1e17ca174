//! The `redis` table, conversions and error messages.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::admin::AdminEntry;

use crate::leader::Leader;

#[test]
fn lua_values_convert_to_replies() {
    Leader::new().assert_replies(&[
        ("return", "_"),
        ("return {-1.9, 'a', true, false, {}, nil, 2}", "*5 :-1 a :1 _ *0"),
        ("redis.setresp(3) return {true, false}", "*2 #t #f"),
        ("return true", ":1"),
        ("return 0/0", ":-9223372036854775808"),
        ("return {{ok='a\\r\\nb'}, {err='E c\\nd'}}", "*2 +a  b -E c d"),
        ("return {{double=1.5}, {big_number='12'}}", "*2 ,1.5 (12"),
        ("return {map={[1]={set={a=1}}}}", "%1 :1 ~1 a"),
        ("return {verbatim_string={format='mkd', string='x'}}", "=5 mkd:x"),
        ("return {redis.error_reply('word'), server.error_reply('-A b')}", "*2 -ERR word -A b"),
    ]);
}

#[test]
fn replies_convert_by_the_protocol_of_the_script() {
    let mut leader = Leader::new();
    leader.eval("redis.call('hset','h','f','v') redis.call('zadd','z',1.5,'m')");
    for (call, resp2, resp3) in [
        ("redis.call('hgetall','h')", "*2 f v", "%1 f v"),
        ("redis.call('zrange','z',0,-1,'withscores')", "*2 m 1.5", "*1 *2 m ,1.5"),
        ("redis.call('smembers','none')", "*0", "~0"),
        ("type(redis.call('get','none'))", "boolean", "nil"),
        ("redis.call('type','h').ok", "hash", "hash"),
    ] {
        assert_eq!(leader.eval(&format!("return {call}")), resp2);
        assert_eq!(leader.eval(&format!("redis.setresp(3) return {call}")), resp3);
    }
}

#[test]
fn number_arguments_lose_no_precision() {
    Leader::new().assert_replies(&[
        ("return redis.call('echo', 2^53)", "9007199254740992"),
        ("return redis.call('echo', 1e17)", "100000000000000000"),
        ("return redis.call('echo', 0.1)", "0.1"),
        ("return redis.call('echo', -1/0)", "-inf"),
    ]);
}

#[test]
fn error_names_the_script_and_line_and_keeps_earlier_writes() {
    let mut leader = Leader::new();
    for (statement, message) in [
        ("return redis.call('nope')", "ERR Unknown Redis command called from script"),
        ("error('text')", "ERR user_script:2: text"),
        ("error({err='MINE text'})", "MINE text"),
        ("error({})", "ERR unknown error"),
        ("error()", "ERR nil"),
    ] {
        let script = format!("redis.call('incr', 'n')\n{statement}");
        let sha = leader.call(&["SCRIPT", "LOAD", &script]);
        assert_eq!(leader.eval(&script), format!("-{message} script: {sha}, on @user_script:2."));
    }
    leader.assert_replies(&[
        ("return redis.call('get', 'n')", "5"),
        ("return redis.pcall('llen', 'n').err:sub(1, 9)", "WRONGTYPE"),
        ("return select(2, pcall(redis.call, 'llen', 'n')):sub(1, 9)", "WRONGTYPE"),
    ]);
}

#[test]
fn invalid_calls_are_refused() {
    let mut leader = Leader::new();
    for (arguments, error) in [
        ("", "at least one argument"),
        ("'get', {}", "must be strings or integers"),
        ("'get'", "Wrong number of args"),
        ("'multi'", "not allowed from script"),
        ("'script', 'flush'", "not allowed from script"),
        ("'script.change', 'flush-scripts'", "Unknown Redis command"),
        ("'set', 'k', ('x'):rep(2^20 + 1)", "--max-value-bytes"),
    ] {
        leader.assert_fails(&format!("redis.call({arguments})"), error);
    }
    leader.assert_error(&["EVAL_RO", "redis.call('publish', 'c', 'm')", "0"], "read-only scripts");
    leader.assert_error(&["EVAL_RO", "#!lua\nreturn", "0"], "with write flag");
    leader.assert_fails("#!lua flags=no-writes\nredis.call('del', 'k')", "read-only scripts");
}

#[test]
fn blocking_commands_return_at_once() {
    Leader::new().assert_replies(&[
        ("return redis.call('xread', 'block', 0, 'streams', 's', '$')", "_"),
        ("return redis.call('blpop', 'l', 0)", "_"),
        ("redis.call('rpush', 'l', 1.1) return redis.call('brpop', 'l', 0)", "*2 l 1.1"),
    ]);
}

#[test]
fn cjson_can_keep_empty_arrays() {
    let round_trip = "return cjson.encode(cjson.decode('[[],{},[1]]'))";
    Leader::new().assert_replies(&[
        (&format!("cjson.decode_array_with_array_mt(true) {round_trip}"), "[[],{},[1]]"),
        (round_trip, "[{},{},[1]]"),
    ]);
}

#[test]
fn redis_version_follows_the_feature_level() {
    let mut leader = Leader::at(FeatureLevel::V3);
    let script = "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}";
    assert_eq!(leader.eval(script), "*2 7.0.15 :458767");
    leader.commit(AdminEntry::Upgrade(FeatureLevel::V4).batch());
    assert_eq!(leader.eval(script), "*2 8.4.0 :525312");
}

#[test]
fn script_is_a_session_of_its_own() {
    Leader::new().assert_replies(&[
        ("redis.call('select', 1) return redis.call('incr', 'n')", ":1"),
        ("return redis.call('exists', 'n')", ":0"),
        ("return {redis.call('ping'), redis.call('info')}", "*2 +PONG info"),
        ("return redis.call('time')[1] / 1000", ":1700000"),
        ("local t = redis.call('time')[2] repeat until redis.call('time')[2] ~= t", "_"),
    ]);
}

#[test]
fn flags_and_the_first_write_decide_what_runs_over_maxmemory() {
    let mut leader = Leader::new();
    leader.call(&["SET", "k", "v"]);
    leader.commit(AdminEntry::SetMaxmemory(Some(1)).batch());
    leader.assert_fails("redis.call('incr', 'n')", "-OOM");
    leader.assert_fails("#!lua\nreturn", "-OOM");
    leader.assert_replies(&[
        ("#!lua flags=no-writes\nreturn redis.call('get', 'k')", "v"),
        ("#!lua flags=allow-oom\nreturn redis.call('incr', 'n')", ":1"),
        ("redis.call('del', 'none') return redis.call('incr', 'n')", ":2"),
    ]);
}

#[test]
fn scripts_and_functions_that_take_a_job_run_over_maxmemory() {
    let take = "redis.call('incr', 'taken') return redis.call('lpop', 'jobs')";
    let library =
        format!("#!lua name=worker\nredis.register_function('take', function() {take} end)");
    let mut leader = Leader::new();
    leader.commit(AdminEntry::Upgrade(FeatureLevel::V9).batch());
    leader.call(&["RPUSH", "jobs", "a", "b", "c"]);
    leader.call(&["FUNCTION", "LOAD", &library]);
    leader.commit(AdminEntry::SetMaxmemory(Some(1)).batch());
    leader.assert_replies(&[(take, "a"), (&format!("#!lua\n{take}"), "b")]);
    assert_eq!(leader.call(&["FUNCTION", "LOAD", "REPLACE", &library]), "worker");
    assert_eq!(leader.call(&["FCALL", "take", "0"]), "c");
    leader.assert_fails(take, "-OOM");
    leader.assert_fails("#!lua\nreturn", "-OOM");
    leader.assert_replies(&[
        ("return redis.pcall('rpush', 'jobs', 'd').err:sub(1, 3)", "OOM"),
        ("return redis.call('get', 'taken')", "3"),
    ]);
}

#[test]
fn text_of_a_returned_error_decides_nothing() {
    let mut leader = Leader::new();
    let script = "redis.call('incr', 'n') return redis.error_reply(ARGV[1])";
    let oom = "OOM command not allowed when used memory > 'maxmemory'.";
    assert_eq!(leader.call(&["EVAL", script, "0", oom]), format!("-{oom}"));
    for text in [
        "EXECABORT Transaction discarded because a watched key changed",
        "CLUSTERDOWN The cluster is down",
        "TRYAGAIN Timed out waiting behind earlier requests, nothing was done",
        "ERR Script killed by user",
    ] {
        assert_eq!(leader.call(&["EVAL", script, "0", text]), format!("-ERR {text}"));
    }
    assert_eq!(leader.call(&["GET", "n"]), "5");
}

#[test]
fn random_seed_lasts_for_one_script() {
    let mut leader = Leader::new();
    let [first, second] = [(); 2].map(|()| {
        assert_eq!(leader.eval("math.randomseed(1) return math.random(1000000)"), ":41631");
        leader.eval("return math.random() .. math.random()")
    });
    assert_ne!(first, second);
}

#[test]
fn only_subcommands_without_keys_go_to_the_frontend() {
    Leader::new().assert_replies(&[
        ("return redis.call('memory', 'stats')", "memory"),
        ("return redis.call('object', 'help')", "object"),
        ("return redis.call('memory', 'usage', 'missing')", "_"),
        ("return redis.call('xgroup', 'create', 's', 'g', 0, 'mkstream')", "+OK"),
    ]);
}

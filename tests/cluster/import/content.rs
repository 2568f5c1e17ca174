//! Test data of every type and encoding, and a comparison that uses only ordinary commands.

use std::collections::BTreeMap;

use raftkv_test_support::process::client::{Resp, Value};

use super::harness::{call, try_call};

const DATA: &str = r##"
    SET string hello
    SET "bin\x00\xff" "\x00\x01\xfe"
    MSET int8 7 int16 -300 int32 70000 int64 9007199254740993 empty ""
    SETRANGE compressed 100000 x
    SET ttl v PXAT 4102444800123
    SETBIT bitmap 1000 1
    PFADD sparse a b c
    GEOADD geo 13.361389 38.115556 Palermo
    RPUSH list a 1 -70000 ""
    SADD intset 1 -2 5000000000
    SADD set a b 3
    HSET hash a 1 b two
    ZADD zset 1.1 a -inf b 3 c
    PEXPIREAT zset 4102444800456
    XADD stream 1-1 a 1
    XADD stream 2-1 a 2 b 3
    XADD stream 3-1 c 4
    XGROUP CREATE stream group 0
    XGROUP CREATE stream idle $
    XREADGROUP GROUP group alice COUNT 2 STREAMS stream >
    XGROUP CREATECONSUMER stream group bob
    XCLAIM stream group carol 0 2-1
    XDEL stream 3-1
    XGROUP CREATE empty-stream group $ MKSTREAM
    EVAL "for i=1,3000 do redis.call('rpush','big-list',i..'x') redis.call('sadd','big-set','m'..i) end" 0
    EVAL "for i=1,3000 do redis.call('hset','big-hash',i,i) redis.call('zadd','big-zset',i/4,i) end" 0
    EVAL "for i=1,3000 do redis.call('xadd','big-stream',i..'-1','f',i) redis.call('pfadd','dense',i) end" 0
    FUNCTION LOAD "#!lua name=lib\x0aredis.register_function('f', function() return 1 end)"
    SELECT 15
    SET string other
    SELECT 0"##;
const FIELD_TTLS: [&str; 2] =
    ["HPEXPIREAT hash 4102444800789 FIELDS 1 a", "HPEXPIREAT big-hash 4102444800001 FIELDS 2 7 9"];

pub(super) fn fill(resp: &mut Resp) {
    DATA.trim().lines().for_each(|line| drop(call(resp, line.trim())));
    // Servers before Redis 7.4 refuse these.
    FIELD_TTLS.iter().for_each(|line| drop(try_call(resp, line)));
}

pub(super) fn items(value: Value) -> Vec<Value> {
    let Value::Array(items) = value else { panic!("not an array: {value:?}") };
    items
}

pub(super) fn bytes(value: &Value) -> &[u8] {
    let Value::Bulk(bytes) = value else { panic!("not a string: {value:?}") };
    bytes
}

/// Returns the value that follows a name in a flat map.
pub(super) fn field(map: &Value, name: &str) -> Value {
    items(map.clone()).chunks(2).find(|pair| pair[0].text() == Some(name)).unwrap()[1].clone()
}

/// Runs a command in which `KEY` and `ARG` stand for these bytes.
fn read(resp: &mut Resp, line: &str, key: &[u8], arg: &[u8]) -> Value {
    let word = |word| match word {
        "KEY" => key,
        "ARG" => arg,
        _ => str::as_bytes(word),
    };
    resp.call(&line.split(' ').map(word).collect::<Vec<_>>()).unwrap()
}

fn sorted(items: impl Iterator<Item = impl std::fmt::Debug>) -> String {
    let mut items: Vec<_> = items.map(|item| format!("{item:?}")).collect();
    items.sort();
    items.join(" ")
}

fn hash(resp: &mut Resp, key: &[u8]) -> String {
    let pairs = items(read(resp, "HGETALL KEY", key, b""));
    let mut command = ["HPEXPIRETIME".as_bytes(), key, b"FIELDS"].map(<[u8]>::to_vec).to_vec();
    command.push((pairs.len() / 2).to_string().into());
    command.extend(pairs.iter().step_by(2).map(|name| bytes(name).to_vec()));
    let deadlines = match resp.call(&command).unwrap() {
        Value::Array(deadlines) => deadlines,
        _ => vec![Value::Integer(-1); pairs.len() / 2],
    };
    sorted(pairs.chunks(2).zip(deadlines))
}

fn stream(resp: &mut Resp, key: &[u8]) -> String {
    let info = read(resp, "XINFO STREAM KEY", key, b"");
    let mut parts = vec![read(resp, "XRANGE KEY - +", key, b"")];
    parts.extend(
        ["last-generated-id", "max-deleted-entry-id", "entries-added"].map(|it| field(&info, it)),
    );
    for group in items(read(resp, "XINFO GROUPS KEY", key, b"")) {
        parts.extend(["name", "consumers", "last-delivered-id"].map(|name| field(&group, name)));
        for entry in
            items(read(resp, "XPENDING KEY ARG - + 100000", key, bytes(&field(&group, "name"))))
        {
            let mut entry = items(entry);
            // The idle time.
            entry.remove(2);
            parts.extend(entry);
        }
    }
    format!("{parts:?}")
}

fn value(resp: &mut Resp, key: &[u8]) -> String {
    match read(resp, "TYPE KEY", key, b"").text().unwrap() {
        "string" => format!("{:?}", read(resp, "GET KEY", key, b"")),
        "list" => format!("{:?}", read(resp, "LRANGE KEY 0 -1", key, b"")),
        "set" => sorted(items(read(resp, "SMEMBERS KEY", key, b"")).into_iter()),
        "hash" => hash(resp, key),
        "stream" => stream(resp, key),
        "zset" => {
            let pairs = items(read(resp, "ZRANGE KEY 0 -1 WITHSCORES", key, b""));
            let score = |score: &Value| score.text().unwrap().parse::<f64>().unwrap();
            sorted(pairs.chunks(2).map(|pair| (&pair[0], score(&pair[1]))))
        }
        other => panic!("unknown type {other}"),
    }
}

pub(crate) fn content(mut resp: Resp) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for db in 0..16 {
        // A Redis Cluster has only one database.
        if matches!(try_call(&mut resp, &format!("SELECT {db}")), Value::Error(_)) {
            break;
        }
        for key in items(call(&mut resp, "KEYS *")) {
            let (key, resp) = (bytes(&key), &mut resp);
            let state =
                format!("{:?} {}", read(resp, "PEXPIRETIME KEY", key, b""), value(resp, key));
            all.insert(format!("{db} {}", key.escape_ascii()), state);
        }
    }
    let libraries = items(call(&mut resp, "FUNCTION LIST WITHCODE"));
    all.insert("functions".into(), sorted(libraries.iter().map(|it| field(it, "library_code"))));
    all
}

pub(super) fn assert_equal(expected: Resp, actual: Resp, what: &str) {
    assert_equals_shards(vec![expected], actual, what);
}

pub(super) fn assert_equals_shards(shards: Vec<Resp>, actual: Resp, what: &str) {
    let expected: BTreeMap<_, _> = shards.into_iter().flat_map(content).collect();
    let actual = content(actual);
    assert!(
        expected.keys().eq(actual.keys()),
        "{what}: {:?}\n{:?}",
        expected.keys(),
        actual.keys()
    );
    for (key, expected) in expected {
        assert!(expected == actual[&key], "{what}, {key}:\n{expected:.600}\n{:.600}", actual[&key]);
    }
}

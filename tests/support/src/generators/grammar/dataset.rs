//! The keys, indexes and scripts that the values in `values.txt` refer to.
//!
//! Each type has a small key and a large one. Elements are named `m0`, `m1` and so on.

use super::Words;

const SMALL_ELEMENTS: usize = 4;

const TYPES: [&str; 10] = [
    "string",
    "bitmap",
    "hyperloglog",
    "hash",
    "list",
    "set",
    "sorted-set",
    "geo",
    "stream",
    "json",
];

const SCHEMA: &str = "t TAG INDEXEMPTY n NUMERIC SORTABLE INDEXMISSING s TEXT w TEXT NOSTEM g GEO \
                      v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const JSON_SCHEMA: &str = "$.t AS t TAG $.n AS n NUMERIC INDEXMISSING $.s AS s TEXT $..b AS w TEXT \
                           $.g AS g GEO $.v AS v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";
const LIBRARY: &str = "#!lua name=lib\n\
    redis.register_function('write', function(keys) return redis.call('INCR', 'counter') end)\n\
    redis.register_function{function_name='read', flags={'no-writes'}, \
    callback=function(keys, args) return {keys, args} end}";

/// Returns the commands that create the data for a group of commands. Its large keys get this many
/// elements.
pub fn commands(group: &str, elements: usize) -> Vec<Words> {
    let mut lines = Vec::from_iter(
        ["SET counter 10", "SET decimal 1.5", "SET expiring v PX 50", "RPUSH numbers 3 1 2 1e3"]
            .map(str::to_owned),
    );
    for name in TYPES {
        lines.extend(key(name, &format!("{name}:small"), SMALL_ELEMENTS));
        let is_used = name == group || group == "generic";
        lines.extend(key(name, &format!("{name}:large"), if is_used { elements } else { 1 }));
    }
    match group {
        "search" => lines.extend(indexes(elements / 4)),
        "hash" | "json" | "generic" | "server" => lines.extend(indexes(SMALL_ELEMENTS)),
        "set" => lines.push(format!("SADD integers{}", each(elements, |at| format!(" {at}")))),
        _ => {}
    }
    let split = |line: &String| line.split(' ').map(Vec::from).collect();
    let mut commands = Vec::from_iter(lines.iter().map(split));
    if group == "scripting" {
        let loads = [["SCRIPT", "LOAD", "return 1"], ["FUNCTION", "LOAD", LIBRARY]];
        commands.extend(loads.map(|words| words.map(Vec::from).to_vec()));
    }
    commands
}

fn each(count: usize, text: impl Fn(usize) -> String) -> String {
    (0..count).map(text).collect()
}

fn key(type_name: &str, key: &str, count: usize) -> Vec<String> {
    let members = each(count, |at| format!(" m{at}"));
    let line = match type_name {
        "string" => format!("SET {key} {}", "abcdefgh".repeat(count)),
        "bitmap" => format!("SETBIT {key} {} 1", (count * count).min(8_000_000)),
        "hyperloglog" if count > SMALL_ELEMENTS => {
            return vec![format!("PFADD {key}{members}"), format!("PFDEBUG TODENSE {key}")];
        }
        "hyperloglog" => format!("PFADD {key}{members}"),
        "hash" => {
            let fields = each(count, |at| format!(" m{at} {at}"));
            return vec![format!("HSET {key}{fields}"), format!("HPEXPIRE {key} 50 FIELDS 1 m3")];
        }
        "list" => format!("RPUSH {key}{members} m1"),
        "set" => format!("SADD {key}{members}"),
        "sorted-set" => format!("ZADD {key}{}", each(count, |at| format!(" {} m{at}", at / 2))),
        "geo" => {
            let place = |at| format!(" 13.{} 38.{} m{at}", at % 97, at % 89);
            format!("GEOADD {key}{}", each(count, place))
        }
        "stream" => return stream(key, count),
        _ => {
            let items = each(count, |at| format!(",{at}"));
            let members = each(count, |at| format!(r#","m{at}":{{"a":{at}}}"#));
            format!(r#"JSON.SET {key} $ {{"a":[[]{items}],"b":"text","c":1,"d":true{members}}}"#)
        }
    };
    vec![line]
}

/// A stream whose group `g` has read half of it. One pending entry is deleted.
fn stream(key: &str, count: usize) -> Vec<String> {
    let entries = (1..=count).map(|at| format!("XADD {key} {at}-1 m0 {at}"));
    let groups = [
        format!("XGROUP CREATE {key} g 0"),
        format!("XGROUP CREATE {key} h $"),
        format!("XREADGROUP GROUP g c COUNT {} STREAMS {key} >", count / 2),
        format!("XDEL {key} 2-1"),
    ];
    entries.chain(groups).collect()
}

/// An index of hashes and one of JSON documents. Both also cover the small and large key of their
/// type, so that the commands of that type update them.
fn indexes(documents: usize) -> Vec<String> {
    let mut lines = vec![
        format!("FT.CREATE hashes PREFIX 2 doc: hash: SCHEMA {SCHEMA} m0 TEXT m1 NUMERIC"),
        format!("FT.CREATE documents ON JSON PREFIX 1 json: SCHEMA {JSON_SCHEMA}"),
        "FT.ALIASADD alias hashes".to_owned(),
        "HSET doc:extreme n -1e308 t , s the g -180,-85 v \0\0".to_owned(),
    ];
    for at in 0..documents {
        let (tag, text) =
            (["x", "y", "x,y"][at % 3], ["hello", "running,run", "hello.world"][at % 3]);
        let (place, last) = (format!("13.{at},38.{at}"), char::from(b'a' + at as u8 % 26));
        lines.push(format!("HSET doc:{at} t {tag} n {at} s {text} w m{at} g {place} v a{last}"));
        lines.push(format!(
            r#"JSON.SET json:{at} $ {{"t":["{tag}"],"n":{at},"s":"{text}","g":"{place}","v":[1,{}]}}"#,
            at % 100
        ));
    }
    lines
}

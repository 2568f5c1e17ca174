//! The commands of the sweep, by family, with the data that they run on.
//!
//! In a template, `{n}` is the family's size. `{i}` counts from zero while the data is loaded, and
//! is a random number below the size afterwards. `{u}` is never repeated. `{x}` and `{y}` are a
//! longitude and a latitude that depend on `{i}`, and `{v}` is a value of 64 bytes.

/// Commands that share their data.
#[derive(Debug)]
pub(super) struct Family {
    /// The unit of the size.
    pub(super) unit: &'static str,
    /// The usual size.
    pub(super) size: u64,
    /// Commands that run once for each unit of size, and then commands that run once.
    pub(super) fill: &'static str,
    pub(super) prepare: &'static str,
    /// The documented complexity in the size, and the commands. A pipeline repeats them; a command
    /// that consumes data is paired with one that restores it.
    pub(super) cases: &'static [(Complexity, &'static str)],
}

/// The documented growth of a command's cost with the size.
#[derive(Clone, Copy, Debug)]
pub(super) enum Complexity {
    Constant,
    Logarithmic,
    Linear,
}

use Complexity::{Constant, Linear, Logarithmic};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        unit: "keys",
        size: 10_000,
        fill: "SET k{i} {v}",
        prepare: "",
        cases: &[
            (Constant, "GET k{i}"),
            (Constant, "MGET k{i} k1 k2 k3"),
            (Constant, "EXISTS k{i}"),
            (Constant, "SCAN 0 COUNT 10"),
            (Constant, "SET k{i} {v}"),
            (Constant, "MSET k{i} {v} k1 {v}"),
            (Constant, "INCR n{i}"),
            (Constant, "INCRBYFLOAT f{i} 0.5"),
            (Constant, "APPEND a{i} word"),
            (Constant, "SETRANGE k{i} 8 word"),
            (Constant, "EXPIRE k{i} 9{i}00"),
            (Constant, "COPY k{i} t; DEL t"),
            (Constant, "RENAME k0 t; RENAME t k0"),
            (Constant, "PUBLISH channel {v}"),
            (Constant, "EVAL return(redis.call('incr',KEYS[1])) 1 n{i}"),
            (Constant, "MULTI; INCR n{i}; INCR n1; INCR n2; EXEC"),
            (Constant, "PING"),
            (Constant, "CLIENT SETNAME c{i}"),
            (Constant, "CONFIG GET maxmemory"),
            (Constant, "INFO"),
        ],
    },
    Family {
        unit: "bytes",
        size: 600_000,
        fill: "",
        prepare: "SETRANGE s {n} x",
        cases: &[
            (Constant, "GETBIT s {i}"),
            (Constant, "GETRANGE s 100 163"),
            (Linear, "BITCOUNT s"),
            (Linear, "BITPOS s 1"),
            (Linear, "GET s"),
            (Linear, "BITOP XOR d s s"),
            (Constant, "SETBIT s {i} 1; SETBIT s {i} 0"),
            (Constant, "BITFIELD s INCRBY u8 #{i} 1"),
            (Constant, "SETRANGE s {i} word"),
            (Constant, "APPEND s x"),
        ],
    },
    Family {
        unit: "fields",
        size: 50_000,
        fill: "HSET h f{i} {i}",
        prepare: "",
        cases: &[
            (Constant, "HGET h f{i}"),
            (Constant, "HSCAN h 0 COUNT 10"),
            (Constant, "HRANDFIELD h"),
            (Constant, "MEMORY USAGE h"),
            (Constant, "HSET h f{i} {u}"),
            (Constant, "HINCRBY h f{i} 1"),
            (Constant, "HDEL h f{i}; HSET h f{i} 1"),
        ],
    },
    Family {
        unit: "elements",
        size: 50_000,
        fill: "RPUSH l e{i}",
        prepare: "",
        cases: &[
            (Linear, "LINDEX l {i}"),
            (Constant, "LRANGE l 0 9"),
            (Linear, "LSET l {i} e{u}"),
            (Constant, "RPUSH l e{u}; LPOP l"),
            (Constant, "RPUSH l e{u}; BLPOP l 1"),
            (Constant, "LPUSH l e{u}; LTRIM l 0 {n}"),
            (Constant, "LPUSH l e; LREM l 1 e"),
            (Constant, "LMOVE l l LEFT RIGHT"),
        ],
    },
    Family {
        unit: "members",
        size: 50_000,
        fill: "SADD s m{i}",
        prepare: "SADD few m1 m2 m3",
        cases: &[
            (Constant, "SISMEMBER s m{i}"),
            (Constant, "SRANDMEMBER s"),
            (Constant, "SINTER s few"),
            (Constant, "SREM s m{i}; SADD s m{i}"),
            (Constant, "SADD s m{u}; SPOP s"),
        ],
    },
    Family {
        unit: "members",
        size: 50_000,
        fill: "ZADD z {i} m{i}",
        prepare: "",
        cases: &[
            (Constant, "ZSCORE z m{i}"),
            (Logarithmic, "ZRANK z m{i}"),
            (Logarithmic, "ZRANGE z 0 9 WITHSCORES"),
            (Logarithmic, "ZRANGEBYSCORE z {i} +inf LIMIT 0 10"),
            (Logarithmic, "ZCOUNT z {i} +inf"),
            (Logarithmic, "ZINCRBY z 1000 m{i}"),
            (Logarithmic, "ZREM z m{i}; ZADD z {i} m{i}"),
            (Logarithmic, "ZADD z -1 m; ZREMRANGEBYSCORE z -1 -1"),
            (Logarithmic, "ZADD z {i} m{u}; ZPOPMIN z"),
        ],
    },
    Family {
        unit: "elements",
        size: 20,
        fill: "HSET h f{i} {i}; RPUSH l {i}; SADD s m{i}; SADD t m{i}0; ZADD z {i} m{i}",
        prepare: "",
        cases: &[
            (Linear, "HGETALL h"),
            (Linear, "LRANGE l 0 -1"),
            (Linear, "SMEMBERS s"),
            (Linear, "SORT l DESC LIMIT 0 5"),
            (Linear, "DUMP h"),
            (Linear, "SUNIONSTORE d s t"),
            (Linear, "ZUNIONSTORE d 2 z s"),
        ],
    },
    Family {
        unit: "keys",
        size: 20,
        fill: "SET k{i} {v}; APPEND a {i}; APPEND b {u}",
        prepare: "",
        cases: &[(Linear, "KEYS k1*"), (Linear, "LCS a b")],
    },
    Family {
        unit: "elements",
        size: 500,
        fill: "HSET h f{i} {i}; RPUSH l {v}; SADD s m{i}; SADD t m{i}0; ZADD z {x} m{i}; \
               ZADD y {i} m{i}0; XADD x * f {i}",
        prepare: "",
        cases: &[
            (Linear, "HGETALL h"),
            (Linear, "LRANGE l 0 -1"),
            (Linear, "ZRANGE z 0 -1 WITHSCORES"),
            (Linear, "XRANGE x - +"),
            (Constant, "XINFO STREAM x"),
            (Linear, "SINTERCARD 2 s t"),
            (Linear, "ZINTERCARD 2 y z"),
            (Linear, "DUMP l"),
            (Linear, "EVAL cjson.decode(cjson.encode(redis.call('hgetall','h'))) 1 h"),
            (Linear, "EVAL cmsgpack.unpack(cmsgpack.pack(redis.call('hgetall','h'))) 1 h"),
        ],
    },
    Family {
        unit: "entries",
        size: 10_000,
        fill: "XADD x 1-1{i} f {v}",
        prepare: "XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 100 STREAMS x >",
        cases: &[
            (Logarithmic, "XRANGE x 1-1{i} + COUNT 10"),
            (Logarithmic, "XREAD COUNT 10 STREAMS x 1-1{i}"),
            (Constant, "XPENDING x g - + 10"),
            (Logarithmic, "XCLAIM x g c 0 1-11"),
            (Logarithmic, "XAUTOCLAIM x g c 0 0 COUNT 1"),
            (Constant, "XADD x * f {v}; XREADGROUP GROUP g c COUNT 1 NOACK STREAMS x >"),
            (Constant, "XADD x MAXLEN ~ {n} * f {v}"),
        ],
    },
    Family {
        unit: "elements",
        size: 10_000,
        fill: "PFADD p e{i}; PFADD q f{i}",
        prepare: "",
        cases: &[
            (Constant, "PFCOUNT p"),
            (Constant, "PFCOUNT p q"),
            (Constant, "PFMERGE d p q"),
            (Constant, "PFADD p e{u}"),
        ],
    },
    Family {
        unit: "places",
        size: 10_000,
        fill: "GEOADD g {x} {y} m{i}",
        prepare: "",
        cases: &[
            (Constant, "GEODIST g m{i} m1"),
            (Logarithmic, "GEOSEARCH g FROMLONLAT {x} {y} BYRADIUS 5 km"),
            (Logarithmic, "GEORADIUS g {x} {y} 5 km"),
            (Logarithmic, "ZREM g m{i}; GEOADD g {x} {y} m{i}"),
        ],
    },
];

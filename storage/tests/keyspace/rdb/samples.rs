//! Small DUMP payloads of real servers, in hexadecimal, for tests that run without those servers.

use crate::keyspace_support::rdb::{entry, file, string};

pub(super) const DEADLINE: u64 = 4_000_000_000_000;

/// Redis 7.2: `a 5 b`.
pub(super) const SET_LISTPACK: &str = "\
    140f0f00000003008161020501816202ff0b004ef26a622cc73bba";
/// Redis 7.2: entries 1-1 and 2-1, which `alice` of group `g` has read. `bob` has read nothing.
pub(super) const STREAM_7_2: &str = "\
    15011000000000000000010000000000000001353500000016000201010101018161020001020100010001010104\
    0102010101000102010401010102010001010181620203010601ff0203010101030103010167020181ffffffffff\
    ffffff0200000000000000010000000000000001b92bfeb0a20100000100000000000000020000000000000001b9\
    2bfeb0a2010000010205616c696365b92bfeb0a2010000b92bfeb0a2010000020000000000000001000000000000\
    00010000000000000002000000000000000103626f62d72bfeb0a2010000ffffffffffffffff000b00048e8a90dc\
    85517b";
/// Redis 7.2: `a`, `5` and forty times `x`, compressed.
pub(super) const LIST: &str = "\
    120102c314360c3600000003008161020501a878e01e000129ff0b0079beb59408b54046";
/// Redis 7.2: `-70000 1 3`.
pub(super) const INTSET: &str = "\
    0b14040000000300000090eefeff01000000030000000b0060d1513a5bcfa401";
/// Redis 7.2: `1 a 2.5 b inf c`.
pub(super) const ZSET: &str = "\
    111c1c0000000600816102010181620283322e350481630283696e6604ff0b0002c263af157d2a10";
/// Redis 7.4: `a 1 b 2 c 3`. `a` expires at [`DEADLINE`], and `b` 500 ms later.
pub(super) const HASH_LISTPACK: &str = "\
    1900409452a30300002c2c00000009008161020101f400409452a3030000098162020201f4f4419452a303000009\
    81630203010001ff0c00281ff58055f37c0e";
/// Redis 7.4: the same hash as a hash table.
pub(super) const HASH_TABLE: &str = "\
    1800409452a303000003000163c00341f50162c002010161c0010c00cb24ae38807158b5";
/// Valkey 9.1: the same hash.
pub(super) const HASH_VALKEY: &str = "\
    16030161c00100409452a30300000162c002f4419452a30300000163c003ffffffffffffffff5000b882bb83b6b4\
    587e";
/// Redis 8.8: as [`STREAM_7_2`], after XNACK of 1-1.
pub(super) const STREAM_RELEASED: &str = "\
    1b011000000000000000010000000000000001353500000016000201010101018161020001020100010001010104\
    0102010101000102010401010102010001010181620203010601ff0203010101030103010167020181ffffffffff\
    ffffff020000000000000001000000000000000100000000000000000100000000000000020000000000000001ad\
    34feb0a2010000010205616c696365ad34feb0a2010000ad34feb0a2010000010000000000000002000000000000\
    000103626f62cb34feb0a2010000ffffffffffffffff000100000000000000010000000000000001406440640000\
    000e008631e21b0aa498cc";
/// Redis 8.8: one entry of an idempotent producer.
pub(super) const STREAM_IDMP: &str = "\
    1b0110000001a2b0fe354500000000000000001c1c0000000a000101000101018161020001020100010001010104\
    01ff0181000001a2b0fe35450081000001a2b0fe354500000001004064406401017001016981000001a2b0fe3545\
    0001000e0014d2b9d4ccbb3208";
/// Redis 8.8: an array with each kind of element.
pub(super) const ARRAY: &str = "\
    1c04010300030568656c6c6f0101010000000000000002020000000000000c400300146c6f6e672d6c6f6e672d6c\
    6f6e672d6c6f6e672d0e00d3d1e6494ac666db";
/// Redis 8.8: a module value.
pub(super) const VECTOR_SET: &str = "\
    0781bde72da2bb1eb40002020201025001020005016505027f7f0209020102800100000102000220020002000210\
    020002813f3504f33fb504f3000e00a3a1616308d97d53";

pub(super) fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Metadata of one module class, with every kind of item.
pub(super) const KEY_METADATA: &[u8] =
    b"\xf3\x01CLAS\x01\x07\x02\x07\x03four\x04eight---\x05\x01s\x00";

/// Returns a file of Redis 8.8 with every opcode, and with each sample of Redis.
pub(super) fn redis_file() -> Vec<u8> {
    let sample = |key: &str, hex| entry(key.as_bytes(), &bytes(hex));
    let module_id = &bytes(VECTOR_SET)[1..10];
    let content: [&[u8]; _] = [
        b"\xfa\x09redis-ver\x058.8.0\xfa\x05ctime\xc0\x07",
        &[b"\xf7", module_id, b"\x02\x01\x05\x01x\x00"].concat(),
        &[&b"\xf5"[..], &string(b"#!lua name=a\ncode")].concat(),
        b"\xf6\x01b\x03LUA\x01\x04text\x04code",
        b"\xfe\x00\xfb\x09\x01\xf4\x05\x02\x01",
        &[b"\xfc", &DEADLINE.to_le_bytes()[..], b"\xf8\x05", &sample("list", LIST)].concat(),
        &[b"\xf9\x09", KEY_METADATA, &sample("set", SET_LISTPACK)].concat(),
        &[b"\x6b\x41\x00", &sample("ints", INTSET)[..]].concat(),
        &[b"\x79\x7c\x87", &sample("zset", ZSET)[..]].concat(),
        &sample("array", ARRAY),
        &sample("small", HASH_LISTPACK),
        &sample("large", HASH_TABLE),
        &[b"\xfc", &DEADLINE.to_le_bytes()[..], &sample("vectors", VECTOR_SET)].concat(),
        &sample("stream", STREAM_7_2),
        &sample("released", STREAM_RELEASED),
        &sample("idmp", STREAM_IDMP),
        b"\x02\x05empty\x00",
        b"\xfe\x10",
        &sample("far", STREAM_RELEASED),
        b"\xfe\x0f\xfd\x00\x00\x00\x70\x00\xc0\x07\xc1\x39\x30",
    ];
    file("REDIS0014", &content.concat())
}

//! RDB export: real servers check and load the file, and then hold the same data.

use raftkv_storage::keyspace::rdb_file::{ExportOptions, Format, Joiner};
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_test_support::process::redis::Redis;
use raftkv_test_support::test_each;

use crate::common::{bytes_of, items, slices};
use crate::generators;
use crate::keyspace_support::comparison::{clock_ms, flat, is_same};
use crate::keyspace_support::{Db, Random, show, split};

fn chunks(db: &Db, format: Format) -> Vec<Vec<u8>> {
    let (mut chunks, mut options) = (Vec::new(), ExportOptions::default());
    options.format = format;
    let sink = |chunk| {
        chunks.push(chunk);
        Ok(())
    };
    db.keyspace.view().export(options, |_| true, sink).unwrap();
    chunks
}

fn export(db: &Db, format: Format) -> Vec<u8> {
    chunks(db, format).concat()
}

/// Returns a keyspace whose log time is the real time.
fn current() -> Db {
    let mut db = Db::upgraded();
    db.now = clock_ms();
    db
}

/// Rewrites what depends on the server's version: the text of scores, and the fields of XINFO.
fn normalized(command: &str, reply: Reply) -> Reply {
    let score = |text: &Reply| show(text).trim_matches('"').parse::<f64>().unwrap() + 0.0;
    match (command, flat(reply)) {
        ("ZRANGE", Reply::Array(all)) => {
            let member = |pair: &[Reply]| [pair[0].clone(), Reply::Double(score(&pair[1]))];
            Reply::Array(all.chunks(2).flat_map(member).collect())
        }
        ("XINFO", Reply::Array(all)) => {
            let is_stored = |pair: &&[Reply]| !matches!(&pair[0], Reply::Bulk(name) if *name == "lag" || *name == "active-time");
            let stored = all.chunks(2).filter(is_stored).flatten();
            Reply::Array(stored.map(|item| normalized(command, item.clone())).collect())
        }
        (_, other) => other,
    }
}

fn assert_equal(db: &mut Db, redis: &mut Redis) {
    for index in (0..16u8).filter_map(DbIndex::new) {
        redis.call(&split(&format!("SELECT {}", index.get())));
        let mut compare = |line: &str, key: &[u8]| {
            let word = |word: Vec<u8>| if word == b"KEY" { key.to_vec() } else { word };
            let args: Vec<Vec<u8>> = split(line).into_iter().map(word).collect();
            let command = line.split(' ').next().unwrap();
            let ours = normalized(command, db.call_in(index, &slices(&args)));
            let theirs = normalized(command, redis.reply_to(&args));
            match command {
                "PEXPIRETIME" => assert_eq!(ours, theirs),
                _ => assert!(is_same(&args, &ours, &theirs), "{line}"),
            }
            ours
        };
        for key in items(compare("KEYS *", b"")).into_iter().map(bytes_of) {
            compare("PEXPIRETIME KEY", &key);
            let read = match show(&compare("TYPE KEY", &key)).as_str() {
                "string" => "GET KEY",
                "hash" => "HGETALL KEY",
                "list" => "LRANGE KEY 0 -1",
                "set" => "SMEMBERS KEY",
                "zset" => "ZRANGE KEY 0 -1 WITHSCORES",
                _ => "XINFO STREAM KEY FULL COUNT 0",
            };
            compare(read, &key);
        }
    }
}

/// Adds values of every type that span several chunks.
fn add_large_values(db: &mut Db) {
    db.run("SETRANGE large:string 3000000 end");
    db.run("XGROUP CREATE large:stream g 0 MKSTREAM");
    for number in 0..2000 {
        let text = format!("{number:0200}");
        db.run(&format!("RPUSH large:list {text} {number}"));
        db.run(&format!("SADD large:set {text} {number}"));
        db.run(&format!("ZADD large:zset {number}.1 {text}"));
        db.run(&format!("HSET large:hash {number} {text}"));
        db.run(&format!("XADD large:stream * f{} {text}", number % 3));
    }
    db.run("XREADGROUP GROUP g c COUNT 1500 STREAMS large:stream >");
}

#[test_each("redis-7.0", "redis-7.2", "redis-7.4", "redis-8.8", "valkey-9.1")]
fn every_server_loads_an_export_of_random_data(server: &str) {
    let (mut db, mut random) = (current(), Random(crate::keyspace_support::seed()));
    add_large_values(&mut db);
    for (number, mut generator) in (1..16).cycle().zip(generators::core()) {
        for _ in 0..1500 {
            let args = generator.draw(&mut random);
            if !args[0].starts_with(b"FLUSH") {
                db.call_in(DbIndex::new(number).unwrap(), &slices(&args));
            }
        }
    }
    // Short TTLs would end during the test, and field TTLs need a newer format.
    for index in (1..16u8).filter_map(DbIndex::new) {
        for key in items(db.call_in(index, &[b"KEYS", b"*"])).into_iter().map(bytes_of) {
            db.call_in(index, &[b"EXPIRE", &key, b"9000", b"GT"]);
            let Reply::Array(fields) = flat(db.call_in(index, &[b"HKEYS", &key])) else { continue };
            for field in fields.into_iter().map(bytes_of) {
                db.call_in(index, &[b"HPERSIST", &key, b"FIELDS", b"1", &field]);
            }
        }
    }
    let file = export(&db, Format::Redis);
    assert!(file.starts_with(b"REDIS0010") && file == export(&db, Format::Valkey));
    assert_equal(&mut db, &mut Redis::start(server).load(&file));
}

#[test]
fn large_values_are_written_in_bounded_chunks() {
    let mut db = current();
    add_large_values(&mut db);
    let sizes: Vec<usize> = chunks(&db, Format::Redis).iter().map(Vec::len).collect();
    assert!(sizes.iter().sum::<usize>() > 5_000_000);
    assert!(sizes.iter().all(|size| (1..=257 << 10).contains(size)), "{sizes:?}");
}

#[test_each("redis-7.4", "redis-8.8", "valkey-9.1")]
fn field_ttls_use_each_servers_own_format(server: &str) {
    let mut db = current();
    db.run("HSET h a 1 b 2 c 3");
    db.run("HSET plain a 1");
    db.run("HEXPIRE h 9000 FIELDS 1 a");
    db.run("HEXPIRE h 5000 FIELDS 1 b");
    let query = "HPEXPIRETIME h FIELDS 3 a b c";
    let (format, header) = match server {
        "valkey-9.1" => (Format::Valkey, b"VALKEY080"),
        _ => (Format::Redis, b"REDIS0012"),
    };
    let file = export(&db, format);
    assert!(file.starts_with(header));
    let mut redis = Redis::start(server).load(&file);
    assert_eq!(redis.call(&split(query)), db.run(query));
    assert_equal(&mut db, &mut redis);
}

#[test]
fn expired_keys_and_fields_are_left_out_before_their_removal() {
    let mut db = Db::upgraded();
    for number in 0..20_000 {
        db.run(&format!("SET expired:{number} v PX 10"));
    }
    db.run("HSET h expired:field 1 kept 2");
    db.run("HPEXPIRE h 20 FIELDS 1 expired:field");
    db.now += 30;
    db.run("SET other v");
    assert!(db.keyspace.view().len() > 2, "one entry has removed all expired keys");
    let file = export(&db, Format::Redis);
    let has = |text: &[u8]| file.windows(text.len()).any(|part| part == text);
    assert!(file.starts_with(b"REDIS0010") && has(b"kept") && !has(b"expired"));
}

#[test]
fn joiner_accepts_any_chunks_and_detects_damage() {
    let mut db = current();
    db.run("SET key value");
    let file = export(&db, Format::Redis);
    let join = |header: [u8; 9], input: &[u8], size| {
        let (mut joiner, mut output) = (Joiner::new(header), header.to_vec());
        for chunk in input.chunks(size) {
            output.extend(joiner.push(chunk).ok()?);
        }
        joiner.end_export().ok().map(|()| [output, joiner.finish()].concat())
    };
    for at in 0..file.len() {
        assert_eq!(join(*b"REDIS0010", &file, at + 1).as_ref(), Some(&file));
        assert_eq!(join(*b"REDIS0010", &file[..at], 7), None);
        let mut damaged = file.clone();
        damaged[at] ^= 0x80;
        assert_eq!(join(*b"REDIS0010", &damaged, 7), None);
    }
    assert_eq!(join(*b"REDIS0009", &file, 7), None);
}

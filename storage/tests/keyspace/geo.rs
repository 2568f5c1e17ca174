//! Geospatial commands: exact replies, and comparison with redis-server.

use raftkv_storage::keyspace::Reply;
use raftkv_test_support::keyspace::comparison::decimal_text;
use raftkv_test_support::random::sample;
use raftkv_test_support::test_each;
use std::collections::BTreeMap;

use crate::common::script;
use crate::generators::geo::{KEYS, SHAPES, fill};
use crate::keyspace_support::redis::Pair;
use crate::keyspace_support::{Db, Random, seed, split};

#[test]
fn positions_are_members_with_scores() {
    script(
        r#"
        GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania -> 2
        GEOADD g NX 0 0 Palermo 0 0 null -> 1
        GEOADD g XX CH 0.1 0 null 0 0 nosuch -> 1
        ZSCORE g Palermo -> 3479099956230698
        ZREM g null -> 1
        GEODIST g Palermo Catania -> "166274.1516"
        GEODIST g Palermo Catania km -> "166.2742"
        GEODIST g Palermo Catania MI -> "103.3182"
        GEODIST g Palermo nosuch -> null
        GEODIST g Palermo Catania x -> ERR unsupported unit provided. please use M, KM, FT, MI
        GEOHASH g Palermo nosuch Catania -> ["sqc8b49rny0" null "sqdtr74hyu0"]
        GEOPOS nosuch Palermo -> [null array]
        SET s v -> OK
        GEOPOS s a -> WRONGTYPE Operation against a key holding the wrong kind of value
        GEOADD s 1 1 -> ERR wrong number of arguments for 'geoadd' command
        GEOADD s 181 1 a -> ERR invalid longitude,latitude pair 181.000000,1.000000
        "#,
    );
}

#[test]
fn coordinates_are_shown_to_the_seventeenth_digit() {
    let mut db = Db::new();
    db.run("GEOADD g 13.361389 38.115556 Palermo");
    let Reply::Array(places) = db.call(&[b"GEOPOS", b"g", b"Palermo"]) else { panic!("an array") };
    let [Reply::Array(place)] = &places[..] else { panic!("one place") };
    let [Reply::Decimal(longitude), Reply::Decimal(latitude)] = place[..] else { panic!("two") };
    assert_eq!(decimal_text(longitude), "13.36138933897018433");
    assert_eq!(decimal_text(latitude), "38.11555639549629859");
    assert_eq!(decimal_text(-0.0), "0");
    assert_eq!(decimal_text(-1.5), "-1.5");
}

#[test]
fn search_finds_nearby_members() {
    script(
        r#"
        GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania -> 2
        GEOADD g 12.758489 38.788135 edge1 17.241510 38.788135 edge2 -> 2
        GEORADIUS g 15 37 200 km WITHDIST -> [["Palermo" "190.4424"] ["Catania" "56.4413"]]
        GEORADIUS_RO g 15 37 200 km COUNT 1 -> ["Catania"]
        GEORADIUS_RO g 15 37 200 km STORE x -> ERR syntax error
        GEORADIUSBYMEMBER g Catania 200 km ASC -> ["Catania" "Palermo"]
        GEORADIUSBYMEMBER g nosuch 200 km -> ERR could not decode requested zset member
        GEOSEARCH g FROMLONLAT 15 37 BYBOX 400 400 km ASC -> ["Catania" "Palermo" "edge2" "edge1"]
        GEOSEARCH g FROMMEMBER Palermo BYRADIUS 1 m WITHHASH -> [["Palermo" 3479099956230698]]
        GEOSEARCH g FROMLONLAT 15 37 -> ERR wrong number of arguments for 'geosearch' command
        GEOSEARCH g BYRADIUS 1 m ASC DESC ASC -> ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for geosearch
        GEOSEARCHSTORE d g FROMLONLAT 15 37 BYRADIUS 200 km STOREDIST -> 2
        ZRANGE d 0 -1 -> ["Catania" "Palermo"]
        GEORADIUS g 15 37 200 km STORE d -> 2
        GEODIST d Palermo Catania -> "166274.1516"
        GEORADIUS nosuch 15 37 200 km STORE d -> 0
        EXISTS d -> 0
        "#,
    );
}

#[test_each("redis-7.0", "redis-8.8")]
fn random_commands_match_redis(server: &str) {
    let mut pair = Pair::start(server);
    let rounds = std::env::var("ROUNDS").ok().and_then(|rounds| rounds.parse().ok());
    let mut random = Random(seed());
    for round in 0..rounds.unwrap_or(sample(10_000)) {
        pair.check(&fill(random.pick(SHAPES), &mut random));
        check_distances(&mut pair);
        if round % 500 == 0 {
            pair.check_content(&KEYS);
        }
    }
}

/// Compares and deletes the stored distances. Their last digits may differ, because the sine
/// implementations do.
fn check_distances(pair: &mut Pair) {
    let command = split("ZRANGE dist 0 -1 WITHSCORES");
    let ours = pair.db.run("ZRANGE dist 0 -1 WITHSCORES");
    let (ours, theirs) = (ours.replace("] [", " "), pair.redis.call(&command));
    let words = |reply: &str| -> Vec<_> {
        reply.replace(['[', ']', '"'], "").split(' ').map(str::to_owned).collect()
    };
    let distances = |reply: &str| -> BTreeMap<_, f64> {
        let words = words(reply);
        let pairs = words.as_chunks::<2>().0.iter();
        pairs.map(|pair| (pair[0].clone(), pair[1].parse().expect("a distance"))).collect()
    };
    let (ours, theirs) = (distances(&ours), distances(&theirs));
    let is_same = |(ours, theirs): ((&String, &f64), (&String, &f64))| {
        ours.0 == theirs.0 && (ours.1 - theirs.1).abs() <= 1e-9 * theirs.1.max(1.0)
    };
    let is_equal = ours.len() == theirs.len() && ours.iter().zip(&theirs).all(is_same);
    assert!(is_equal, "{ours:?}\n{theirs:?}");
    pair.check_line("DEL dist");
}

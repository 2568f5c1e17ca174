//! Random geospatial commands.

use crate::random::Random;

/// The templates avoid two differences from Redis. No two members share a position, because Redis
/// leaves their order undefined. Some command names are in lower case, because one Redis error
/// repeats the name as it was typed, while ours is always in lower case.
pub const KEYS: [&str; 4] = ["a", "b", "c", "d"];
pub const SHAPES: &[&str] = &[
    "GEOADD k p m",
    "GEOADD k p m p m p m p m p m p m p m",
    "GEOADD k o p m p m",
    "GEOADD k o o p m",
    "GEOADD k many",
    "GEOADD k p",
    "GEOADD k 180 85.05112878 m1001",
    "GEOADD k -180 -85.05112878 m1002",
    "GEOADD k 0 0 m1003",
    "GEODIST k m m",
    "GEODIST k m m u",
    "GEODIST k m m u u",
    "GEOHASH k m m m",
    "GEOHASH k",
    "GEOPOS k m m m",
    "GEORADIUS k p r",
    "GEORADIUS k p r opt",
    "GEORADIUS k p r opt opt opt",
    "GEORADIUS k p r opt opt STORE k",
    "GEORADIUS k p r STORE k STOREDIST dist opt",
    "GEORADIUS k 180 85.05112878 r ASC",
    "GEORADIUS k 0 0 r",
    "GEORADIUS_RO k p r",
    "GEORADIUS_RO k p r opt opt",
    "GEORADIUSBYMEMBER k m r",
    "GEORADIUSBYMEMBER k m r opt opt",
    "GEORADIUSBYMEMBER k m r opt STOREDIST dist",
    "GEORADIUSBYMEMBER_RO k m r opt",
    "geosearch k FROMMEMBER m BYRADIUS r",
    "geosearch k FROMMEMBER m BYBOX n r opt",
    "geosearch k FROMLONLAT p BYRADIUS r opt opt",
    "geosearch k FROMLONLAT p BYBOX n r opt opt opt",
    "geosearch k BYBOX n r FROMLONLAT p ASC",
    "geosearch k from by opt",
    "geosearch k from from by",
    "geosearch k from by by",
    "geosearch k opt opt opt opt opt opt",
    "geosearchstore k k from by",
    "geosearchstore k k from by opt",
    "geosearchstore dist k from by STOREDIST opt",
    "geosearchstore k k by from opt opt",
    "ZADD k north m1001",
    "ZADD k south m1002",
    "ZADD k 1.5 m1004",
    "ZADD k 4503599627370495 m1005",
    "ZRANGE k 0 -1",
    "ZREM k m m m",
    "SET k v",
    "DEL k",
    "TYPE k",
    "OBJECT ENCODING k",
];

/// Returns a point: often within one small area, otherwise near the edges of the map or anywhere. A
/// few are invalid.
fn any_point(random: &mut Random) -> [String; 2] {
    let mut degrees = |from: f64, to: f64| {
        let part = random.below(1_000_000_000) as f64 / 1e9;
        format!("{:.7}", from + part * (to - from))
    };
    let pair = match degrees(0.0, 9.99).as_bytes()[0] {
        b'0'..=b'3' => [degrees(13.0, 13.5), degrees(38.0, 38.4)],
        b'4' => [degrees(-180.0, 180.0), degrees(80.0, 85.05)],
        b'5' => [degrees(-180.0, 180.0), degrees(-85.05, -66.0)],
        b'6' => [degrees(179.9, 180.0), degrees(-1.0, 1.0)],
        b'7' => [degrees(-180.0, -179.9), degrees(-1.0, 1.0)],
        _ => [degrees(-180.0, 180.0), degrees(-85.05, 85.05)],
    };
    match random.below(60) {
        3 => ["x".to_owned(), pair[1].clone()],
        4 => [pair[0].clone(), "85.06".to_owned()],
        5 => ["inf".to_owned(), pair[1].clone()],
        _ => pair,
    }
}

fn any_length(random: &mut Random) -> String {
    let part = random.below(1_000_000) as f64 / 1e5;
    match random.below(40) {
        0 => random.pick(&["x", "-1", "", "nan", "inf", "1e300", "0"]).to_owned(),
        1..10 => format!("{:.3}", part * 10_000.0),
        10..20 => format!("{:.3}", part * 500.0),
        20..30 => format!("{part:.3}"),
        _ => format!("{:.3}", part * 10.0),
    }
}

pub fn fill(shape: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let mut args: Vec<String> = Vec::new();
    for word in shape.split(' ') {
        any_word(word, random, &mut args);
    }
    args.into_iter().map(String::into_bytes).collect()
}

fn any_word(word: &str, random: &mut Random, args: &mut Vec<String>) {
    let member = |random: &mut Random| format!("m{}", random.below(40));
    let unit = |random: &mut Random| {
        let units = ["m", "km", "ft", "mi", "KM", "M", "km", "km", "km", "m", "mi", "x"];
        random.pick(&units).to_owned()
    };
    match word {
        "k" => args.push(random.pick(&KEYS).into()),
        "m" => args.push(member(random)),
        "p" => args.extend(any_point(random)),
        "n" => args.push(any_length(random)),
        "u" => args.push(unit(random)),
        "r" => args.extend([any_length(random), unit(random)]),
        "o" => args.push(random.pick(&["NX", "XX", "CH", "ch"]).into()),
        // Scores that are not valid geohashes, but are decoded as a corner of the map.
        "north" => args.push(random.pick(&["-1", "1e19"]).into()),
        "south" => args.push(random.pick(&["0", "inf", "1e300", "-inf"]).into()),
        "many" => {
            for _ in 0..=random.below(140) {
                args.extend(any_point(random));
                args.push(format!("m{}", random.below(400)));
            }
        }
        "from" if random.below(2) == 0 => args.extend(["FROMMEMBER".to_owned(), member(random)]),
        "from" => {
            args.push("FROMLONLAT".to_owned());
            args.extend(any_point(random));
        }
        "by" if random.below(2) == 0 => {
            args.extend(["BYRADIUS".to_owned(), any_length(random), unit(random)]);
        }
        "by" => args.extend(["byBox".into(), any_length(random), any_length(random), unit(random)]),
        "opt" => match random.below(12) {
            0 | 1 => args.push("WITHDIST".into()),
            2 => args.push("WITHHASH".into()),
            3 => args.push("WITHCOORD".into()),
            4 | 5 => args.push("ASC".into()),
            6 => args.push("desc".into()),
            7 | 8 => args
                .extend(["COUNT".into(), random.pick(&["1", "3", "10", "200", "0", "x"]).into()]),
            9 => args.extend(["COUNT".into(), random.pick(&["1", "2", "5"]).into(), "ANY".into()]),
            10 => args.push("ANY".into()),
            _ => args.push("nonsense".into()),
        },
        other => args.push(other.to_owned()),
    }
}

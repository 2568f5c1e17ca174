//! Random SORT commands, and writes to the keys that they read.

use crate::keyspace::split;
use crate::random::Random;

pub const SHAPES: &[&str] = &[
    "SORT k o",
    "SORT k o o",
    "SORT k o o o",
    "SORT k o o o o",
    "SORT_RO k o o o",
    "SORT k o o STORE k",
    "SORT k o o o STORE d",
    "SORT s STORE d BY nosort o o",
    "SORT k GET h_*->f o o",
    "SORT k BY h_*->none LIMIT 1 3",
    "RPUSH k e e e",
    "RPUSH k n n n n",
    "SADD k e e e",
    "SADD k n n n n",
    "ZADD k 1 e 2 L 3 e",
    "ZADD k 1 n 2 L 3 n",
    "DEL k",
    "SET k n",
];
pub const KEYS: [&str; 6] = ["k1", "k2", "k3", "s", "d", "z"];
const NUMBERS: [&str; 14] =
    ["0", "1", "-1", "2", "10", "01", "1.0", "3e2", "inf", "-0", "0x10", "7", "8", "9"];
/// A member that is too long for a sorted set's compact encoding. Redis' SORT converts a compact
/// sorted set, while ours only reads it, so the templates avoid compact ones.
const LONG: &str = "00000000000000000000000000000000000000000000000000000000000000000";
const WORDS: [&str; 10] = ["a", "b", "c", "ab", "B", "", "e f", "1x", "nan", "z"];
const OPTIONS: [&str; 24] = [
    "ASC",
    "desc",
    "DESC",
    "ALPHA",
    "ALPHA",
    "alpha",
    "LIMIT 0 3",
    "LIMIT 2 -1",
    "LIMIT -1 2",
    "LIMIT 1 1",
    "LIMIT 0 0",
    "LIMIT 5",
    "LIMIT x 1",
    "LIMIT 100 1",
    "BY w_*",
    "BY w_*",
    "BY h_*->f",
    "GET #",
    "GET w_*",
    "GET h_*->",
    "GET plain",
    "STORE",
    "BY",
    "nonsense",
];

/// Returns the commands that create the weight keys for `SORT BY`. Redis leaves the order of equal
/// string weights undefined, so the weights are distinct, and only one element has none. Values
/// that SORT may store have weights too.
pub fn weights() -> Vec<Vec<Vec<u8>>> {
    let all: Vec<&str> = NUMBERS.iter().chain(&WORDS).chain([&LONG]).copied().collect();
    let mut commands = Vec::new();
    for (at, element) in all.iter().enumerate().skip(1) {
        let number = (at * 7 % 50).to_string();
        for words in [
            &["SET", &format!("w_{element}"), all[at * 3 % all.len()]][..],
            &["HSET", &format!("h_{element}"), "f", &number],
        ] {
            commands.push(words.iter().map(|word| word.as_bytes().to_vec()).collect());
        }
    }
    commands
}

pub fn fill(shape: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let mut args = Vec::new();
    for word in shape.split(' ') {
        match word {
            "k" => args.push(random.pick(&KEYS).into()),
            "L" => args.push(LONG.into()),
            "n" => args.push(random.pick(&NUMBERS).into()),
            "e" => {
                let words = if random.below(2) == 0 { &WORDS[..] } else { &NUMBERS[..10] };
                args.push(random.pick(words).into());
            }
            "o" => args.extend(split(random.pick(&OPTIONS))),
            word => args.push(word.into()),
        }
    }
    args
}

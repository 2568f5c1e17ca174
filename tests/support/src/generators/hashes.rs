//! Random hash commands.

use crate::random::Random;

pub const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const VALUES: [&str; 12] = [
    "",
    "0",
    "1",
    "-1",
    "9223372036854775807",
    "12.5",
    "x",
    "1e3",
    " 1",
    "inf",
    "hello",
    "a-value-that-is-longer-than-sixty-four-bytes-and-so-makes-a-table-of-the-hash",
];
pub const SHAPES: &[&str] = &[
    "HSET k f v",
    "HSET k f v f v f v",
    "HSET k f v f",
    "HMSET k f v f v",
    "HMSET k f",
    "HSETNX k f v",
    "HGET k f",
    "HMGET k f f f",
    "HGETALL k",
    "HKEYS k",
    "HVALS k",
    "HLEN k",
    "HSTRLEN k f",
    "HEXISTS k f",
    "HDEL k f",
    "HDEL k f f f f f f",
    "HINCRBY k f v",
    "HINCRBYFLOAT k f v",
    "HRANDFIELD k",
    "HRANDFIELD k n",
    "HRANDFIELD k n WITHVALUES",
    "HRANDFIELD k n x",
    "HSCAN k 0",
    "HSCAN k x",
    "HSCAN k 0 COUNT n",
    "HSCAN k 0 MATCH f",
    "HSCAN k 0 TYPE hash",
    "SET k v",
    "DEL k",
    "COPY k k",
    "RENAME k k",
    "EXPIRE k 1000",
    "APPEND k v",
    "TYPE k",
];

pub fn fill(shape: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let word = |word: &str| match word {
        "k" => random.pick(&KEYS).into(),
        "f" => match random.below(20) {
            0 => {
                "a-field-that-is-longer-than-sixty-four-bytes-and-so-makes-a-table-of-it".to_owned()
            }
            number => format!("f{number}"),
        },
        "v" => random.pick(&VALUES).into(),
        "n" => random.pick(&["0", "1", "3", "-2", "-5", "100", "x", ""]).into(),
        other => other.to_owned(),
    };
    shape.split(' ').map(word).map(String::into_bytes).collect()
}

//! Random list commands.

use crate::random::Random;

pub const KEYS: [&str; 4] = ["a", "b", "c", "d"];
pub const SHAPES: &[&str] = &[
    "LPUSH k e",
    "LPUSH k e e e",
    "LPUSH k many",
    "RPUSH k e e",
    "RPUSH k many",
    "RPUSH k",
    "LPUSHX k e e",
    "RPUSHX k e",
    "LPOP k",
    "LPOP k n",
    "RPOP k",
    "RPOP k n",
    "RPOP k n n",
    "LLEN k",
    "LINDEX k i",
    "LSET k i e",
    "LRANGE k i i",
    "LTRIM k i i",
    "LTRIM k 1 -2",
    "LINSERT k side e e",
    "LREM k i e",
    "LPOS k e",
    "LPOS k e RANK i",
    "LPOS k e option n",
    "LPOS k e option i option n",
    "LPOS k e RANK i COUNT n MAXLEN n",
    "LPOS k e option",
    "LMOVE k k end end",
    "RPOPLPUSH k k",
    "LMPOP n k end",
    "LMPOP 1 k end",
    "LMPOP 2 k k end",
    "LMPOP 2 k k end COUNT n",
    "LMPOP 1 k end COUNT n COUNT n",
    "LMPOP 1 k end option",
    "BLPOP k t",
    "BLPOP k k k t",
    "BLPOP k",
    "BRPOP k k t",
    "BLMOVE k k end end t",
    "BRPOPLPUSH k k t",
    "BLMPOP t 2 k k end",
    "BLMPOP t n k k end COUNT n",
    "SET k e",
    "HSET k e e",
    "DEL k",
    "DEL k",
    "COPY k k",
    "RENAME k k",
    "EXPIRE k 1000",
    "GET k",
    "TYPE k",
    "OBJECT ENCODING k",
];
const COUNTS: [&str; 12] =
    ["0", "1", "2", "3", "5", "300", "-1", "x", "", "9223372036854775806", "1.5", "-2"];
const PLACES: [&str; 16] = [
    "0",
    "1",
    "-1",
    "2",
    "-2",
    "5",
    "-5",
    "7",
    "40",
    "-40",
    "300",
    "-300",
    "x",
    "9223372036854775807",
    "-9223372036854775807",
    "",
];
const TIMEOUTS: [&str; 12] =
    ["0", "0.01", "1", "-1", "-0.0001", "x", "", "1e300", "inf", "nan", "0x1", " 1"];

pub fn fill(shape: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let mut args = Vec::new();
    for word in shape.split(' ') {
        let picked: String = match word {
            "k" => random.pick(&KEYS).into(),
            "e" => any_element(random),
            "many" => {
                let count = 1 + random.below(300);
                args.extend((0..count).map(|_| any_element(random).into_bytes()));
                continue;
            }
            "n" => random.pick(&COUNTS).into(),
            "i" => random.pick(&PLACES).into(),
            "t" => random.pick(&TIMEOUTS).into(),
            "end" => random.pick(&["LEFT", "RIGHT", "left", "Right", "LEFT", "RIGHT", "x"]).into(),
            "side" => random.pick(&["BEFORE", "AFTER", "before", "After", "x"]).into(),
            "option" => random.pick(&["RANK", "COUNT", "MAXLEN", "count", "maxlen", "x"]).into(),
            other => other.to_owned(),
        };
        args.push(picked.into_bytes());
    }
    args
}

fn any_element(random: &mut Random) -> String {
    match random.below(40) {
        0 => "long".repeat(300),
        1 => "longer than any leaf ".repeat(500),
        2 => String::new(),
        number @ 3..=12 => (number as i64 * 37_000_000_000 - 200_000_000_000).to_string(),
        number @ 13..=16 => format!("0{number}"),
        number => format!("e{}", number % 8),
    }
}

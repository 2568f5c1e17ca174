//! Random commands that involve several databases, to be mixed with those of a data type.

use crate::random::Random;

/// `k` stands for a key, and `d` for a database number.
const SHAPES: [&str; 10] = [
    "SELECT d",
    "SELECT d",
    "MOVE k d",
    "MOVE k d",
    "COPY k k DB d",
    "COPY k k DB d REPLACE",
    "COPY k k REPLACE DB d DB d",
    "SWAPDB d d",
    "DBSIZE",
    "FLUSHDB",
];

/// Draws a command.
pub fn draw(random: &mut Random) -> Vec<Vec<u8>> {
    let words = random.pick(&SHAPES).split(' ').map(|word| match word {
        "k" => random.pick(&["a", "b", "c"]),
        "d" if random.below(8) == 0 => random.pick(&["16", "-1", "x", "", "01", "4294967296"]),
        "d" => random.pick(&["0", "1", "15"]),
        word => word,
    });
    words.map(Into::into).collect()
}

//! Random HyperLogLog commands.

use crate::random::Random;

pub const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
pub const SHAPES: &[&str] = &[
    "PFADD k",
    "PFADD k x",
    "PFADD k x x x",
    "PFADD k x x x x x x x x",
    "PFADD k many",
    "PFADD k r",
    "PFADD k r r",
    "PFCOUNT k",
    "PFCOUNT k k",
    "PFCOUNT k k k k",
    "PFMERGE k",
    "PFMERGE k k",
    "PFMERGE k k k",
    "PFDEBUG ENCODING k",
    "PFDEBUG decode k",
    "PFDEBUG nonsense k",
    "GET k",
    "STRLEN k",
    "COPY k k",
    "RENAME k k",
    "DEL k",
    "DEL k k",
    "EXPIRE k 1000",
];
/// Templates that are drawn rarely, so that most values stay sparse.
const SELDOM: &[&str] =
    &["PFDEBUG TODENSE k", "PFDEBUG GETREG k", "HSET k f v", "SET k HYLL", "SET k dense"];

/// Returns a HyperLogLog string with the encoding byte `form`, and `registers` after the header.
pub fn value(form: u8, registers: &[u8]) -> Vec<u8> {
    [b"HYLL", &[form, 0, 0, 0][..], &[0, 0, 0, 0, 0, 0, 0, 0x80], registers].concat()
}

pub fn fill(shape: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let shape = if random.below(100) == 0 { random.pick(SELDOM) } else { shape };
    let mut args: Vec<Vec<u8>> = Vec::new();
    for word in shape.split(' ') {
        match word {
            "k" => args.push(random.pick(&KEYS).into()),
            "x" => args.push(random.below(3000).to_string().into_bytes()),
            "r" => args.push((0..random.below(40)).map(|_| random.next() as u8).collect()),
            "many" => {
                let count = if random.below(10) == 0 { 2000 } else { 100 };
                args.extend((0..count).map(|_| random.next().to_le_bytes().to_vec()));
            }
            "dense" => {
                let mut dense = value(0, &[]);
                dense.resize_with(12_304, || (random.next() & 0x41) as u8);
                args.push(dense);
            }
            other => args.push(other.into()),
        }
    }
    args
}

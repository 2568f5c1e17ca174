//! Random JSON commands. Documents and paths share a few names, so that paths often match.

use crate::random::Random;

pub const KEYS: [&str; 3] = ["a", "b", "c"];
/// `k` is a key, `p` a path, `d` a document, `v` any value, `n` a number and `i` an index.
pub const SHAPES: &[&str] = &[
    "JSON.SET k $ d",
    "JSON.SET k . d",
    "JSON.SET k $ d NX",
    "JSON.SET k p v",
    "JSON.SET k p v NX",
    "JSON.SET k p v XX",
    "JSON.MSET k $ d k p v",
    "JSON.MERGE k $ d",
    "JSON.MERGE k p v",
    "JSON.DEL k p",
    "JSON.FORGET k p",
    "JSON.CLEAR k p",
    "JSON.NUMINCRBY k p n",
    "JSON.NUMMULTBY k p n",
    "JSON.TOGGLE k p",
    "JSON.STRAPPEND k p \"more\"",
    "JSON.ARRAPPEND k p v",
    "JSON.ARRAPPEND k p v v",
    "JSON.ARRINSERT k p i v",
    "JSON.ARRPOP k p",
    "JSON.ARRPOP k p i",
    "JSON.ARRTRIM k p i i",
    "JSON.GET k",
    "JSON.GET k p",
    "JSON.GET k INDENT _ NEWLINE / p p",
    "JSON.MGET k k p",
    "JSON.TYPE k p",
    "JSON.STRLEN k p",
    "JSON.ARRLEN k p",
    "JSON.ARRINDEX k p v",
    "JSON.ARRINDEX k p v i i",
    "JSON.OBJKEYS k p",
    "JSON.OBJLEN k p",
    "JSON.RESP k p",
    "JSON.DEBUG MEMORY k p",
    "COPY k k REPLACE",
    "RENAME k k",
    "DEL k",
    "EXPIRE k 1000",
];
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const NUMBERS: [&str; 8] = ["0", "1", "-7", "2.5", "0.1", "1.0", "9223372036854775807", "1e308"];
const SCALARS: [&str; 6] = ["null", "true", "false", r#""""#, r#""text""#, r#""é\n\u0000""#];
const STEPS: [&str; 14] = [
    ".a",
    ".b",
    ".c",
    ".d",
    "['a']",
    "[0]",
    "[-1]",
    ".*",
    "..a",
    "..*",
    "[0,1,0]",
    "[1:]",
    "[?(@.a>0)]",
    "[?(@==true||@<2)]",
];
/// The number of leading `STEPS` that select at most one value, as legacy paths usually do.
const SINGLE_STEPS: usize = 7;

pub fn fill(shape: &str, random: &mut Random) -> Vec<Vec<u8>> {
    let shape = if random.one_in(100) { "SET k string" } else { shape };
    let fill = |word| match word {
        "k" => random.pick(&KEYS).to_owned(),
        "p" => path(random),
        "d" => object(random, 3),
        "v" => value(random, 2),
        "n" => random.pick(&NUMBERS).to_owned(),
        "i" => random.pick(&["0", "1", "2", "-1", "-2", "100", "-100"]).to_owned(),
        other => str::to_owned(other),
    };
    shape.split(' ').map(fill).map(String::into_bytes).collect()
}

/// Returns the text of a value with at most `depth` levels of containers.
pub fn value(random: &mut Random, depth: usize) -> String {
    match random.below(if depth == 0 { 2 } else { 4 }) {
        0 => random.pick(&NUMBERS).to_owned(),
        1 => random.pick(&SCALARS).to_owned(),
        2 => object(random, depth),
        _ => {
            let items: Vec<_> = (0..random.below(5)).map(|_| value(random, depth - 1)).collect();
            format!("[{}]", items.join(","))
        }
    }
}

fn object(random: &mut Random, depth: usize) -> String {
    // A few objects are large enough for the representation with an index.
    let extra = if random.one_in(40) { 70 } else { 0 };
    let mut members: Vec<_> = (0..extra).map(|at| format!("\"m{at}\":{at}")).collect();
    let first = random.below(NAMES.len());
    for name in NAMES.iter().cycle().skip(first).take(random.below(NAMES.len() + 1)) {
        members.push(format!("\"{name}\":{}", value(random, depth - 1)));
    }
    format!("{{{}}}", members.join(","))
}

fn path(random: &mut Random) -> String {
    let (start, steps) = match random.one_in(4) {
        true => (random.pick(&[".a", "b"]), &STEPS[..SINGLE_STEPS]),
        false => (random.pick(&["$", "$.a", "$.*", "$..*"]), &STEPS[..]),
    };
    (0..random.below(3)).fold(start.to_owned(), |path, _| path + random.pick(steps))
}

//! Replays the committed fuzz corpus, and seeded mutations of a part of it, without libFuzzer.
//!
//! `tests/fuzz/corpus/TARGET.hex` holds one input per line, in hexadecimal.

use std::panic::catch_unwind;
use std::path::Path;

use raftkv_fuzz_targets::TARGETS;
use raftkv_test_support::random::{Random, seed};

fn decode(hex: &str) -> Option<Vec<u8>> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()).collect()
}

#[test]
fn every_committed_input_passes() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus");
    for (target, run) in TARGETS {
        let file = format!("{target}.hex");
        let corpus = std::fs::read_to_string(directory.join(&file))
            .unwrap_or_else(|error| panic!("cannot read {file}: {error}"));
        assert!(corpus.lines().count() > 10, "{file} has too few inputs");
        for (line, hex) in (1..).zip(corpus.lines()) {
            let input = decode(hex).unwrap_or_else(|| panic!("{file}:{line}: invalid hexadecimal"));
            assert!(catch_unwind(|| run(&input)).is_ok(), "{file}:{line}: the target panicked");
        }
    }
}

/// Replaces parts of the inputs by words of the dictionary, and by parts of other inputs.
#[test]
fn mutated_search_inputs_pass() {
    let (_, run) = TARGETS.iter().find(|(target, _)| *target == "search").unwrap();
    let corpus = include_str!("../../fuzz/corpus/search.hex").lines().filter_map(decode);
    // Only these have an aggregation.
    let inputs = Vec::from_iter(corpus.filter(|it| it.split(|byte| *byte == b'\n').count() > 3));
    let dictionary = include_str!("../../fuzz/dictionaries/search").lines().skip(1);
    let words = Vec::from_iter(dictionary.map(|line| line.trim_matches('"').as_bytes()));
    let is_boundary = |byte: &u8| !byte.is_ascii_alphanumeric() && *byte != b'@';
    let random = &mut Random(seed());
    for _ in 0..3_000 {
        let [input, other] = [(); 2].map(|()| &inputs[random.below(inputs.len())]);
        let others = Vec::from_iter(other.split_inclusive(is_boundary));
        let mut parts = Vec::from_iter(input.chunk_by(|x, y| !is_boundary(x) && !is_boundary(y)));
        for _ in 0..=random.below(2) {
            let (at, source) = (random.below(parts.len()), random.pick(&[&words, &others]));
            parts.splice(at..at + random.below(2), [random.pick(source)]);
        }
        let input = parts.concat();
        assert!(catch_unwind(|| run(&input)).is_ok(), "{}", input.escape_ascii());
    }
}

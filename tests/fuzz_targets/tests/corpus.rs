//! Regression test that replays the committed fuzz corpus, without libFuzzer.
//!
//! `tests/fuzz/corpus/TARGET.hex` holds one input per line, in hexadecimal.

use std::panic::catch_unwind;
use std::path::Path;

use raftkv_fuzz_targets::TARGETS;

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

//! Golden-file tests: runs each script in `scenarios/` and compares the messages that the
//! servers exchange with the recorded output.
//!
//! ```text
//! SCENARIO=figure_8 cargo test --test raft scenarios -- --nocapture    run and print one script
//! UPDATE_GOLDENFILES=1 cargo test --test raft scenarios                record the current output
//! ```
//!
//! Review the diff before committing newly recorded output.

use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use crate::script::Script;

fn play(path: &Path) -> std::io::Result<()> {
    goldenscript::run(&mut Script::new(), path)
}

#[test]
fn scenarios() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut scripts: Vec<_> = std::fs::read_dir(&directory)
        .unwrap_or_else(|error| panic!("{}: {error}", directory.display()))
        .map(|script| script.unwrap().path())
        .filter(|path| path.is_file())
        .collect();
    scripts.sort();
    assert!(scripts.len() >= 30, "scenarios are missing from {}", directory.display());
    if let Ok(name) = std::env::var("SCENARIO") {
        let script = directory.join(&name).with_extension("txt");
        assert!(scripts.contains(&script), "no scenario {name:?} in {}", directory.display());
        println!("{}", std::fs::read_to_string(&script).unwrap());
        scripts = vec![script];
    }
    // Run them all, so that one failure does not hide the next.
    let fails = |script: &PathBuf| {
        println!("{}", script.display());
        let played = catch_unwind(|| play(script));
        let failed = !matches!(played, Ok(Ok(())));
        if let Ok(Err(error)) = played {
            println!("{error}");
        }
        failed
    };
    scripts.retain(fails);
    assert!(scripts.is_empty(), "output differs from the script: {scripts:#?}");
}

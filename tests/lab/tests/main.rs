//! Tests of `cargo lab`. Those that build a learner's code are ignored, and run as jobs of CI:
//!
//! ```text
//! .ci/run lab         one exercise, faulty programs, and the page in a browser
//! .ci/run whole-lab   every exercise, and `cargo lab run`
//! ```

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod checks;
mod directory;
mod tasks;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

/// A learner's directory. Its name has characters that a manifest must escape.
struct Lab {
    dir: PathBuf,
    _parent: TempDir,
}

impl Lab {
    fn new() -> Self {
        let parent = TempDir::new().unwrap();
        Self { dir: parent.path().canonicalize().unwrap().join("my \"lab\" é"), _parent: parent }
    }

    fn started(step: &str) -> Self {
        let lab = Self::new();
        lab.expect(0, &["start", step]);
        lab
    }

    fn command(&self, arguments: &[&str]) -> Command {
        // The shell that runs `.cargo/rustc-wrapper` drops Cargo's variable for this path, because
        // its name has a hyphen.
        let mut command = Command::new(raftkv_test_support::process::built_program("raftkv-lab"));
        command.arg(arguments[0]).arg("--dir").arg(&self.dir).args(&arguments[1..]);
        command
    }

    /// Runs a command, checks its exit status, and returns all its output.
    #[track_caller]
    fn expect(&self, status: i32, arguments: &[&str]) -> String {
        expect(status, &mut self.command(arguments))
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).unwrap()
    }

    fn write(&self, file: &str, text: impl AsRef<[u8]>) {
        fs::write(self.dir.join(file), text).unwrap();
    }

    /// Replaces the first occurrence of `old` in a file.
    #[track_caller]
    fn edit(&self, file: &str, old: &str, new: &str) {
        let text = self.read(file);
        assert!(text.contains(old), "{file} lacks {old}");
        self.write(file, text.replacen(old, new, 1));
    }
}

#[track_caller]
fn expect(status: i32, command: &mut Command) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(status), "{command:?}\n{text}");
    text
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part:?} in:\n{text}");
}

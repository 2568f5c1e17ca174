//! A bash process that runs the shell blocks of a documentation page.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use raftkv_test_support::process::{program, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};

/// Returns each shell block, with the text block that directly follows it, if any.
pub(crate) fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```sh\n").skip(1).map(|block| {
        let (commands, rest) = block.split_once("```\n").unwrap();
        let output = rest.strip_prefix("```text\n").map(|rest| rest.split_once("```").unwrap().0);
        (commands, output.unwrap_or(""))
    })
}

/// A shell in a temporary directory, with `raftkv` on its `PATH`. It leads a process group, which
/// includes its background jobs.
pub(crate) struct Bash {
    process: Child,
    pub(crate) dir: tempfile::TempDir,
}

impl Bash {
    pub(crate) fn start(variables: &[(&str, String)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = Path::new(&program()).canonicalize().unwrap();
        std::os::unix::fs::symlink(program, dir.path().join("raftkv")).unwrap();
        let trace = File::create(dir.path().join("trace")).unwrap();
        let mut process = Command::new("bash")
            .arg("-eux")
            .current_dir(&dir)
            .env_clear()
            .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()))
            .envs(variables.iter().cloned())
            .stdin(Stdio::piped())
            .stderr(trace)
            .process_group(0)
            .spawn()
            .unwrap();
        // Stops the jobs even if the test process is killed, which ends the shell's input.
        writeln!(process.stdin.as_mut().unwrap(), "trap 'kill -9 -$$' EXIT").unwrap();
        Self { process, dir }
    }

    /// Runs commands, of which each must succeed, and returns their standard output.
    pub(crate) fn run(&mut self, commands: &str) -> String {
        let input = self.process.stdin.as_mut().unwrap();
        writeln!(input, "rm -f output; {{ {commands}\n}} >output; touch finished").unwrap();
        wait_for(commands, || {
            assert!(self.process.try_wait().unwrap().is_none(), "a command failed:\n{commands}");
            std::fs::remove_file(self.dir.path().join("finished")).ok()
        });
        self.read("output")
    }

    /// Returns a file of the directory, or an empty text if it does not exist.
    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }
}

impl Drop for Bash {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
            let _ = self.process.wait();
        }
        if std::thread::panicking() {
            eprintln!("{}{}", self.read("trace"), self.read("output"));
        }
    }
}

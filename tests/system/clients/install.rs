//! Installs a pinned version of each client library from its package registry into cargo's target
//! directory, once.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// No installation takes longer.
const INSTALL_TIME: Duration = Duration::from_secs(10 * 60);

/// What a program is written in, and what it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    /// A package of PyPI, by name and version.
    Python(&'static str, &'static str),
    /// A package of npm, by name and version.
    JavaScript(&'static str, &'static str),
    /// The crate beside this file, which names its dependencies itself.
    Rust(&'static str),
}

impl Language {
    /// Returns the client as it is called, with its version.
    pub(crate) fn package(self) -> String {
        match self {
            Self::Python(_, version) => format!("redis-py {version}"),
            Self::JavaScript(name, version) => format!("{name} {version}"),
            Self::Rust(version) => format!("redis-rs {version}"),
        }
    }

    /// Returns the command that starts a program, if what it needs is there; otherwise that is
    /// installed first, if it may be.
    pub(crate) fn command(self, may_install: bool) -> Result<Command, String> {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/clients");
        let dir = self.dir();
        // The last thing that is done to a directory.
        let is_complete = dir.join("installed").exists();
        if may_install && (!is_complete || matches!(self, Self::Rust(_))) {
            self.install(&sources, &dir)?;
        } else if !is_complete {
            return Err(format!("{} is not installed", self.package()));
        }
        Ok(match self {
            Self::Python(..) => {
                let mut command = Command::new(dir.join("bin/python"));
                command.arg(sources.join("redis_py.py"));
                command
            }
            Self::JavaScript(..) => {
                let mut command = Command::new("node");
                command.arg(sources.join("ioredis.mjs")).arg(dir);
                command
            }
            Self::Rust(_) => Command::new(dir.join("debug/raftkv-redis-rs")),
        })
    }

    fn dir(self) -> PathBuf {
        let name = self.package().replace(' ', "-");
        Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients").join(name)
    }

    fn install(self, sources: &Path, dir: &Path) -> Result<(), String> {
        match self {
            Self::Python(name, version) => {
                let _ = std::fs::remove_dir_all(dir);
                run(Command::new("python3").args(["-m", "venv"]).arg(dir))?;
                let mut pip = Command::new(dir.join("bin/python"));
                pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]);
                run(pip.arg(format!("{name}=={version}")))?;
            }
            Self::JavaScript(name, version) => {
                let _ = std::fs::remove_dir_all(dir);
                std::fs::create_dir_all(dir).unwrap();
                let mut npm = Command::new("npm");
                npm.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix"]).arg(dir);
                run(npm.arg(format!("{name}@{version}")))?;
            }
            Self::Rust(_) => {
                let mut cargo = Command::new("cargo");
                cargo.args(["build", "--locked", "--quiet", "--target-dir"]).arg(dir);
                run(cargo.arg("--manifest-path").arg(sources.join("redis_rs/Cargo.toml")))?;
            }
        }
        std::fs::write(dir.join("installed"), "").map_err(|error| error.to_string())
    }
}

/// Runs a command to its end, within its time.
fn run(command: &mut Command) -> Result<(), String> {
    let told = format!("{command:?}");
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn();
    let mut child = child.map_err(|error| format!("{told}: {error}"))?;
    let deadline = Instant::now() + INSTALL_TIME;
    loop {
        match child.try_wait().unwrap() {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("{told}: {status}")),
            None if Instant::now() > deadline => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("{told} did not end"));
            }
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

//! Installs each language's pinned libraries into cargo's target directory, and builds the
//! commands that start the test programs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const INSTALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The language of a test program. Each has a directory beside this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Language {
    Python,
    /// Python, in the environment of the libraries that need JSON and search.
    PythonSearch,
    /// Python, in the environment of arq.
    PythonArq,
    JavaScript,
    Ruby,
    Rust,
    Go,
    Java,
}

impl Language {
    fn dir_name(self) -> &'static str {
        match self {
            Self::Python => "python",
            Self::PythonSearch => "python-search",
            Self::PythonArq => "python-arq",
            Self::JavaScript => "javascript",
            Self::Ruby => "ruby",
            Self::Rust => "redis_rs",
            Self::Go => "go",
            Self::Java => "java",
        }
    }

    fn source_dir(self) -> PathBuf {
        let language =
            if matches!(self, Self::PythonSearch | Self::PythonArq) { Self::Python } else { self };
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/clients").join(language.dir_name())
    }

    fn install_dir(self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients").join(self.dir_name())
    }

    /// Returns whether the `install` script has completed for this language.
    pub(crate) fn has_packages(self) -> bool {
        self.install_dir().join("installed").exists()
    }

    /// Installs whatever is missing or outdated. Ruby's libraries come from the system.
    pub(crate) fn install(self) -> Result<(), String> {
        let (sources, dir) = (self.source_dir(), self.install_dir());
        let install_packages =
            || run(Command::new(sources.with_file_name("install")).arg(self.dir_name()).arg(&dir));
        match self {
            Self::Python | Self::PythonSearch | Self::PythonArq | Self::Go | Self::Java => {
                install_packages()
            }
            Self::JavaScript => {
                install_packages()?;
                // Node.js resolves imports from a program's own directory.
                for file in std::fs::read_dir(&sources).unwrap().map(Result::unwrap) {
                    if file.path().extension().is_some_and(|extension| extension == "mjs") {
                        std::fs::copy(file.path(), dir.join(file.file_name())).unwrap();
                    }
                }
                Ok(())
            }
            Self::Ruby => run(Command::new("sidekiq").arg("--version"))
                .map_err(|error| format!("{error}; install the Debian package ruby-sidekiq")),
            Self::Rust => {
                let mut cargo = Command::new("cargo");
                cargo.args(["build", "--locked", "--quiet", "--target-dir"]).arg(dir);
                run(cargo.arg("--manifest-path").arg(sources.join("Cargo.toml")))
            }
        }
    }

    /// Returns the command that starts an installed program.
    pub(crate) fn command(self, program: &str) -> Command {
        let (sources, dir) = (self.source_dir(), self.install_dir());
        let (interpreter, script) = match self {
            Self::Python | Self::PythonSearch | Self::PythonArq => {
                (dir.join("bin/python"), sources.join(program))
            }
            Self::JavaScript => ("node".into(), dir.join(program)),
            Self::Ruby => ("ruby".into(), sources.join(program)),
            Self::Go => return Command::new(dir.join(program)),
            Self::Java => {
                let class_path = [dir.join("classes"), dir.join("dependency/*"), sources];
                let mut java = Command::new("java");
                // These flags halve the processor time of a short run.
                java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--class-path"]);
                java.arg(std::env::join_paths(class_path).unwrap()).arg(program);
                return java;
            }
            Self::Rust => return Command::new(dir.join("debug").join(program)),
        };
        let mut command = Command::new(interpreter);
        // Keeps `__pycache__` out of the source tree.
        command.arg(script).env("PYTHONDONTWRITEBYTECODE", "1");
        if program.starts_with("mem0") {
            // See requirements-mem0.txt.
            command.env("PYTHONPATH", dir.join("mem0"));
        }
        command
    }
}

/// Runs an installation command, which must succeed within [`INSTALL_TIMEOUT`].
fn run(command: &mut Command) -> Result<(), String> {
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn();
    let mut child = child.map_err(|error| format!("{command:?}: {error}"))?;
    let deadline = Instant::now() + INSTALL_TIMEOUT;
    loop {
        match child.try_wait().unwrap() {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("{command:?}: {status}")),
            None if Instant::now() > deadline => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("{command:?} timed out"));
            }
            None => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}

//! Builds a test suite from a mutated copy of the sources, and runs it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use raftkv_planted_bugs::mutate::SWITCH;

/// The name of the mutated server, which must never replace the real one in the target directory.
const SERVER: &str = "raftkv-with-planted-bugs";

/// The crates that take long to optimise, without the prefix `raftkv-`.
const OPTIMISED: &str =
    "frontends lua node raft replica storage test-raft test-replicas test-support transport";

/// The tests that are to catch a bug.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    Simulator,
    Nemesis,
    /// The scripts of the Raft course that show what happens without a rule.
    Course,
    /// The exhaustive search of Raft, with its small bounds.
    Search,
    /// The exhaustive search of the timeline rules, with its small bounds.
    Timelines,
}

impl Suite {
    /// Returns the directory of the suite's bugs.
    pub(crate) fn bugs(self, root: &Path) -> PathBuf {
        root.join(match self {
            Self::Simulator | Self::Course => "tests/simulation/bugs",
            Self::Nemesis => "tests/system/nemesis/bugs",
            Self::Search => "src/raft/tests/search/bugs",
            Self::Timelines => "src/replica/tests/timelines/bugs",
        })
    }
}

/// A build of a suite that contains all its planted bugs.
pub(crate) struct Runner {
    suite: Suite,
    program: PathBuf,
    target: PathBuf,
    /// Keeps other runs from rebuilding the program.
    _lock: File,
}

/// A violation that a suite reported.
pub(crate) struct Violation {
    pub(crate) seed: u64,
    pub(crate) message: String,
}

impl Runner {
    /// Builds in the workspace's target directory, to reuse its compiled dependencies.
    pub(crate) fn build(
        suite: Suite,
        root: &Path,
        mut files: BTreeMap<String, String>,
        optimise: bool,
    ) -> Result<Self> {
        let target = root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()));
        let copy = target.join("planted-bugs");
        fs::create_dir_all(&copy)?;
        let lock = File::create(target.join("planted-bugs.lock"))?;
        lock.try_lock().context("another run of planted-bugs is in progress")?;
        // With equal versions, cargo would mistake the mutated crates for the real ones.
        let version = concat!("\nversion = \"", env!("CARGO_PKG_VERSION"));
        let manifest = fs::read_to_string(root.join("Cargo.toml"))?;
        let mut manifest = manifest.replacen(version, &format!("{version}+bugs"), 1);
        // The copy lacks that program.
        manifest = manifest.replacen("\ndefault-run = \"raftkv\"", "", 1);
        let test = match suite {
            Suite::Simulator => "simulation",
            Suite::Nemesis => "system",
            Suite::Course => "raft",
            Suite::Search => "search",
            Suite::Timelines => "timelines",
        };
        if suite == Suite::Nemesis {
            manifest += &format!("\n[[bin]]\nname = {SERVER:?}\npath = \"src/main.rs\"\n");
            files.insert("src/main.rs".into(), fs::read_to_string(root.join("src/main.rs"))?);
        }
        files.insert("Cargo.toml".into(), manifest);
        mirror(root, &copy, Path::new(""), &files)?;

        let mut cargo = Command::new("cargo");
        cargo.args(["test", "--workspace", "--test", test, "--no-run", "--color=never"]);
        // `cargo run` sets these for this program. ring's build script depends on them, so passing
        // them on would rebuild ring and its dependents, now and in the next ordinary build.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(&name);
            }
        }
        if !optimise {
            for package in OPTIMISED.split(' ') {
                cargo.arg(format!("--config=profile.dev.package.raftkv-{package}.opt-level=0"));
            }
        }
        let output = cargo.current_dir(&copy).env("CARGO_TARGET_DIR", &target).output()?;
        let log = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{log}\nthe copy in {} does not build", copy.display());
        let program = log.lines().find_map(|line| {
            line.trim().strip_prefix("Executable ")?.split_once(" (")?.1.strip_suffix(')')
        });
        let program = copy.join(program.context("cargo named no executable")?);
        Ok(Self { suite, program, target, _lock: lock })
    }

    /// Runs `count` seeds from `first`, `step` apart, with one bug or none. Returns the first
    /// violation.
    pub(crate) fn run(
        &self,
        bug: Option<&str>,
        (first, step): (u64, usize),
        count: u64,
    ) -> Result<Option<Violation>> {
        if self.suite == Suite::Simulator {
            let arguments = format!("--no-shrink --first {first} --step {step} --seeds {count}");
            return Self::violation(self.command(bug, count).args(arguments.split(' ')));
        }
        // A failed run keeps its nodes' data. The next build removes this directory.
        let data = self.target.join("planted-bugs/tmp");
        fs::create_dir_all(&data)?;
        let runs = (first..).step_by(step).take(count.try_into()?).map(|seed| {
            let mut command = self.command(bug, 1);
            command.args(format!("nemesis --network proxy --seconds 24 --seed {seed}").split(' '));
            command.env("RAFTKV_PROGRAM", self.target.join("debug").join(SERVER));
            Self::violation(command.env("TMPDIR", &data))
        });
        runs.filter_map(Result::transpose).next().transpose()
    }

    /// Runs the course's script for a bug, and compares its trace with the files in `root`.
    pub(crate) fn trace(&self, bug: &str, root: &Path) -> Result<()> {
        let mut command = self.command(Some(bug), 1);
        command.env("CARGO_MANIFEST_DIR", root.join("src/raft"));
        let output = command.args(["--ignored", "course::without_rule"]).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(text.contains("test result: ok. 1 passed"), "{bug}:{text}");
        Ok(())
    }

    /// Runs the search with one bug or none, and returns its counterexample as a scenario. If an
    /// assertion of the searched code fails first, returns its place and its message.
    pub(crate) fn search(&self, bug: Option<&str>) -> Result<Option<String>> {
        let mut command = self.command(bug, 1);
        command.args(["--nocapture", "--include-ignored", "small_bounds"]);
        let output = command.stderr(Stdio::piped()).output()?;
        let [text, log] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        let Some(start) = text.find("# Counterexample") else {
            if let Some((_, panic)) = log.split_once(" panicked at ") {
                return Ok(Some(Vec::from_iter(panic.lines().take(2)).join(" ")));
            }
            ensure!(text.contains("ok. 1 passed"), "the search ended with {}", output.status);
            return Ok(None);
        };
        let last = text.rfind("\nVIOLATION").context("the scenario shows no violation")? + 1;
        let end = last + text[last..].find('\n').unwrap_or_default();
        Ok(Some(text[start..end].into()))
    }

    fn command(&self, bug: Option<&str>, seeds: u64) -> Command {
        // A bug can cause an endless loop.
        let timeout_seconds = seeds.saturating_mul(5).saturating_add(300);
        let mut command = Command::new("timeout");
        command.args(["--foreground", &timeout_seconds.to_string()]).arg(&self.program);
        command.env(SWITCH, bug.unwrap_or_default()).stderr(Stdio::inherit());
        command
    }

    fn violation(command: &mut Command) -> Result<Option<Violation>> {
        let output = command.output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        match text.lines().find_map(|line| line.strip_prefix("FAILED seed=")?.split_once(' ')) {
            Some((seed, message)) => Ok(Some(Violation {
                seed: seed.trim_end_matches(':').parse()?,
                message: message.into(),
            })),
            None if output.status.success() => Ok(None),
            None => bail!("the suite reported no violation and ended with {}", output.status),
        }
    }
}

/// Makes `copy/dir` equal to `root/dir` except for `changed` files. Files that are already equal
/// keep their modification time, so that a second run builds nothing.
fn mirror(root: &Path, copy: &Path, dir: &Path, changed: &BTreeMap<String, String>) -> Result<()> {
    fs::create_dir_all(copy.join(dir))?;
    let mut kept = BTreeSet::new();
    for entry in fs::read_dir(root.join(dir))? {
        let path = dir.join(entry?.file_name());
        let (from, to) = (root.join(&path), copy.join(&path));
        if !is_needed(&path) && !changed.contains_key(&*path.to_string_lossy()) {
            continue;
        }
        if from.is_dir() {
            mirror(root, copy, &path, changed)?;
        } else {
            let bytes = match changed.get(&*path.to_string_lossy()) {
                Some(text) => text.clone().into_bytes(),
                None => fs::read(&from)?,
            };
            if !fs::read(&to).is_ok_and(|old| old == bytes) {
                fs::write(&to, bytes)?;
                fs::set_permissions(&to, from.metadata()?.permissions())?;
            }
        }
        kept.insert(to);
    }
    for entry in fs::read_dir(copy.join(dir))? {
        match entry?.path() {
            path if kept.contains(&path) => {}
            path if path.is_dir() => fs::remove_dir_all(path)?,
            path => fs::remove_file(path)?,
        }
    }
    Ok(())
}

/// `src/main.rs` is left out, because cargo would build it as `raftkv` with the planted bugs.
fn is_needed(path: &Path) -> bool {
    let sources = ".cargo Cargo.toml Cargo.lock benches docs frontends proto src storage tests";
    sources.split(' ').any(|top| path.starts_with(top))
        && path != Path::new("src/main.rs")
        && !path.ends_with("target")
}

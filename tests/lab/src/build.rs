//! Builds a program of the workspace with the learner's Raft crate in place of the real one.
//!
//! `target/lab/workspace` mirrors the repository with symbolic links. Only `src/raft` is different:
//! its manifest names the learner's `lib.rs`. The mirror has its own target directory, so that the
//! learner's code never gets into a normal build. All labs share it, and with it the dependencies.

use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

use anyhow::{Context, Result, bail};

use crate::copy::Copy;
use crate::exercise::CRATE;
use crate::{read, root, write};

/// The learner waits for the compiler more than for the program, except in the search itself.
const PROFILE: &[&str] = &[
    "opt-level=0",
    "codegen-units=16",
    "package.raftkv-types.opt-level=1",
    "package.raftkv-raft.opt-level=1",
    "package.raftkv-test-raft.opt-level=1",
    "package.raftkv-lab-checker.opt-level=1",
];

pub fn target_dir() -> PathBuf {
    root().join(env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into())).join("lab")
}

/// Builds the program of a package, and returns a link to it that has the file name `name`. The
/// link belongs to this lab alone, so another lab can be built while the program runs.
pub fn program(copy: &Copy, package: &str, name: &str) -> Result<PathBuf> {
    let target = target_dir();
    fs::create_dir_all(&target)?;
    let lock = File::create(target.join("lock"))?;
    if lock.try_lock().is_err() {
        eprintln!("Waiting for another `cargo lab` to finish its build");
        lock.lock()?;
    }
    let workspace = target.join("workspace");
    mirror(&workspace, copy).context("cannot prepare the build")?;

    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo.args(["build", "--quiet", "--package", package, "--bin", package]);
    cargo.arg("--manifest-path").arg(workspace.join("Cargo.toml")).arg("--target-dir").arg(&target);
    cargo.args(PROFILE.iter().map(|setting| format!("--config=profile.dev.{setting}")));
    // `cargo run` sets these for this program, and some build scripts run again if they change.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|it| name.to_string_lossy().starts_with(it))
        {
            cargo.env_remove(name);
        }
    }
    let status = cargo.env("CARGO_INCREMENTAL", "1").current_dir(root()).status();
    if !status.context("cannot run cargo")?.success() {
        bail!("the build has failed; see the messages above{}", copy.advice_if_outdated());
    }
    let own = target.join("programs").join(format!("{:016x}", hash(&copy.dir)));
    fs::create_dir_all(&own)?;
    let (built, program) = (target.join("debug").join(package), own.join(name));
    // A running `raftkv dev` could not restart a node after its own file was unlinked.
    let inode = |file: &Path| fs::metadata(file).map(|it| it.ino()).ok();
    if inode(&program) != inode(&built) {
        ignore_missing(fs::remove_file(&program))?;
        fs::hard_link(built, &program)?;
    }
    Ok(program)
}

fn mirror(workspace: &Path, copy: &Copy) -> Result<()> {
    let raft = workspace.join(CRATE);
    fs::create_dir_all(&raft)?;
    let top =
        ["Cargo.toml", "README.md", "benches", "docs", "frontends", "proto", "storage", "tests"];
    let mut links = Vec::from(top.map(PathBuf::from));
    for entry in fs::read_dir(root().join("src"))? {
        links.push(Path::new("src").join(entry?.file_name()));
    }
    for link in links.iter().filter(|it| *it != Path::new(CRATE)) {
        let (original, link) = (root().join(link), workspace.join(link));
        if fs::read_link(&link).ok().as_ref() != Some(&original) {
            ignore_missing(fs::remove_file(&link))?;
            symlink(original, link)?;
        }
    }
    // A copy, so that Cargo cannot change the tracked file.
    write(&workspace.join("Cargo.lock"), read(&root().join("Cargo.lock"))?)?;

    let library = format!("path = \"{}\"", escape(&copy.source("lib.rs"))?);
    let manifest = read(&root().join(CRATE).join("Cargo.toml"))?
        .replace("path = \"lib.rs\"", &library)
        // An unfinished exercise has dozens of unused variables and helpers.
        .replace("[lints]\nworkspace = true", "[lints.rust]\nunused = \"allow\"");
    write(&raft.join("Cargo.toml"), manifest)?;
    // Cargo compares modification times, and so would miss a file that was restored from a backup.
    write(&raft.join("build.rs"), format!("// {:x}\nfn main() {{}}\n", hash(&copy.files()?)))
}

/// Returns a path as the content of a TOML string.
pub(crate) fn escape(path: &Path) -> Result<String> {
    let text = path.to_str().with_context(|| format!("{} is not valid UTF-8", path.display()))?;
    Ok(text.replace('\\', "\\\\").replace('"', "\\\""))
}

pub(crate) fn hash(value: &impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

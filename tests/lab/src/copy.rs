//! The learner's directory.
//!
//! | Entry | Content |
//! |---|---|
//! | `Cargo.toml` | marks the directory as a lab, and lets an editor check the code |
//! | `.cargo` | makes `cargo lab` work within the directory |
//! | `src` | the copy of the Raft crate |
//! | `mine/N` | the learner's version of each file that the Nth `solve` has changed |
//! | `failure.html`, `data` | the output of `check` and `run` |
//!
//! No file records which exercises were started or solved. That is read from the code itself.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, Result, anyhow, bail, ensure};
use raftkv_planted_bugs::tokens::Tokens;

use crate::build::{self, escape};
use crate::exercise::{CRATE, Exercise, Function};
use crate::{read, root, write};

const MARKER: &str = "# Written by `cargo lab start`.";

/// Rust files, by their path below a crate's directory.
pub type Files = BTreeMap<PathBuf, String>;

pub struct Copy {
    /// An absolute path without symbolic links.
    pub dir: PathBuf,
}

/// A file that `solve` replaces.
pub struct Change {
    pub file: PathBuf,
    /// `None` if the learner has deleted the file.
    pub mine: Option<Vec<u8>>,
    /// `None` if the real crate has no such file.
    pub real: Option<String>,
}

/// Returns the files of the real crate.
pub fn real_files() -> Result<Files> {
    let dir = root().join(CRATE);
    let mut names = rust_files(&dir)?;
    names.retain(|name| !name.starts_with("tests"));
    names.into_iter().map(|name| Ok((name.clone(), read(&dir.join(name))?))).collect()
}

/// Returns the paths of the Rust files below a directory, without editors' hidden files.
fn rust_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let (mut files, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = pending.pop() {
        let path = dir.join(&folder);
        for entry in
            fs::read_dir(&path).with_context(|| format!("cannot read {}", path.display()))?
        {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type()?.is_dir() {
                pending.push(folder.join(name));
            } else if name.ends_with(".rs") && !name.starts_with('.') {
                files.push(folder.join(name));
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Resolves the symbolic links in a path whose last components may not exist yet.
fn resolve(path: &Path) -> Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path)?.components() {
        match component {
            Component::ParentDir => drop(resolved.pop()),
            other => resolved.push(other),
        }
        resolved = resolved.canonicalize().unwrap_or(resolved);
    }
    Ok(resolved)
}

impl Copy {
    /// Returns the lab in `dir`, which may not have been started yet.
    fn at(dir: &Path) -> Result<Self> {
        let (dir, root) = (resolve(dir)?, resolve(root())?);
        let top = dir.strip_prefix(&root).ok().map(|inside| inside.iter().next());
        let sources = ".cargo .ci .git .github benches docs frontends proto src storage tests";
        let is_source =
            top.is_some_and(|top| top.is_none_or(|it| sources.split(' ').any(|s| it == s)));
        ensure!(
            !is_source,
            "{} is among raftkv's own sources; choose another --dir",
            dir.display()
        );
        let is_build = dir.starts_with(resolve(&build::target_dir())?);
        ensure!(!is_build, "{} is where the lab builds; choose another --dir", dir.display());
        Ok(Self { dir })
    }

    /// Returns the lab that contains the working directory, or else `lab` in the repository.
    pub fn default_dir() -> PathBuf {
        let current = env::current_dir().unwrap_or_default();
        let mut labs = current.ancestors().map(|dir| Self { dir: dir.into() });
        labs.find(Self::is_started).map_or_else(|| root().join("lab"), |lab| lab.dir)
    }

    /// Returns the lab in `dir`, which must have been started.
    pub fn open(dir: &Path) -> Result<Self> {
        let copy = Self::at(dir)?;
        let place = copy.dir.display();
        let start = copy.command("start 2");
        ensure!(copy.is_started(), "{place} has no lab. Run {start}, or pass another --dir");
        Ok(copy)
    }

    fn is_started(&self) -> bool {
        read(&self.dir.join("Cargo.toml")).is_ok_and(|text| text.contains(MARKER))
    }

    /// Returns a command of `cargo lab` for this lab, as advice for the learner.
    pub fn command(&self, words: &str) -> String {
        if resolve(&Self::default_dir()).is_ok_and(|default| default == self.dir) {
            return format!("`cargo lab {words}`");
        }
        let quoted = self.dir.to_string_lossy().replace('\'', r"'\''");
        format!("`cargo lab {words} --dir '{quoted}'`")
    }

    /// Returns advice if the real crate has changed since it was copied, and else an empty string.
    pub fn advice_if_outdated(&self) -> String {
        let manifest = read(&self.dir.join("Cargo.toml")).unwrap_or_default();
        if origin().is_ok_and(|origin| manifest.contains(&origin)) {
            return String::new();
        }
        format!(
            ".\nThe repository's Raft crate has changed since it was copied, which may be the cause. \
             Start again with another --dir, or let {} save your code and replace the whole copy. \
             That also shows the solutions",
            self.command("solve")
        )
    }

    pub fn source(&self, file: impl AsRef<Path>) -> PathBuf {
        self.dir.join("src").join(file)
    }

    /// Copies the crate unless that was done before, and empties the functions of an exercise.
    /// Changes nothing if one of them is empty already, or has code that the learner has written.
    pub fn start(dir: &Path, exercise: &Exercise) -> Result<Self> {
        let copy = Self::at(dir)?;
        if !copy.is_started() {
            copy.create()?;
        }
        // A missing file holds no work, and an interrupted start leaves some.
        for (file, real) in real_files()? {
            if copy.source(&file).symlink_metadata().is_err() {
                write(&copy.source(file), real)?;
            }
        }
        let mut is_begun = false;
        let files = copy.replace_bodies(exercise, |function, body| {
            is_begun |= is_same(body, &function.empty);
            ensure!(
                is_same(body, &function.real) || is_same(body, &function.empty),
                "{} in {} has your changes, so nothing was replaced.\nTo begin again, run \
                 {} first, which keeps your version, or choose another --dir{}",
                function.name,
                copy.source(&function.file).display(),
                copy.command(&format!("solve {}", exercise.step)),
                copy.advice_if_outdated()
            );
            Ok(&function.empty)
        })?;
        // Once an exercise has begun, a function that equals the real one is the learner's answer.
        if !is_begun {
            files.iter().try_for_each(|(file, text)| write(&copy.source(file), text))?;
        }
        Ok(copy)
    }

    fn create(&self) -> Result<()> {
        let place = self.dir.display();
        match fs::read_dir(&self.dir).map(|mut entries| entries.next().is_none()) {
            Ok(true) => {}
            Ok(false) => bail!("{place} is not empty, and is not a lab; choose another --dir"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => bail!("cannot use {place} as a directory: {error}"),
        }
        self.write_settings()
    }

    /// Writes the files for Cargo and for an editor. Call it when `src` is a new copy.
    pub fn write_settings(&self) -> Result<()> {
        write(&self.dir.join("Cargo.toml"), editor_manifest()?)?;
        // The repository's alias would look for its package in that manifest. An alias that
        // overrides it must be a string too, and Cargo splits that string at white space.
        let manifest = escape(&root().join("Cargo.toml"))?;
        if !manifest.contains(char::is_whitespace) {
            let alias = format!("run --quiet --manifest-path {manifest} --package raftkv-lab --");
            write(&self.dir.join(".cargo/config.toml"), format!("[alias]\nlab = \"{alias}\"\n"))?;
        }
        for name in [".rustfmt.toml", "rust-toolchain.toml"] {
            write(&self.dir.join(name), read(&root().join(name))?)?;
        }
        Ok(())
    }

    /// Returns the files of an exercise, with each function's body replaced as `replace` says.
    fn replace_bodies<'a>(
        &self,
        exercise: &'a Exercise,
        mut replace: impl FnMut(&'a Function, &str) -> Result<&'a str>,
    ) -> Result<Files> {
        let mut files = Files::new();
        for function in &exercise.functions {
            let path = self.source(&function.file);
            let mut text = files.remove(&function.file).map_or_else(|| read(&path), Ok)?;
            let body = find_body(&text, &function.name).map_err(|cause| {
                anyhow!(
                    "cannot find the function {} in {}, so nothing was replaced: {cause}.\n\
                     Correct the file, or restore the whole copy with {}",
                    function.name,
                    path.display(),
                    self.command("solve")
                )
            })?;
            text.replace_range(body.clone(), replace(function, &text[body])?);
            files.insert(function.file.clone(), text);
        }
        Ok(files)
    }

    /// Returns the changes that give one exercise, or the whole copy, the real code.
    pub fn solution(&self, exercise: Option<&Exercise>) -> Result<Vec<Change>> {
        let mut files = BTreeMap::new();
        let real = match exercise {
            Some(exercise) => self.replace_bodies(exercise, |function, _| Ok(&function.real))?,
            None => {
                let present = rust_files(&self.source("")).unwrap_or_default();
                files.extend(present.into_iter().map(|file| (file, None)));
                real_files()?
            }
        };
        files.extend(real.into_iter().map(|(file, text)| (file, Some(text))));
        let mut changes = Vec::new();
        for (file, real) in files {
            let path = self.source(&file);
            let mine = match fs::read(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                mine => Some(mine.with_context(|| format!("cannot read {}", path.display()))?),
            };
            if mine.as_deref() != real.as_deref().map(str::as_bytes) {
                changes.push(Change { file, mine, real });
            }
        }
        Ok(changes)
    }

    /// Saves the learner's version of the files in a new directory, and then changes them. Returns
    /// that directory.
    pub fn apply(&self, changes: &[Change]) -> Result<PathBuf> {
        let mut numbered = (1_u32..).map(|number| self.dir.join(format!("mine/{number}")));
        let backup = numbered.find(|it| !it.exists()).expect("the numbers do not end");
        for Change { file, mine, .. } in changes {
            mine.iter().try_for_each(|mine| write(&backup.join(file), mine))?;
        }
        for Change { file, real, .. } in changes {
            match real {
                Some(real) => write(&self.source(file), real)?,
                None => fs::remove_file(self.source(file))?,
            }
        }
        Ok(backup)
    }

    /// Returns the content of each Rust file. An invalid byte is left for the compiler to report.
    pub fn files(&self) -> Result<Files> {
        let text = |name: PathBuf| {
            let path = self.source(&name);
            let bytes =
                fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            Ok((name, String::from_utf8_lossy(&bytes).into_owned()))
        };
        rust_files(&self.source(""))?.into_iter().map(text).collect()
    }

    /// Returns the file and line of each `todo!` outside comments.
    pub fn unfinished(&self) -> Result<Vec<String>> {
        let mut places = Vec::new();
        for (file, text) in self.files()?.iter().filter(|(_, text)| text.contains("todo!")) {
            let found = Tokens::parse(text).map(|tokens| tokens.find("todo!")).unwrap_or_default();
            let lines = found.iter().map(|range| text[..range.start].matches('\n').count() + 1);
            places.extend(lines.map(|line| format!("{}:{line}", self.source(file).display())));
        }
        Ok(places)
    }
}

fn find_body(source: &str, function: &str) -> Result<Range<usize>> {
    let tokens = Tokens::parse(source).context("a bracket or a quote is not closed")?;
    match &Vec::from_iter(tokens.bodies(function))[..] {
        [body] => Ok(body.clone()),
        bodies => bail!("the file has {} functions of that name", bodies.len()),
    }
}

/// Ignores white space, which an editor may change without being asked.
fn is_same(one: &str, other: &str) -> bool {
    one.split_whitespace().eq(other.split_whitespace())
}

/// Returns the manifest's line that identifies the version of the real crate.
fn origin() -> Result<String> {
    Ok(format!("# The copied files had the hash {:016x}.", build::hash(&real_files()?)))
}

/// Returns a manifest with the real crate's dependencies that works outside the workspace.
fn editor_manifest() -> Result<String> {
    let workspace = read(&root().join("Cargo.toml"))?;
    let setting = |name: &str| {
        let line = workspace.lines().find(|line| line.starts_with(&format!("{name} = ")));
        line.with_context(|| format!("Cargo.toml does not set {name}"))
    };
    let mut text = format!(
        "{MARKER} This file is for your editor: `cargo lab` builds\n\
         # your code with the dependencies of the real crate.\n{}\n\n[workspace]\n\n\
         [package]\nname = \"raftkv-raft\"\n{}\n\n[dependencies]\n",
        origin()?,
        setting("edition")?
    );
    let manifest = read(&root().join(CRATE).join("Cargo.toml"))?;
    let dependencies = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    for name in dependencies.map_while(|line| line.strip_suffix(".workspace = true")) {
        let absolute = format!("path = \"{}/", escape(root())?);
        text += &(setting(name)?.replace("path = \"", &absolute) + "\n");
    }
    Ok(text)
}

//! The command line of `cargo lab`.

use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, Subcommand};
use raftkv_lab::copy::{Change, Copy};
use raftkv_lab::{build, exercise, page, read, root, write};
use similar::TextDiff;

/// Write parts of Raft yourself, in a copy of raftkv's Raft crate, and let a model checker find
/// your bugs. See docs/internals/lab.md.
#[derive(Parser)]
#[command(bin_name = "cargo lab")]
struct Args {
    /// Directory of your copy [default: the copy that you are in, or `lab` in the repository]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Copy the Raft crate, and empty the functions of one exercise
    Start {
        /// Number or name of the exercise; without it, the exercises are listed
        step: Option<String>,
    },
    /// Build your copy, and check its progress and safety
    Check,
    /// Show how your code differs from the real code, save yours, and apply the real code
    Solve {
        /// Replace only the functions of this exercise [default: the whole copy]
        step: Option<String>,
        /// Do not ask before the real code is shown on a terminal
        #[arg(long, short)]
        yes: bool,
    },
    /// Run `raftkv dev` on your Raft, with its data in DIR/data
    Run {
        /// Flags for `raftkv dev`, such as `--nodes 5`
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        flags: Vec<OsString>,
    },
}

fn main() -> ExitCode {
    let Args { dir, command } = Args::parse();
    let dir = dir.unwrap_or_else(Copy::default_dir);
    let result = match command {
        Action::Start { step } => start(&dir, step.as_deref()),
        Action::Check => check(&dir),
        Action::Solve { step, yes } => solve(&dir, step.as_deref(), yes),
        Action::Run { flags } => run(&dir, &flags),
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    })
}

/// Prints a line. Unlike `println!`, this does not panic if the reader of a pipe has gone.
fn say(text: impl AsRef<str>) {
    let _ = writeln!(io::stdout(), "{}", text.as_ref());
}

fn start(dir: &Path, step: Option<&str>) -> Result<ExitCode> {
    let Some(step) = step else {
        let exercises = exercise::list(&exercise::load_all()?);
        bail!("name an exercise, as in `cargo lab start 2`:\n{exercises}");
    };
    let exercise = exercise::find(step)?;
    let copy = Copy::start(dir, &exercise)?;
    if copy.dir.starts_with(root().join("target")) {
        eprintln!("warning: `cargo clean` would delete {}", copy.dir.display());
    }
    let unfinished = copy.unfinished()?;
    say(format!("Exercise {}: {}\n", exercise.step, exercise.title));
    say(format!("Replace each todo!() with your code:\n  {}\n", unfinished.join("\n  ")));
    say(format!("Then run {}.", copy.command("check")));
    Ok(ExitCode::SUCCESS)
}

fn check(dir: &Path) -> Result<ExitCode> {
    let copy = Copy::open(dir)?;
    let html = copy.dir.join("failure.html");
    // An earlier failure must not be mistaken for the result of this check.
    let _ = fs::remove_file(&html);
    eprintln!("Building {}", copy.source("").display());
    let name = format!("checker-{}", process::id());
    let checker = build::program(&copy, "raftkv-lab-checker", &name)?;
    let file = checker.with_extension("json");
    let status = Command::new(&checker).arg(&file).status().context("cannot run the checker")?;
    let trace = read(&file);
    let _ = [file, checker].map(fs::remove_file);
    match status.code() {
        Some(0) => {
            say(format!("Passed. {} starts a cluster on your code.", copy.command("run")));
            Ok(ExitCode::SUCCESS)
        }
        Some(1) => {
            write(&html, page::render(&trace?)?)?;
            say(format!("\nTo watch this run, open {} in a browser.", html.display()));
            Ok(ExitCode::FAILURE)
        }
        _ => bail!("the check has no result ({status})"),
    }
}

/// Asks a question if the command runs on a terminal. Without a terminal, the answer is yes.
fn confirm(question: &str) -> Result<bool> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(true);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

fn solve(dir: &Path, step: Option<&str>, is_confirmed: bool) -> Result<ExitCode> {
    let copy = Copy::open(dir)?;
    let changes = copy.solution(step.map(exercise::find).transpose()?.as_ref())?;
    let question = "This shows the answer, and replaces your code after saving it. Continue?";
    if !changes.is_empty() && !is_confirmed && !confirm(question)? {
        say("Nothing was changed.");
        return Ok(ExitCode::FAILURE);
    }
    let backup = copy.apply(&changes)?;
    if step.is_none() {
        copy.write_settings()?;
    }
    if changes.is_empty() {
        say("Your copy already has the real code.");
        return Ok(ExitCode::SUCCESS);
    }
    for Change { file, mine, real } in &changes {
        let mine = String::from_utf8_lossy(mine.as_deref().unwrap_or_default());
        let real = real.as_deref().unwrap_or_default();
        let [old, new] = ["yours", "real"].map(|side| format!("{side}/{}", file.display()));
        say(TextDiff::from_lines(&*mine, real).unified_diff().header(&old, &new).to_string());
    }
    say(format!("The real code is applied. Your version is in {}.", backup.display()));
    Ok(ExitCode::SUCCESS)
}

fn run(dir: &Path, flags: &[OsString]) -> Result<ExitCode> {
    let has_flag =
        |name: &str| flags.iter().any(|it| it.to_string_lossy().split('=').next() == Some(name));
    ensure!(!has_flag("--dir"), "put --dir before the flags for `raftkv dev`");
    let copy = Copy::open(dir)?;
    let unfinished = copy.unfinished()?;
    ensure!(unfinished.is_empty(), "a node would panic at todo!():\n  {}", unfinished.join("\n  "));
    eprintln!("Building raftkv on {}. The first build takes minutes.", copy.source("").display());
    let mut server = Command::new(build::program(&copy, "raftkv", "raftkv")?);
    let error = server.arg("dev").arg("--data-dir").arg(copy.dir.join("data")).args(flags).exec();
    Err(error).context("cannot start raftkv")
}

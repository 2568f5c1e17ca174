//! The program behind `cargo lab check`. It is linked with the learner's copy of the Raft crate.
//!
//! It checks progress and then safety, and prints the result. On a failure it writes the trace to
//! the file that its argument names, and exits with status 1. Status 2 means that it has no trace.
//!
//! The learner's code runs only in child processes (`worker.rs`), because it may print on every
//! call, or never return. The first failure is repeated in a new process, so that the learner sees
//! the output of that run alone.

#![allow(clippy::unwrap_used, reason = "a worker's panic is reported to the learner")]

mod cases;
mod guard;
mod load;
mod properties;
mod requests;
mod run;
mod scenarios;
mod search;
mod story;
mod worker;

use std::error::Error;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs, io};

use serde_json::{Value, json};

use cases::Stage;

/// How many lines of the learner's own output are shown.
const OUTPUT_LINES_MAX: usize = 60;
const NOT_DETERMINISTIC: &str = "Your code behaved differently when the same run was repeated. It \
    must depend only on its inputs: use no clock, random numbers, static variables or HashMap.";

type Fallible<T> = Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let mut arguments = env::args_os().skip(1);
    let file = PathBuf::from(arguments.next().expect("usage: raftkv-lab-checker FILE"));
    if let Some(order) = arguments.next() {
        worker::work(&serde_json::from_slice(order.as_encoded_bytes()).unwrap(), file);
    }
    match check(&file) {
        Ok(status) => status,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Prints a line. Unlike `println!`, this does not panic if the reader of a pipe has gone.
fn say(text: &str) {
    let _ = writeln!(io::stdout(), "{text}");
}

fn check(file: &Path) -> Fallible<ExitCode> {
    for stage in [Stage::Progress, Stage::Safety] {
        let order = json!({ "cases": cases::numbers(stage) });
        let mut result = delegate(file, &order, None)?;
        // An overloaded machine can stall correct code too, but hardly twice.
        if !result["endless"].is_null() {
            result = delegate(file, &order, None)?;
        }
        // The guard reports the input with this key as a violation, and does not run it again.
        let endless = result["endless"].take();
        if !endless.is_null() {
            let order = json!({ "cases": [result["case"]], "endless": endless });
            result = delegate(file, &order, None)?;
        }
        if let Some(states) = result["states"].as_u64().filter(|_| endless.is_null()) {
            say(&format!("{stage}: passed in {states} states"));
            if result["incomplete"] == true {
                say("Your code has so many states that the longest runs were not tried.");
            }
            continue;
        }
        result["choices"].as_array().ok_or(NOT_DETERMINISTIC)?;
        result["endless"] = endless;
        explain(file, &result)?;
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Repeats a failed run, prints its report, and leaves its trace in `file`.
fn explain(file: &Path, failure: &Value) -> Fallible<()> {
    let mut output = Vec::new();
    let replay = delegate(file, failure, Some(&mut output))?;
    let Some(report) = replay["report"].as_str() else {
        let violation = failure["violation"].as_str().unwrap_or_default();
        return Err(format!("{violation}.\n{NOT_DETERMINISTIC}").into());
    };
    let output = String::from_utf8_lossy(&output);
    let lines = Vec::from_iter(output.lines());
    if !lines.is_empty() {
        let shown = &lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..];
        say(&format!("The end of your code's output in this run:\n  {}\n", shown.join("\n  ")));
    }
    say(report);
    Ok(fs::write(file, replay["trace"].to_string())?)
}

/// Runs a worker process, and returns the result that it has written to `file`. What the process
/// prints is appended to `output`, or discarded.
fn delegate(file: &Path, order: &Value, output: Option<&mut Vec<u8>>) -> Fallible<Value> {
    fs::write(file, "")?;
    let mut command = Command::new(env::current_exe()?);
    command.arg(file).arg(order.to_string()).stdin(Stdio::null());
    let status = if let Some(output) = output {
        let (mut reader, writer) = io::pipe()?;
        let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The command holds the pipe's writing ends open.
        drop(command);
        reader.read_to_end(output)?;
        child.wait()?
    } else {
        command.stdout(Stdio::null()).stderr(Stdio::null()).status()?
    };
    let result: Value = serde_json::from_slice(&fs::read(file)?).map_err(|_| {
        format!(
            "the process that runs your code has ended early ({status}). \
             Does your code exit, abort, or ask for a huge allocation?"
        )
    })?;
    match result["crash"].as_str() {
        Some(panic) => {
            Err(format!("the checker cannot handle what your code does: {panic}").into())
        }
        None => Ok(result),
    }
}

//! Output of the administrative commands: results on standard output, progress on standard error.
//!
//! A closed pipe is ignored: a command has had its effect whether or not its output is read.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftkv_api_client as api_client;
use raftkv_config::sources::secret::hide_credentials;
use serde_json::{Value, json};

use crate::runtime::Signals;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the progress lines of other threads out of a question.
static IS_ASKING: AtomicBool = AtomicBool::new(false);

/// The result of a command, for people and for `--json`.
#[derive(Debug)]
pub(crate) struct Report {
    pub text: String,
    pub json: Value,
}

/// An error with its own code for `--json`.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct CodedError {
    pub(crate) code: String,
    pub(crate) message: String,
}

impl CodedError {
    pub(crate) fn of(error: &anyhow::Error) -> Self {
        let own = error.downcast_ref::<Self>().map(|error| error.code.as_str());
        let code = own.or_else(|| error.downcast_ref().map(api_client::Error::code));
        Self { code: code.unwrap_or("failed").to_owned(), message: with_causes(error) }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { code: "usage".to_owned(), message: message.into() }
    }

    pub(crate) fn is_usage(&self) -> bool {
        self.code == "usage"
    }
}

/// Prints a command's report. With `--json` an error is printed too, and in any case returned.
pub(crate) fn finish(is_json: bool, result: anyhow::Result<Report>) -> anyhow::Result<()> {
    match &result {
        Ok(report) if is_json => print_line(&report.json),
        Ok(report) => print_line(&report.text),
        Err(error) if is_json => print_line(error_json(error)),
        Err(_) => {}
    }
    result.map(drop)
}

/// Returns an error in the form that the HTTP API uses.
pub(crate) fn error_json(error: &anyhow::Error) -> Value {
    let CodedError { code, message } = CodedError::of(error);
    json!({ "error": code, "message": message })
}

/// Returns an error and its causes in one line, without the causes that it already quotes, and
/// without the credentials of any URL in the process' arguments or variables.
pub(crate) fn with_causes(error: &anyhow::Error) -> String {
    let line = error.chain().skip(1).fold(error.to_string(), |line, cause| {
        let cause = cause.to_string();
        if line.contains(&cause) { line } else { format!("{line}: {cause}") }
    });
    let variables = std::env::vars_os().filter(|(name, _)| name.as_bytes().starts_with(b"RAFTKV_"));
    let inputs =
        crate::arguments::original().iter().cloned().chain(variables.map(|(_, value)| value));
    inputs.fold(line, |line, input| hide_credentials(line, &input.to_string_lossy()))
}

pub(crate) fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints a line on standard error.
pub(crate) fn print_note(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Returns whether a person reads the output and types the input, so that a command may ask.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()
}

/// Asks a question on the terminal, and returns the answer in lower case.
pub(crate) async fn ask(question: &str) -> anyhow::Result<String> {
    let mut signals = Signals::install()?;
    IS_ASKING.store(true, Ordering::Relaxed);
    let _ = write!(io::stderr(), "{question} ");
    let read = tokio::task::spawn_blocking(|| io::stdin().lines().next().transpose());
    let answer = signals.interrupt(read).await;
    IS_ASKING.store(false, Ordering::Relaxed);
    Ok(answer???.unwrap_or_default().trim().to_lowercase())
}

/// Rate-limited progress lines. Short work prints none.
#[derive(Debug)]
pub(crate) struct Progress {
    started: Instant,
    due: Instant,
}

impl Progress {
    pub(crate) fn start() -> Self {
        let started = Instant::now();
        Self { started, due: started + PROGRESS_INTERVAL / 2 }
    }

    /// Prints `state` and the elapsed time, if a line is due.
    pub(crate) fn update(&mut self, state: impl Display) {
        let now = Instant::now();
        if now >= self.due {
            self.due = now + PROGRESS_INTERVAL;
            if !IS_ASKING.load(Ordering::Relaxed) {
                print_note(format_args!("{state} ({} s)", (now - self.started).as_secs()));
            }
        }
    }

    /// Awaits `work`, and prints `state` whenever a line is due.
    pub(crate) async fn during<T>(&mut self, state: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout_at(self.due.into(), &mut work).await {
                Ok(result) => return result,
                Err(_) => self.update(state),
            }
        }
    }
}

/// Writes a word as a shell takes it.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,+@%".contains(&byte);
    if !word.is_empty() && word.bytes().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

//! The `raftkv` binary: parses the command line, runs the subcommand and prints any error.

use std::io::Write;
use std::process::ExitCode;

use clap::Parser;
use raftkv::allocator::Allocator;
use raftkv::cli::Cli;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() => {
            print_error(&one_line(&error.to_string()));
            return ExitCode::from(2);
        }
        // --help or --version.
        Err(error) => error.exit(),
    };
    match cli.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&with_causes(&error));
            ExitCode::FAILURE
        }
    }
}

/// Prints an error. Unlike `eprintln!`, does not panic if standard error is closed.
fn print_error(error: &str) {
    let _ = writeln!(std::io::stderr(), "raftkv: {error}");
}

/// Returns an error and its causes in one line, but for causes that it has named itself.
fn with_causes(error: &anyhow::Error) -> String {
    error.chain().skip(1).fold(error.to_string(), |line, cause| {
        let cause = cause.to_string();
        if line.contains(&cause) { line } else { format!("{line}: {cause}") }
    })
}

/// Returns what is wrong with the command line, without the usage that follows it.
fn one_line(error: &str) -> String {
    let message = error.split("\n\nUsage:").next().unwrap_or(error);
    let message = message.split("\n\nFor more information").next().unwrap_or(message);
    let message = message.strip_prefix("error: ").unwrap_or(message);
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}

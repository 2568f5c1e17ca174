//! `raftkv completions`: prints a shell's completion script, generated from the flag definitions.

use std::io::{ErrorKind, Write};

use anyhow::Context;
use clap::Command;
use clap_complete::Shell;

/// The arguments of `raftkv completions`.
#[derive(Clone, Debug, clap::Args)]
pub struct CompletionsArgs {
    /// The shell. To try it in bash, run `source <(raftkv completions bash)`
    #[arg(value_enum)]
    shell: Shell,
}

/// Prints the script for `program`.
pub fn run(args: &CompletionsArgs, mut program: Command) -> anyhow::Result<()> {
    // The generator panics on a write error, so it gets a buffer.
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(args.shell, &mut program, name, &mut script);
    match std::io::stdout().write_all(&script) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result.context("cannot write to standard output"),
    }
}

//! `raftkv man`: writes one manual page per subcommand, generated from the flag definitions.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Command;
use clap_mangen::Man;

/// The sections of raftkv(1) that no flag definition supplies.
const MAIN_PAGE_SECTIONS: &str = include_str!("man.roff");

/// The arguments of `raftkv man`.
#[derive(Clone, Debug, clap::Args)]
pub struct ManArgs {
    /// Directory for the pages, such as /usr/local/share/man/man1; created if missing
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Writes the pages for `program`.
pub fn run(args: &ManArgs, program: Command) -> anyhow::Result<()> {
    fs::create_dir_all(&args.out)
        .with_context(|| format!("cannot create {}", args.out.display()))?;
    let mut program = program.disable_help_subcommand(true);
    // Gives the subcommands their full names and the global flags.
    program.build();
    write_pages(&program, MAIN_PAGE_SECTIONS, &args.out)
}

fn write_pages(command: &Command, last_sections: &str, out: &Path) -> anyhow::Result<()> {
    let source = concat!("raftkv ", env!("CARGO_PKG_VERSION"));
    // The pointer from -h to --help does not apply here, and roff would reflow the examples.
    let shown = command.clone().after_help(None::<&str>).after_long_help(None::<&str>);
    // An empty date would be left out of the title line, and shift the fields after it.
    let man = Man::new(shown).date("\"\"").source(source).manual("raftkv Manual");
    let mut page = Vec::new();
    man.render(&mut page)?;
    page.extend(last_sections.as_bytes());
    let path = out.join(man.get_filename());
    fs::write(&path, page).with_context(|| format!("cannot write {}", path.display()))?;
    let mut subcommands = command.get_subcommands().filter(|command| !command.is_hide_set());
    subcommands.try_for_each(|command| write_pages(command, ".SH SEE ALSO\n.BR raftkv (1)\n", out))
}

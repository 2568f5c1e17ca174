//! Tests of the help of all subcommands, and the generator of `docs/reference/flags.md`.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use raftkv_test_support::manual::{check_section, table};

use crate::help::EXAMPLES;
use crate::{Program, invocation};

/// Returns the program, followed by its subcommands at every depth.
fn all_commands() -> Vec<Command> {
    let mut program = invocation::definition::<Program>().disable_help_subcommand(true);
    program.build();
    let (mut pending, mut commands) = (vec![program], Vec::new());
    while let Some(command) = pending.pop() {
        pending.extend(command.get_subcommands().cloned());
        commands.push(command);
    }
    commands
}

#[test]
fn every_node_flag_is_in_a_group_and_node_comes_first() {
    let program = invocation::definition::<Program>();
    for name in ["serve", "dev"] {
        let command = program.find_subcommand(name).unwrap();
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            assert!(arg.get_help_heading().is_some(), "{name}: list {} in GROUPS", arg.get_id());
        }
        assert_eq!(command.get_arguments().find_map(Arg::get_help_heading), Some("Node"));
    }
}

#[test]
fn every_proxy_flag_is_in_a_group_and_its_file_is_not_that_of_a_node() {
    let program = invocation::definition::<Program>();
    let proxy = program.find_subcommand("proxy").unwrap();
    for arg in proxy.get_opts() {
        assert!(arg.get_help_heading().is_some(), "list {} in PROXY_GROUPS", arg.get_id());
        assert_ne!(arg.get_env(), Some("RAFTKV_CONFIG".as_ref()));
    }
}

#[test]
fn archive_and_tls_headings_hold_exactly_their_flags() {
    for command in all_commands() {
        for arg in command.get_arguments() {
            for (heading, prefix) in [("Archive", "archive"), ("TLS", "tls")] {
                let is_under = arg.get_help_heading() == Some(heading);
                let belongs = arg.get_long().is_some_and(|name| name.starts_with(prefix));
                assert_eq!(is_under, belongs, "{command} {arg}: {heading}");
            }
        }
    }
}

#[test]
fn short_help_fits_two_screens() {
    for command in all_commands() {
        let help = command.term_width(100).render_help().to_string();
        assert!(help.lines().count() <= 50, "{help}");
    }
}

#[test]
fn manual_describes_flags_that_short_help_omits() {
    let serve = all_commands().into_iter().find(|it| it.get_name() == "serve").unwrap();
    let mut page = Vec::new();
    clap_mangen::Man::new(serve).render(&mut page).unwrap();
    assert!(String::from_utf8(page).unwrap().contains("Region of the bucket"));
}

/// Returns the examples at the end of a command's `--help`, without their indentation.
fn examples(command: &Command) -> String {
    let help = command.clone().term_width(100).render_long_help().to_string();
    let examples = help.split_once("Examples:\n").map_or("", |(_, examples)| examples);
    let lines = examples.trim_end().lines().map(|line| line.strip_prefix("  ").unwrap_or(line));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns a name such as `raftkv cluster status`. The program must have been built.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

#[test]
fn every_subcommand_has_an_example() {
    for command in all_commands() {
        let name = full_name(&command);
        assert!(examples(&command).contains(&format!("\n{name}")), "add {name} to examples.txt");
    }
}

#[test]
fn every_example_parses_and_fits_the_help() {
    // The help indents each line by two columns, and wraps it at the width of the terminal.
    assert_eq!(EXAMPLES.lines().find(|line| line.len() + 2 > 80), None);
    for example in EXAMPLES.split("\n\n") {
        let (_, line) = example.split_once('\n').unwrap();
        // A configuration file supplies the required flags.
        let line = line
            .replace("serve --config", "serve --node-id A --data-dir data --config")
            .replace("restore --config", "restore FILE --node-id A --data-dir data --config");
        let words = line.split_whitespace().filter(|it| *it != "\\").take_while(|it| *it != ">");
        if let Err(error) = invocation::definition::<Program>().try_get_matches_from(words) {
            panic!("{line}\n{error}");
        }
    }
}

/// Returns the cells that describe a flag or a positional argument.
fn flag_row(arg: &Arg) -> Vec<String> {
    let mut names = format!("`{arg}`");
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        names += &format!(", `--{alias}`");
    }
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let help = help.replace('\n', " ");
    // A default that is computed at run time is described at the end of the help.
    let described = help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: "));
    let (meaning, default) = described.unwrap_or((help.as_str(), ""));
    let (mut meaning, mut default) = (meaning.to_owned(), default.to_owned());
    if arg.get_action().takes_values() {
        for value in arg.get_default_values().iter().filter(|value| !value.is_empty()) {
            default += &format!("`{}`", value.to_string_lossy());
        }
        for choice in arg.get_possible_values().iter().filter(|choice| !choice.is_hide_set()) {
            let help = choice.get_help().map(|help| format!(": {help}")).unwrap_or_default();
            meaning += &format!("<br>`{}`{help}", choice.get_name());
        }
    }
    let variable = arg.get_env().map(|name| format!("`{}`", name.to_string_lossy()));
    vec![names, meaning, default, variable.unwrap_or_default()]
}

fn link(command: &Command) -> String {
    let name = full_name(command);
    format!("[`{name}`](#{})", name.replace(' ', "-"))
}

/// The generated part of the page of flags.
#[derive(Default)]
struct FlagPage {
    text: String,
    /// For each table, a link to the first command that has it. Later commands refer to that one.
    first_uses: BTreeMap<String, String>,
}

impl FlagPage {
    fn add_subcommands(&mut self, parent: &Command, level: usize) {
        let row = |it: &Command| vec![link(it), it.get_about().unwrap().to_string()];
        let rows: Vec<_> = parent.get_subcommands().map(row).collect();
        self.text += &format!("{}\n", table(&["Command", "Purpose"], &rows));
        for command in parent.get_subcommands() {
            self.text += &format!(
                "{} `{}`\n\n{}.\n\n```text\n{}\n```\n\n```sh\n{}\n```\n\n",
                "#".repeat(level),
                full_name(command),
                command.get_long_about().or(command.get_about()).unwrap(),
                command.clone().render_usage(),
                examples(command),
            );
            self.add_flags(command, parent);
            if command.has_subcommands() {
                self.add_subcommands(command, level + 1);
            }
        }
    }

    fn add_flags(&mut self, command: &Command, parent: &Command) {
        let inherited: Vec<&Arg> = parent.get_arguments().filter(|it| it.is_global_set()).collect();
        let mut args: Vec<&Arg> = command.get_arguments().collect();
        args.retain(|arg| !arg.is_hide_set() && arg.get_long() != Some("help"));
        args.retain(|arg| inherited.iter().all(|it| it.get_id() != arg.get_id()));
        while let Some(heading) = args.first().copied().map(Arg::get_help_heading) {
            let group = args.extract_if(.., |arg| arg.get_help_heading() == heading);
            let rows: Vec<_> = group.map(flag_row).collect();
            let headings = [heading.unwrap_or("Argument"), "Meaning", "Default", "Variable"];
            let flags = table(&headings, &rows);
            self.text += &match heading.zip(self.first_uses.get(&flags)) {
                Some((heading, first)) => format!("**{heading}:** the same flags as {first}.\n\n"),
                None => format!("{flags}\n"),
            };
            self.first_uses.entry(flags).or_insert_with(|| link(command));
        }
        if !inherited.is_empty() {
            self.text += &format!("The flags of {} apply too.\n\n", link(parent));
        }
    }
}

#[test]
fn flag_page_is_up_to_date() {
    let mut page = FlagPage::default();
    page.add_subcommands(&all_commands()[0], 2);
    check_section("flags.md", "flags", |_| format!("\n{}", page.text));
}

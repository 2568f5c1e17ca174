//! Help layout: groups a node's flags by task, and keeps rare flags out of `-h`.
//!
//! Clap orders headings by declaration, but the argument structs are public and are not divided by
//! task, so a table gives the layout.

use clap::{Arg, Command};

/// The headings of `serve` and `dev` and their flags, in display order. `*` matches any suffix.
const GROUPS: &[(&str, &str)] = &[
    ("Node", "node-id nodes data-dir config host resp-port http-port grpc-port console-port"),
    ("Membership", "grpc-peers join auto-join learner replace-dead-after advertise-host"),
    ("Client routing", "routing resp-peers http-peers sentinel-*"),
    ("Access control", "requirepass* aclfile insecure-listen"),
    ("TLS", "tls*"),
    ("Credentials for joining", "user password*"),
    ("Resource limits", "maxmemory node-memory max-value-bytes watch-history script-* io-threads"),
    ("Logging", "log log-format"),
    ("Raft", "read-mode election-timeout-ms priority"),
    ("Storage", "repair snapshot-log-bytes wal-segment-bytes"),
    ("Backups", "backup-*"),
    ("Archive", "archive*"),
];

/// The flags that a shortened `-h` lists, beside those without a heading.
const COMMON: &str = "node-id nodes data-dir config host resp-port http-port grpc-port \
                      console-port grpc-peers join routing requirepass-file tls to-time to-index";

/// The `-h` of a command with more arguments than this is shortened.
const UNABRIDGED_ARGS_MAX: usize = 10;

/// Puts the flags of `serve` or `dev` under their headings.
pub(super) fn group_by_task(mut command: Command) -> Command {
    let mut layout = Vec::new();
    for &(heading, patterns) in GROUPS {
        for pattern in patterns.split(' ') {
            let flags = command.get_arguments().filter(|arg| is_named(arg, pattern));
            layout.extend(flags.map(|arg| (arg.get_id().clone(), heading)));
        }
    }
    for (position, (id, heading)) in layout.into_iter().enumerate() {
        // `mut_arg` moves the flag to the end, which orders the headings.
        command = command.mut_arg(id, |arg| arg.help_heading(heading).display_order(position));
    }
    command
}

/// Replaces the rare flags in each subcommand's `-h` with a pointer to `--help`.
pub(super) fn shorten(command: Command) -> Command {
    let command = command.mut_subcommands(shorten);
    let rare = command.get_arguments().filter(|arg| is_rare(arg));
    let mut headings: Vec<_> = rare.filter_map(Arg::get_help_heading).collect();
    headings.dedup();
    if headings.is_empty() || command.get_arguments().count() <= UNABRIDGED_ARGS_MAX {
        return command;
    }
    let pointer = format!("See --help for more flags: {}.", headings.join(", "));
    command.after_help(pointer).after_long_help("").mut_args(|arg| {
        if !is_rare(&arg) {
            return arg;
        }
        // The manual page describes such a flag only if it has a long help.
        let text = arg.get_long_help().or(arg.get_help()).cloned().unwrap_or_default();
        arg.long_help(text).hide_short_help(true)
    })
}

fn is_rare(arg: &Arg) -> bool {
    arg.get_help_heading().is_some() && !COMMON.split(' ').any(|name| is_named(arg, name))
}

fn is_named(arg: &Arg, pattern: &str) -> bool {
    arg.get_long().is_some_and(|name| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Program, invocation};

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
    fn every_node_flag_is_in_one_group_and_node_comes_first() {
        let program = invocation::definition::<Program>();
        for name in ["serve", "dev"] {
            let command = program.find_subcommand(name).unwrap();
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                let patterns = GROUPS.iter().flat_map(|(_, patterns)| patterns.split(' '));
                let count = patterns.filter(|pattern| is_named(arg, pattern)).count();
                assert_eq!(count, 1, "{name}: list {} once in GROUPS", arg.get_id());
            }
            assert_eq!(command.get_arguments().find_map(Arg::get_help_heading), Some("Node"));
        }
    }

    #[test]
    fn archive_and_tls_headings_hold_exactly_their_flags() {
        for command in all_commands() {
            for arg in command.get_arguments() {
                for (heading, pattern) in [("Archive", "archive*"), ("TLS", "tls*")] {
                    let is_under = arg.get_help_heading() == Some(heading);
                    assert_eq!(is_under, is_named(arg, pattern), "{command} {arg}: {heading}");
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
}

//! Help layout: groups a node's flags by task, keeps rare flags out of `-h`, and adds examples.
//!
//! Clap orders headings by declaration, but the argument structs are public and are not divided by
//! task, so a table gives the layout.

use clap::{Arg, Command};

/// The headings of `serve` and `dev` and their flags, in display order. `*` matches any suffix.
const GROUPS: &[(&str, &str)] = &[
    ("Node", "node-id nodes data-dir config check host resp-port http-port grpc-port console-port"),
    (
        "Membership",
        "grpc-peers join auto-join learner replace-dead-after site advertise-host \
         allow-unlisted-voters",
    ),
    ("Shards", "shard* replace-shard* strict-slots"),
    ("Client routing", "routing resp-peers http-peers sentinel-*"),
    ("Access control", "requirepass* aclfile insecure-listen"),
    ("TLS", "tls*"),
    ("Credentials for joining", "user password*"),
    ("Resource limits", "maxmemory node-memory max-value-bytes watch-history script-* io-threads"),
    ("Cache", "cache-* maxmemory-policy"),
    ("Search", "search-*"),
    ("Logging", "log log-format"),
    ("Raft", "read-mode election-timeout-ms priority keep-slow-leader"),
    ("Storage", "repair snapshot-log-bytes wal-segment-bytes"),
    ("Backups", "backup-*"),
    ("Archive", "archive*"),
];

/// The same for `proxy`.
const PROXY_GROUPS: &[(&str, &str)] = &[
    (
        "Proxy",
        "nodes config check listen socket-mode http-listen timeout stop-delay insecure-listen",
    ),
    ("TLS", "tls*"),
    ("Resource limits", "max-*"),
    ("Logging", "log log-format"),
];

/// The flags that the short help (`-h`) always lists. It also lists all flags without a heading.
const COMMON: &str = "node-id nodes data-dir config check host resp-port http-port grpc-port \
                      console-port grpc-peers join routing requirepass-file tls to-time to-index \
                      listen http-listen timeout";

/// The `-h` of a command with more arguments than this is shortened.
const UNABRIDGED_ARGS_MAX: usize = 10;

/// The examples, separated by empty lines. Each is one comment line and one command.
pub(crate) const EXAMPLES: &str = include_str!("examples.txt");

/// Ends the `--help` of `command` and of its subcommands with examples. `parents` has the words
/// that precede the command's name, each followed by a space.
pub(crate) fn add_examples(command: Command, parents: &str) -> Command {
    let name = format!("{parents}{} ", command.get_name());
    let is_own = |example: &&str| example.lines().any(|line| format!("{line} ").starts_with(&name));
    let count = if command.has_subcommands() { 1 } else { usize::MAX };
    let examples = EXAMPLES.trim_end().split("\n\n").filter(is_own).take(count);
    let indented: Vec<_> = examples.map(|example| example.replace('\n', "\n  ")).collect();
    let text = format!("Examples:\n  {}", indented.join("\n\n  "));
    command.after_long_help(text).mut_subcommands(|command| add_examples(command, &name))
}

/// Puts the flags of `serve`, `dev` or `proxy` under their headings.
pub(crate) fn group_by_task(mut command: Command) -> Command {
    // A flattened struct would otherwise pass its heading on to the flags that follow it.
    command = command.mut_args(|arg| arg.help_heading(None));
    let mut layout = Vec::new();
    let groups = if command.get_name() == "proxy" { PROXY_GROUPS } else { GROUPS };
    for &(heading, patterns) in groups {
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
pub(crate) fn shorten(command: Command) -> Command {
    let command = command.mut_subcommands(shorten);
    let rare = command.get_arguments().filter(|arg| is_rare(arg));
    let mut headings: Vec<_> = rare.filter_map(Arg::get_help_heading).collect();
    headings.dedup();
    if headings.is_empty() || command.get_arguments().count() <= UNABRIDGED_ARGS_MAX {
        return command;
    }
    let pointer = format!("See --help for more flags: {}.", headings.join(", "));
    command.after_help(pointer).mut_args(|arg| {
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

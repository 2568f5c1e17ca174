//! Tests of the help layout of all subcommands.

use clap::{Arg, Command};

use crate::invocation;

use crate::Program;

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

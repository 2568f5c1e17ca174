//! Usage errors: one line with what is wrong with the command line, and the next step.

use std::ffi::OsString;
use std::path::Path;

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Command};
use raftkv_config::sources::redis_conf::key_for;

/// Suffixes of credential flags. With such a flag, an unexpected argument may be a password.
const CREDENTIAL_FLAGS: [&str; 5] =
    ["-requirepass", "-password", "-user", "-access-key", "-access-key-id"];

/// Describes an error of clap, without the usage that follows it.
pub(crate) fn describe(error: &clap::Error, program: &Command, args: &[OsString]) -> String {
    let has_password = args.iter().any(|arg| {
        let arg = arg.to_string_lossy();
        let flag = arg.split('=').next().unwrap_or_default();
        flag.starts_with("--") && CREDENTIAL_FLAGS.iter().any(|end| flag.ends_with(end))
    });
    let word = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg));
    let word = word.map(ToString::to_string).unwrap_or_default();
    let is_unknown =
        matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument);
    if has_password && is_unknown && !word.starts_with("--") {
        return "unexpected argument, not shown because it may be part of a password; put a \
                password with spaces in quotes, and see --help"
            .to_owned();
    }
    let command = args.get(1).and_then(|name| program.find_subcommand(name));
    let name = command.map(|command| format!(" {}", command.get_name())).unwrap_or_default();
    let help = format!("see 'raftkv{name} --help'");
    let (text, word) = match without_value(&word).filter(|_| is_unknown) {
        Some(shown) => (error.to_string().replace(&word, &shown), shown),
        None => (error.to_string(), word),
    };
    let text = text.split("\n\nUsage:").next().unwrap_or_default();
    let text = text.split("\n\nFor more information").next().unwrap_or_default();
    let text = text.strip_prefix("error: ").unwrap_or(text);
    let advice = match error.kind() {
        ErrorKind::MissingRequiredArgument if name == " serve" && args.len() == 2 => {
            Some("'raftkv dev' starts a local cluster without any flags".to_owned())
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => command
            .and_then(|command| variable_behind(&word, command, args))
            .map(|variable| format!("the value is from {variable}")),
        _ if is_unknown => advice(&word, program, command),
        _ => None,
    };
    let text = match advice {
        // Clap's own tip is only a guess from the spelling.
        Some(advice) => format!("{}; {advice}", text.split("\n\n").next().unwrap_or_default()),
        None => text.replace("\n\n", "; "),
    };
    format!("{}; {help}", text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Strips the value from an unknown argument such as `requirepass=x`, or `--requirepass x` passed
/// as a single argument, because it may be a secret.
fn without_value(word: &str) -> Option<String> {
    let end =
        word.find(|it: char| it.is_ascii() && !it.is_alphanumeric() && !"-_./~".contains(it))?;
    Some(format!("{}...", &word[..=end]))
}

/// Returns the variable that has given a flag, such as `--http-port <PORT>`, its value.
fn variable_behind<'a>(flag: &str, command: &'a Command, args: &[OsString]) -> Option<&'a str> {
    let flag = flag.split(' ').next()?;
    let is_given = args.iter().any(|arg| arg.to_string_lossy().split('=').next() == Some(flag));
    let arg = command.get_arguments().find(|arg| arg.get_long() == flag.strip_prefix("--"))?;
    arg.get_env().filter(|name| !is_given && std::env::var_os(name).is_some())?.to_str()
}

/// Returns what an unknown word was probably meant to do. `command` is the subcommand, if any.
fn advice(word: &str, program: &Command, command: Option<&Command>) -> Option<String> {
    let has =
        |command: &Command, flag| command.get_arguments().any(|it| it.get_long() == Some(flag));
    if let Some(flag) = word.strip_prefix("--") {
        let flag = key_for(flag).filter(|key| *key != flag || command.is_none()).unwrap_or(flag);
        return match command {
            Some(command) => has(command, flag).then(|| format!("the flag is --{flag}")),
            None => program.get_subcommands().find(|it| has(it, flag)).map(|command| {
                format!("give a subcommand, as in 'raftkv {} --{flag}'", command.get_name())
            }),
        };
    }
    let is_file = Path::new(word).extension().is_some_and(|it| it == "conf" || it == "toml");
    if is_file && command.is_none_or(|command| has(command, "config")) {
        let name = command.map_or("serve", Command::get_name);
        return Some(format!("to use a configuration file, run 'raftkv {name} --config {word}'"));
    }
    if command.is_none() && matches!(word, "check" | "validate") {
        return Some(
            "to check a configuration, run 'raftkv serve --check' with its flags".to_owned(),
        );
    }
    let parent = program.find_subcommand("cluster").filter(|_| command.is_none())?;
    parent.find_subcommand(word).map(|_| format!("did you mean 'raftkv cluster {word}'?"))
}

/// Refuses `HOST:PORT` as the source of an import, which would be reported as a missing file.
pub(crate) fn check_import_source(matches: &ArgMatches) -> anyhow::Result<()> {
    let import = matches.subcommand_matches("import");
    let source = import.and_then(|import| import.try_get_raw("source").ok()??.next()?.to_str());
    let Some(source) = source.filter(|it| !it.contains("://") && !Path::new(it).exists()) else {
        return Ok(());
    };
    let address = source.rsplit('@').next().unwrap_or(source);
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let is_host = address == "localhost" || address.parse::<std::net::IpAddr>().is_ok();
    anyhow::ensure!(
        !has_port && !is_host,
        "the source is not a file; for a running server, write redis://{address}"
    );
    Ok(())
}

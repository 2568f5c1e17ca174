//! One run of the program: merges the arguments with the configuration file, and reports errors.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::anyhow;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, Id, Parser};
use raftkv_config::ConfigError;
use raftkv_config::sources::file::{self, Setting};
use raftkv_config::sources::redis_conf::RedisConf;
use raftkv_config::sources::secret::hide_credentials;
use raftkv_config::sources::{environment, paths};
use raftkv_frontends::access::FileError;
use raftkv_support::text::read_at_most;

use crate::output::{CodedError, error_json, print_line, with_causes};
use crate::{arguments, help, log, tool_config, usage};

/// The subcommands that start servers. All of their flags are keys of their `--config` file.
const CONFIGURABLE: [&str; 3] = ["serve", "dev", "proxy"];
/// The flags with a value that may precede their subcommand.
const SHARED_FLAGS: &str = "--endpoint --config --user --password --password-file --cacert --cert \
                            --key --tls-ca-cert-file --tls-cert-file --tls-key-file";
pub(crate) const USAGE_EXIT_CODE: u8 = 2;

struct Parsed<C> {
    cli: C,
    /// Whether a flag names a file that is missing, empty or unreadable.
    lacks_file: bool,
}

/// Parses the process' arguments, and passes them to `run`.
pub(crate) fn main<C: Parser>(run: impl FnOnce(C) -> anyhow::Result<()>) -> ExitCode {
    let command = definition::<C>();
    arguments::hide_secrets(&command);
    let args = arguments::original().to_vec();
    let is_json = args.iter().any(|arg| arg == "--json");
    let mut settings = Vec::new();
    let parsed = parse(&command, args, &mut settings);
    // Decided before the run, because the file may arrive just after the run has failed to read it.
    let lacks_file =
        parsed.as_ref().map_or_else(|it| it.is::<std::io::Error>(), |it| it.lacks_file);
    let run = |cli| {
        let result = run(cli);
        raftkv_archive::abort_uploads();
        result
    };
    let describe = |error: &anyhow::Error| {
        let inputs = settings.iter().filter_map(|setting| setting.argument.as_deref());
        inputs.fold(with_causes(error), hide_credentials)
    };
    let error = match parsed {
        Ok(Parsed { cli, .. }) => match run(cli) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => with_origin(error, &settings),
        },
        Err(error) => {
            if let Some(RedisConf { toml, .. }) = error.downcast_ref::<RedisConf>() {
                print_line(toml);
            }
            let error = CodedError::usage(describe(&error)).into();
            if is_json {
                print_line(error_json(&error));
            }
            error
        }
    };
    log::print_fatal(&format!("raftkv: {}", describe(&error)));
    // A file can appear or be renewed later, so a service manager should start the node again.
    let is_supervised = std::env::var_os("NOTIFY_SOCKET").is_some_and(|it| !it.is_empty());
    let may_pass = is_supervised && (lacks_file || is_unusable_file(&error));
    match is_usage_error(&error) && !may_pass {
        true => ExitCode::from(USAGE_EXIT_CODE),
        false => ExitCode::FAILURE,
    }
}

/// Returns whether the error is about a certificate, a key or the ACL file.
fn is_unusable_file(error: &anyhow::Error) -> bool {
    error.is::<FileError>() || error.is::<raftkv_tls::PemError>()
}

/// Returns whether the command line or the configuration is at fault, so that a service manager
/// should not try again.
fn is_usage_error(error: &anyhow::Error) -> bool {
    error.is::<ConfigError>()
        || is_unusable_file(error)
        || error.downcast_ref().is_some_and(CodedError::is_usage)
}

/// Returns all subcommands and flags, including `--config`.
pub(crate) fn definition<C: Parser>() -> Command {
    let program = C::command().mut_subcommands(|command| {
        if !is_configurable(&command) {
            return tool_config::add_flag(command);
        }
        // On a node's host, RAFTKV_CONFIG names the node's file.
        let flag = match command.get_name() {
            "proxy" => file::flag().env("RAFTKV_PROXY_CONFIG"),
            _ => file::flag(),
        };
        help::group_by_task(command.arg(flag)).mut_args(ignore_empty_variable)
    });
    help::add_examples(help::shorten(with_lenient_values(program)), "")
}

/// Makes every flag accept its choices in any letter case, and expand `~` in a path.
fn with_lenient_values(command: Command) -> Command {
    command.mut_subcommands(with_lenient_values).mut_args(|arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            return arg.value_parser(paths::parser());
        }
        let has_choices = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        arg.ignore_case(has_choices)
    })
}

/// Parses the arguments. Stores the configuration file's settings in `settings`.
fn parse<C: Parser>(
    command: &Command,
    mut args: Vec<OsString>,
    settings: &mut Vec<Setting>,
) -> anyhow::Result<Parsed<C>> {
    move_subcommand_first(&mut args);
    // The help must stay available, because it lists the variables.
    if let Some(subcommand) = args.get(1).and_then(|name| command.find_subcommand(name))
        && !args.iter().any(|arg| arg == "--help" || arg == "-h")
    {
        environment::check(command, subcommand)?;
    }
    *settings = load_settings(command, &args)?;
    for argument in settings.iter().filter_map(|setting| setting.argument.as_ref()) {
        args.insert(2, argument.into());
    }
    settings.extend(tool_config::apply(command, &mut args)?);
    let explain = |error: clap::Error| match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::DisplayVersion => error.exit(),
        _ => anyhow!(usage::describe(&error, command, &args)),
    };
    let matches =
        hide_variable_values(command.clone()).try_get_matches_from(&args).map_err(explain)?;
    usage::check_import_source(&matches)?;
    let lacks_file = matches.subcommand_matches("serve").is_some_and(lacks_file);
    Ok(Parsed { cli: C::from_arg_matches(&matches).map_err(explain)?, lacks_file })
}

fn lacks_file(given: &ArgMatches) -> bool {
    let flags = given.ids().map(Id::as_str).filter(|id| id.ends_with("file"));
    let mut paths = flags.filter_map(|id| given.try_get_one::<PathBuf>(id).ok().flatten());
    // Anything but a regular file, such as a pipe, may be readable only once.
    paths.any(|path| match path.is_file() {
        true => !read_at_most(path, 1).is_ok_and(|bytes| !bytes.is_empty()),
        false => !path.exists(),
    })
}

/// Keeps the values of environment variables out of `--help`, because they may hold secrets.
fn hide_variable_values(command: Command) -> Command {
    command.mut_subcommands(hide_variable_values).mut_args(|arg| {
        let takes_values = arg.get_action().takes_values();
        arg.hide_env_values(takes_values)
    })
}

/// Templates set a variable to nothing for "not given". That must not override the file.
fn ignore_empty_variable(arg: Arg) -> Arg {
    let is_empty = arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    if is_empty { arg.env(None) } else { arg }
}

fn is_configurable(command: &Command) -> bool {
    CONFIGURABLE.contains(&command.get_name())
}

/// Lets the shared flags precede their subcommand, as in an alias for `raftkv --endpoint URL`.
fn move_subcommand_first(args: &mut [OsString]) {
    let mut at = 1;
    while let Some(arg) = args.get(at).and_then(|arg| arg.to_str()) {
        let is_shared = |name: &str| SHARED_FLAGS.split(' ').any(|flag| flag == name);
        at += match arg.split_once('=') {
            Some((name, _)) if is_shared(name) => 1,
            None if arg == "--json" => 1,
            None if is_shared(arg) => 2,
            _ => return args[1..=at].rotate_right(1),
        };
    }
}

fn load_settings(command: &Command, args: &[OsString]) -> anyhow::Result<Vec<Setting>> {
    if args.get(1).is_some_and(|arg| arg.to_string_lossy().starts_with("--config")) {
        // The subcommand is missing, but a redis.conf is translated all the same.
        let with_serve = [&args[..1], &["serve".into()], &args[1..]].concat();
        return load_settings(command, &with_serve).map(|_| Vec::new());
    }
    let subcommand = args.get(1).and_then(|name| command.find_subcommand(name));
    let Some(subcommand) = subcommand.filter(|command| is_configurable(command)) else {
        return Ok(Vec::new());
    };
    // The file may supply required flags. The final parse reports any other error.
    match subcommand.clone().mut_args(|arg| arg.required(false)).try_get_matches_from(&args[1..]) {
        Ok(given) => file::load(subcommand, &given),
        Err(_) => Ok(Vec::new()),
    }
}

/// Adds the file and line to an error that begins with a flag from the configuration file.
fn with_origin(error: anyhow::Error, settings: &[Setting]) -> anyhow::Error {
    let message = error.to_string();
    let flag = message.split([':', ' ']).next();
    match settings.iter().find(|setting| Some(setting.flag.as_str()) == flag) {
        Some(setting) => error.context(setting.origin.clone()),
        None => error,
    }
}

//! The configuration file: TOML whose keys are the names of flags.
//!
//! The keys, their types and their parsers all come from the clap definition. A setting becomes a
//! command-line argument, unless the command line or the environment already gives that flag.
//!
//! Any line may hold a secret, so an error quotes only the value of a known key that is not secret.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, anyhow, bail, ensure};
use clap::builder::PossibleValue;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use raftkv_support::text::{decode_lines, read_at_most};
use toml::de::{DeTable, DeValue};

use super::environment::unless_empty;
use super::redis_conf::{self, is_redis_conf, key_for};
use super::secret::hide_credentials;
use crate::addresses::{parse_host_port, parse_peers, parse_url};

const FLAG: &str = "config";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The environment variable that passes the configuration file's text across a self-restart.
const INHERITED_VARIABLE: &str = "INHERITED_RAFTKV_CONFIG";
/// Linux allows 128 KiB for a variable. A longer file is read again.
const INHERITED_BYTES_MAX: usize = 100 << 10;

/// The configuration file's text, as it was read at start-up.
static LOADED: OnceLock<String> = OnceLock::new();

/// Returns the variable that gives a node the same settings after a self-restart. The file may have
/// been deleted meanwhile, or edited for the next version.
pub fn restart_variable() -> Option<(&'static str, &'static str)> {
    let text = LOADED.get().filter(|text| text.len() <= INHERITED_BYTES_MAX)?;
    Some((INHERITED_VARIABLE, text.as_str()))
}

/// Returns the definition of `--config`.
pub fn flag() -> Arg {
    Arg::new(FLAG)
        .long(FLAG)
        .env(unless_empty("RAFTKV_CONFIG"))
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help("TOML file whose keys are these flags' names. Flags and the environment override it")
}

/// One key of the file.
pub struct Setting {
    /// Such as `--http-port`.
    pub flag: String,
    /// Such as `--http-port=80`; `None` for `false` and for an empty list.
    pub argument: Option<String>,
    /// The file and line.
    pub origin: String,
    is_overridden: bool,
}

/// Checks the whole file that `given` names, if any, and returns the settings that take effect.
pub fn load(command: &Command, given: &ArgMatches) -> anyhow::Result<Vec<Setting>> {
    let Some(path) = given.get_one::<PathBuf>(FLAG) else { return Ok(Vec::new()) };
    let bytes = match std::env::var(INHERITED_VARIABLE) {
        Ok(text) => text.into_bytes(),
        Err(_) => read(path).with_context(|| cannot_read(path))?,
    };
    let is_given = |arg: &Arg| {
        let source = given.value_source(arg.get_id().as_str());
        source.is_some_and(|source| source != ValueSource::DefaultValue)
    };
    let settings = parse(command, path, &bytes, is_given)?;
    LOADED.get_or_init(|| String::from_utf8_lossy(&bytes).into_owned());
    Ok(settings)
}

/// Checks a file whose keys are the flags of `command`, and returns all of its settings.
pub fn load_all(command: &Command, path: &Path) -> anyhow::Result<Vec<Setting>> {
    let bytes = read(path).with_context(|| cannot_read(path))?;
    parse(command, path, &bytes, |_| false)
}

fn cannot_read(path: &Path) -> String {
    format!("--config: cannot read {}", path.display())
}

fn parse(
    command: &Command,
    path: &Path,
    bytes: &[u8],
    is_given: impl Fn(&Arg) -> bool,
) -> anyhow::Result<Vec<Setting>> {
    refuse_redis_conf(command, path, &String::from_utf8_lossy(bytes))?;
    let text = as_text(bytes).with_context(|| cannot_read(path))?;
    let origin_at =
        |offset| format!("{}, line {}", path.display(), line_at(text.as_bytes(), offset));
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        let line = text.lines().nth(line_at(text.as_bytes(), offset) - 1).unwrap_or_default();
        anyhow!("{}: {}", origin_at(offset), describe_syntax(command, line, error.message()))
    })?;
    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut settings = Vec::<Setting>::new();
    for (key, value) in entries {
        let is_inline = text[value.span().start..].starts_with('{');
        let (origin, key, value) = (origin_at(key.span().start), key.get_ref(), value.get_ref());
        let (name, arg) = find(command, key, value).with_context(|| origin.clone())?;
        let flag = format!("--{name}");
        if let Some(first) = settings.iter().find(|setting| setting.flag == flag) {
            bail!("{origin}: duplicate key {key}; it is already set in {}", first.origin);
        }
        let is_overridden = is_given(arg);
        for (id, address) in value.as_table().filter(|_| is_peer_list(arg)).into_iter().flatten() {
            let (origin, id) = (origin_at(id.span().start), excerpt(id.get_ref()));
            let advice = format!("move it above [{key}], which takes all lines that follow it");
            ensure!(
                is_inline || find(command, id, address.get_ref()).is_err(),
                "{origin}: {id} is read as a node id; {advice}. For a node with this id, write \
                 {key} = {{ {id} = ... }}"
            );
            if !is_overridden && let Err(form) = check_peer(name, id, address.get_ref()) {
                bail!("{origin}: {key}: the entry {id:?} {form}. If it is a setting, {advice}");
            }
        }
        let argument =
            argument(arg, &flag, value).map_err(|error| anyhow!("{origin}: {key}: {error}"))?;
        settings.push(Setting { flag, argument, origin, is_overridden });
    }
    settings.retain(|setting| !setting.is_overridden);
    Ok(settings)
}

/// Describes a syntax error. The line may hold a secret, so only a known key is quoted.
fn describe_syntax(command: &Command, line: &str, cause: &str) -> String {
    let word = line.trim_start().split(['=', ':', ' ', '\t']).next().unwrap_or_default();
    let is_known = |arg: &Arg| arg.get_long() == Some(word.replace('_', "-").as_str());
    let key =
        if command.get_arguments().any(is_known) { format!(" for {word}") } else { String::new() };
    let note = match line.contains(['\u{a0}', '“', '”', '‘', '’']) {
        true => "; the line has a no-break space or a typographic quote",
        false => "",
    };
    format!("invalid TOML{key}: {cause}{note}")
}

/// Fails with the translation of a redis.conf, whose values are checked like those of any file.
fn refuse_redis_conf(command: &Command, path: &Path, text: &str) -> anyhow::Result<()> {
    if !is_redis_conf(text) {
        return Ok(());
    }
    let include = |path: &Path| Ok(String::from_utf8_lossy(&read(path)?).into_owned());
    let check = |key: &str, value: &str| {
        let arg = command.get_arguments().find(|arg| arg.get_long() == Some(key));
        let arg = arg.ok_or_else(|| format!("'raftkv {}' has no {key}", command.get_name()))?;
        let checked = argument(arg, &format!("--{key}"), &DeValue::String(value.into()));
        checked.map(drop).map_err(|error| format!("{key}: {error}"))
    };
    Err(redis_conf::translate(path, text, &include, &check).into())
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = read_at_most(path, FILE_BYTES_MAX + 1)?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "it is larger than {FILE_BYTES_MAX} bytes");
    Ok(decode_lines(&bytes))
}

fn as_text(bytes: &[u8]) -> anyhow::Result<&str> {
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let valid = text.find('\0').unwrap_or(text.len());
    let line = line_at(bytes, valid);
    ensure!(valid == bytes.len(), "line {line} is not UTF-8 text; save the file as UTF-8");
    Ok(text)
}

fn line_at(text: &[u8], offset: usize) -> usize {
    1 + text.iter().take(offset).filter(|byte| **byte == b'\n').count()
}

fn excerpt(text: &str) -> &str {
    &text[..text.floor_char_boundary(100)]
}

/// Returns the name and definition of the flag for a key.
fn find<'a>(
    command: &'a Command,
    key: &str,
    value: &DeValue<'_>,
) -> anyhow::Result<(&'a str, &'a Arg)> {
    ensure!(key != FLAG, "a configuration file cannot set {FLAG}");
    ensure!(
        key != redis_conf::UNTRANSLATED_KEY,
        "the translation of redis.conf lacks settings that may protect the data; deal with the \
         comments above this line, and then delete the line"
    );
    let key = excerpt(key);
    let wanted = key.replace('_', "-");
    let lower = wanted.to_lowercase();
    let meant = key_for(&lower).unwrap_or(&lower);
    let similarity = |name| strsim::jaro_winkler(meant, name) + strsim::sorensen_dice(meant, name);
    let (name, arg) = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_id() != FLAG && arg.get_id() != "check")
        .filter_map(|arg| Some((arg.get_long()?, arg)))
        .max_by(|(left, _), (right, _)| similarity(left).total_cmp(&similarity(right)))
        .context("this command has no settings")?;
    let note = if value.is_table() { " (settings are not grouped in sections)" } else { "" };
    ensure!(name == wanted, "unknown key {key:?}{note}; the closest known key is {name:?}");
    Ok((name, arg))
}

/// Converts a value to a command-line argument, and checks it with the flag's parser.
fn argument(arg: &Arg, flag: &str, value: &DeValue<'_>) -> anyhow::Result<Option<String>> {
    if !arg.get_action().takes_values() {
        let wrong_type = || format!("expected true or false, found {}", value.type_str());
        return Ok(value.as_bool().with_context(wrong_type)?.then(|| flag.to_owned()));
    }
    if arg.is_hide_env_values_set() {
        let password =
            scalar(value).ok().context("expected a string without control characters")?;
        return Ok(Some(format!("{flag}={password}")));
    }
    let syntax = syntax(arg);
    let items: anyhow::Result<Vec<String>> = match value {
        DeValue::Array(items) if syntax.ends_with('…') => {
            items.iter().map(|item| scalar(item.get_ref())).collect()
        }
        DeValue::Table(peers) if is_peer_list(arg) => peers
            .iter()
            .map(|(id, address)| Ok(format!("{}={}", id.get_ref(), scalar(address.get_ref())?)))
            .collect(),
        _ => scalar(value).map(|text| vec![text]),
    };
    let items = items?;
    if items.is_empty() {
        return Ok(None);
    }
    let separator = if syntax.ends_with(" …") { " " } else { "," };
    if separator == " " && value.is_array() && items.iter().any(|item| item.contains(' ')) {
        bail!("an item of this list cannot contain a space");
    }
    let text = items.join(separator);
    let argument = format!("{flag}={text}");
    let parser = Command::new(FLAG).no_binary_name(true).arg(arg.clone());
    match parser.try_get_matches_from([&argument]) {
        Ok(_) => Ok(Some(argument)),
        Err(error) => {
            let [value, reason] =
                [format!("{text:?}"), reason(arg, &error)].map(|it| hide_credentials(it, &text));
            bail!("invalid value {}: {reason}", excerpt(&value))
        }
    }
}

/// Returns the syntax in a flag's help, such as `ID=URL,…`, which tells lists from single values.
fn syntax(arg: &Arg) -> &str {
    arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

fn is_peer_list(arg: &Arg) -> bool {
    syntax(arg).starts_with("ID=")
}

/// Checks an entry in a TOML table of peers. The error omits the value: a setting appended after
/// the table is parsed as one of its entries, and may be a password.
fn check_peer(list: &str, id: &str, address: &DeValue<'_>) -> Result<(), &'static str> {
    let entry = format!("{id}={}", scalar(address).unwrap_or_default());
    match list {
        "http-peers" if parse_peers("", &entry, parse_url).is_err() => {
            Err("is not of the form ID = \"http://HOST:PORT\"")
        }
        "grpc-peers" | "resp-peers" if parse_peers("", &entry, parse_host_port).is_err() => {
            Err("is not of the form ID = \"HOST:PORT\"")
        }
        _ => Ok(()),
    }
}

fn scalar(value: &DeValue<'_>) -> anyhow::Result<String> {
    match value {
        DeValue::String(text) if text.contains(char::is_control) => {
            bail!("the value contains a control character")
        }
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) => {
            Ok(i64::from_str_radix(number.as_str(), number.radix())?.to_string())
        }
        _ => bail!("expected a string or a whole number, found {}", value.type_str()),
    }
}

fn reason(arg: &Arg, error: &clap::Error) -> String {
    let choices = arg.get_possible_values();
    let choices: Vec<_> = choices.iter().map(PossibleValue::get_name).collect();
    match error.source() {
        Some(cause) => cause.to_string(),
        None if choices.is_empty() => "a value is required".to_owned(),
        None => format!("expected {}", choices.join(" or ")),
    }
}

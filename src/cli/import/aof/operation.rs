//! Translates a command of Redis' log into the operations that have its effect on a cluster.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, Spec, lookup};
use raftkv_storage::keyspace::import::{self, Step, StepKind};
use raftkv_storage::keyspace::script::parse_libraries;
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Keyspace, Reply};

use super::commands::{Command, Limits, size_of_args};
use super::search;

const KEY_BYTES_MAX: usize = 64 << 10;

/// One effect of a logged command.
#[derive(Debug)]
pub enum Operation {
    /// A command for the cluster.
    Write {
        /// Its database.
        db: DbIndex,
        /// The command.
        spec: &'static Spec,
        /// Its arguments, without the name.
        args: Vec<Vec<u8>>,
    },
    /// A change to the function libraries.
    Library(LibraryChange),
    /// A change to the source's search indexes, which an import leaves out.
    SearchIndex,
    /// A command that the cluster cannot run.
    Unsupported {
        /// Its database.
        db: u64,
        /// Its first key, or else its first argument.
        key: Vec<u8>,
        /// The command's name, and what is wrong with it.
        reason: String,
    },
}

impl Operation {
    /// Returns an upper estimate of the size in a request.
    pub(super) fn bytes(&self) -> usize {
        let content = match self {
            Self::Write { args, .. } => size_of_args(args),
            Self::Library(LibraryChange::Load(text) | LibraryChange::Delete(text)) => text.len(),
            Self::Library(LibraryChange::Flush) | Self::SearchIndex => 0,
            Self::Unsupported { key, reason, .. } => key.len() + reason.len(),
        };
        size_of::<Self>() + content
    }
}

/// A change to the function libraries.
#[derive(Debug)]
pub enum LibraryChange {
    /// Adds or replaces the library with this source.
    Load(Vec<u8>),
    /// Deletes the library with this name.
    Delete(Vec<u8>),
    /// Deletes all libraries.
    Flush,
}

/// Adds the operations of a command that runs in database `db`.
pub(super) fn translate(command: Command, db: u64, limits: Limits, output: &mut Vec<Operation>) {
    let name = command.name.clone();
    let first = command.args.first().map(|arg| arg[..arg.len().min(KEY_BYTES_MAX)].to_vec());
    if let Err(problem) = try_translate(command, db, limits, output) {
        let reason = format!("{}: {problem}", name.to_ascii_uppercase().escape_ascii());
        output.push(Operation::Unsupported { db, key: first.unwrap_or_default(), reason });
    }
}

fn try_translate(
    Command { name, args, is_oversized, .. }: Command,
    db: u64,
    limits: Limits,
    output: &mut Vec<Operation>,
) -> Result<(), String> {
    let flush = |db| Operation::Write { db, spec: import::flush(), args: Vec::new() };
    let name: &[u8] = match &name[..] {
        // These change no data.
        b"ping" | b"replconf" | b"publish" | b"spublish" | b"script" | b"pfcount" => return Ok(()),
        _ if is_oversized => return Err(too_large("the command", limits.command_bytes_max)),
        b"function" => return library_changes(args, output),
        b"flushall" => {
            output.extend(DbIndex::all().map(flush));
            return Ok(());
        }
        b"eval" | b"evalsha" => {
            return Err("the source logs scripts instead of their writes".to_owned());
        }
        // The old owner's DEL of the key could reach the cluster after this command.
        b"restore-asking" => return Err("the source has been resharded".to_owned()),
        name if search::changes_only_indexes(name, &args) => {
            output.push(Operation::SearchIndex);
            return Ok(());
        }
        name if search::action(name).is_some() => {
            return Err("search commands that change keys cannot be imported".to_owned());
        }
        name => name,
    };
    let db = DbIndex::new(db).ok_or("only databases 0 to 15 exist")?;
    if name == b"flushdb" {
        output.push(flush(db));
        return Ok(());
    }
    let spec = lookup(name).filter(|spec| spec.is_write() && !spec.is_scripting());
    let spec = spec.ok_or("the command is not supported")?;
    let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    check(spec, &words, limits)?;
    if let Some((db, key)) = other_database(name, &words)? {
        output.push(Operation::Write { db, spec: import::claim(), args: vec![key.to_vec()] });
    }
    output.push(Operation::Write { db, spec, args });
    Ok(())
}

fn too_large(what: &str, bytes_max: usize) -> String {
    format!("{what} exceeds {bytes_max} bytes; raise the cluster's --max-value-bytes")
}

fn text(error: Reply) -> String {
    let Reply::Error(text) = error else { return String::new() };
    text.strip_prefix(b"ERR ").unwrap_or(&text).escape_ascii().to_string().replace("\\'", "'")
}

/// Describes why RESTORE has failed. A payload that is refused may be from a newer server.
fn restore_problem(error: Reply) -> String {
    match text(error) {
        problem if problem.starts_with("DUMP payload") || problem == "Bad data format" => {
            format!("{problem}; import a server that has this data with --read-commands")
        }
        problem => problem,
    }
}

/// Finds the errors that do not depend on the data.
fn check(spec: &'static Spec, args: &[&[u8]], limits: Limits) -> Result<(), String> {
    if !spec.accepts(args.len()) {
        return Err(text(spec.wrong_arity()));
    }
    // A source may log options that it refuses from clients, and an import accepts those.
    if let Err(error) = spec.validate(args)
        && run_alone(spec, args, limits).as_ref() == Err(&error)
    {
        return Err(if spec.name == "restore" { restore_problem(error) } else { text(error) });
    }
    let longest = args.iter().map(|arg| arg.len()).max().unwrap_or(0);
    if longest > KEY_BYTES_MAX && spec.keys(args).any(|at| args[at].len() > KEY_BYTES_MAX) {
        return Err(format!("a key exceeds {KEY_BYTES_MAX} bytes"));
    }
    let offset = || str::from_utf8(args[1]).ok()?.parse::<usize>().ok();
    let value_bytes = match spec.name {
        "restore" => return run_alone(spec, args, limits).map_err(restore_problem),
        "setrange" => offset().unwrap_or(0).saturating_add(args[2].len()),
        "setbit" => offset().unwrap_or(0) / 8 + 1,
        "bitfield" => args[1..].windows(3).filter_map(bitfield_bytes).max().unwrap_or(0),
        _ => longest,
    };
    if value_bytes > limits.value_bytes_max {
        return Err(too_large("a value", limits.value_bytes_max));
    }
    Ok(())
}

/// Returns the length that a string needs for these words of BITFIELD, if they are a write.
fn bitfield_bytes(words: &[&[u8]]) -> Option<usize> {
    let [operation, [_sign, bits @ ..], offset] = words else { return None };
    let number = |text: &[u8]| str::from_utf8(text).ok()?.parse::<usize>().ok();
    let bits = number(bits)?;
    let offset = match offset {
        [b'#', index @ ..] => number(index)?.saturating_mul(bits),
        offset => number(offset)?,
    };
    let writes =
        operation.eq_ignore_ascii_case(b"set") || operation.eq_ignore_ascii_case(b"incrby");
    writes.then(|| offset.saturating_add(bits).div_ceil(8))
}

/// Runs a command as an import into an empty keyspace.
fn run_alone(spec: &'static Spec, args: &[&[u8]], limits: Limits) -> Result<(), Reply> {
    let (mut keyspace, mut command) = (Keyspace::default(), Batch::new());
    command.push(spec, args);
    let (kind, position) = (StepKind::Begin, &b""[..]);
    let step =
        Step { id: 0, expected: 0, token: 1, kind, holds_expiry: true, replaces: true, position };
    let step = import::decode_request(&step.encode(&command)).expect("a step is a valid request");
    let value_bytes_max = limits.value_bytes_max.try_into().unwrap_or(u32::MAX);
    for (index, batch) in [(1, AdminEntry::Upgrade(FeatureLevel::LATEST).batch()), (2, step)] {
        let (_, entry) =
            batch.into_parts(EntryHeader { value_bytes_max, ..EntryHeader::new(1, 0) });
        let reply = entry.and_then(|entry| keyspace.apply(index, &entry).pop());
        if let Some(error @ Reply::Error(_)) = reply {
            return Err(error);
        }
    }
    Ok(())
}

/// Returns the key that a command writes in another database.
fn other_database<'a>(
    name: &[u8],
    args: &[&'a [u8]],
) -> Result<Option<(DbIndex, &'a [u8])>, String> {
    let parse = |number: &[u8]| DbIndex::parse(number).map_err(text);
    Ok(match (name, args) {
        (b"move", [key, db]) => Some((parse(db)?, key)),
        (b"copy", [_, key, options @ ..]) => {
            let db = options.windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"db"));
            db.map(|pair| parse(pair[1])).transpose()?.map(|db| (db, *key))
        }
        (b"swapdb", [one, other]) => parse(one).and(parse(other)).map(|_| None)?,
        _ => None,
    })
}

fn library_changes(mut args: Vec<Vec<u8>>, output: &mut Vec<Operation>) -> Result<(), String> {
    let subcommand = args.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    let mut add = |change| output.push(Operation::Library(change));
    match (&subcommand[..], &mut args[..]) {
        (b"load", [_, .., source]) => add(LibraryChange::Load(std::mem::take(source))),
        (b"delete", [_, name]) => add(LibraryChange::Delete(std::mem::take(name))),
        (b"flush", _) => add(LibraryChange::Flush),
        (b"restore", [_, payload, policy @ ..]) => {
            let sources = parse_libraries(payload).map_err(text)?;
            if policy.first().is_some_and(|policy| policy.eq_ignore_ascii_case(b"flush")) {
                add(LibraryChange::Flush);
            }
            sources.into_iter().map(LibraryChange::Load).for_each(add);
        }
        _ => return Err("the subcommand is not supported".to_owned()),
    }
    Ok(())
}

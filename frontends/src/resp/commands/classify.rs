//! Command classification: subcommand look-up, arity checks, and session versus data commands.

use raftkv_storage::keyspace::acl::DEFAULT_USER;
use raftkv_storage::keyspace::command::{Args, Batch, Flags, Spec, lookup};
use raftkv_storage::keyspace::{DbIndex, Reply};

use super::info;
use crate::resp::codec::encode::Protocol;
use crate::resp::session::Session;
use crate::resp::session::call_kind::CallKind;

/// The command of a request, as it is resolved once for all stages of dispatch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    pub(crate) spec: &'static Spec,
    /// The spec of a known subcommand, or else `spec`.
    pub(crate) resolved: &'static Spec,
    /// False for a subcommand that does not exist.
    pub(crate) is_known: bool,
    pub(crate) kind: CallKind,
}

impl Command {
    /// Looks up a request, whose words begin with the command's name.
    #[inline]
    pub(crate) fn find(words: &[&[u8]]) -> Option<Self> {
        let (name, args) = words.split_first()?;
        Some(Self::new(lookup(name)?, args))
    }

    #[inline]
    pub(crate) fn new(spec: &'static Spec, args: &[&[u8]]) -> Self {
        let found = resolve(spec, args);
        let (resolved, is_local) = (found.unwrap_or(spec), is_session_call(spec, args));
        let kind =
            if is_local { CallKind::of_session_call(resolved, args) } else { CallKind::Data };
        Self { spec, resolved, is_known: found.is_some(), kind }
    }

    /// Refuses a wrong number of arguments, and a subcommand that does not exist.
    #[inline]
    pub(crate) fn check_arity(self, args: &[&[u8]]) -> Result<(), Reply> {
        if !self.spec.accepts(args.len()) {
            Err(self.spec.wrong_arity())
        } else if !self.is_known {
            Err(Reply::unknown_subcommand(self.spec.name, args[0]))
        } else if !self.resolved.accepts(args.len()) {
            Err(self.resolved.wrong_arity())
        } else {
            Ok(())
        }
    }
}

/// Returns the spec of a call: for a container command that of its subcommand, or `None` if the
/// subcommand is unknown.
#[inline]
pub(crate) fn resolve(spec: &'static Spec, args: &[&[u8]]) -> Option<&'static Spec> {
    match args.first() {
        Some(name) if !spec.subcommands.is_empty() => spec.subcommand(name),
        _ => Some(spec),
    }
}

/// Returns whether the frontend runs a call itself: a session command, any HELP subcommand, or a
/// data command's subcommand without keys, such as MEMORY STATS.
#[inline]
pub(crate) fn is_session_call(spec: &Spec, args: &[&[u8]]) -> bool {
    let is_local = |name: &&[u8]| {
        name.eq_ignore_ascii_case(b"help")
            || !spec.is_scripting() && spec.subcommand(name).is_some_and(|it| it.first_key == 0)
    };
    spec.is_session() || !spec.subcommands.is_empty() && args.first().is_some_and(is_local)
}

/// Returns whether a session command may run after later commands of its pipeline: they do not
/// depend on it, and its reply does not show their writes, except in statistics.
pub(crate) fn is_deferrable(session: &Session, spec: &'static Spec, args: &[&[u8]]) -> bool {
    // Whether it succeeds or fails, such a login leaves the user as it is.
    let is_user = |name: &[u8]| {
        !session.is_monitor && session.login.caller().is_some_and(|it| it.name() == name)
    };
    let keeps_user = |pair: &[&[u8]]| !pair[0].eq_ignore_ascii_case(b"auth") || is_user(pair[1]);
    let version: &[u8] = if session.protocol == Protocol::Resp3 { b"3" } else { b"2" };
    match (spec.name, resolve(spec, args).unwrap_or(spec).short_name()) {
        ("info", _) => !counts_keys(spec, args),
        ("auth", _) => is_user(if args.len() == 1 { DEFAULT_USER } else { args[0] }),
        ("hello", _) => {
            !session.is_monitor
                && session.login.caller().is_some()
                && args.first().is_none_or(|wanted| *wanted == version)
                && args.windows(2).all(keeps_user)
        }
        // These show the transaction state, which later commands change at once.
        ("client", "info" | "list") => {
            let transaction = &session.transaction;
            transaction.queued().is_none()
                && transaction.watched() == 0
                && transaction.deferred_watch.is_none()
        }
        // Any node that has a later write also has the ones that WAIT is waiting for.
        ("time" | "role" | "lastsave" | "lolwut" | "wait" | "waitaof", _)
        | ("pubsub" | "module", _)
        | ("acl", "cat" | "dryrun" | "genpass" | "getuser" | "list" | "users" | "whoami")
        | ("client", "capa" | "getname" | "getredir" | "id" | "no-evict")
        | ("client", "no-touch" | "setinfo" | "setname")
        | ("cluster", "info" | "keyslot" | "links" | "myid" | "myshardid" | "nodes")
        | ("cluster", "replicas" | "shards" | "slaves" | "slots")
        | ("config" | "slowlog", "get" | "len")
        | ("latency", "doctor" | "graph" | "histogram" | "history" | "latest") => true,
        _ => false,
    }
}

/// Returns whether a call is an INFO that shows the number of keys.
pub(crate) fn counts_keys(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.name == "info" && info::shows_keyspace(args)
}

/// Returns the database that a call selects, if it is a valid SELECT.
pub(crate) fn selected_database(spec: &Spec, args: &[&[u8]]) -> Option<DbIndex> {
    DbIndex::parse(args.first().filter(|_| spec.name == "select")?).ok()
}

/// Returns whether a follower forwards a data command in redirect mode too: PUBLISH, SPUBLISH,
/// SCRIPT and FUNCTION. Cluster clients send these to any node.
pub(crate) fn is_forwardable(spec: &Spec) -> bool {
    spec.flags.contains(Flags::PUBSUB) || spec.is_scripting() && !spec.subcommands.is_empty()
}

/// Returns whether a command may give a blocked client an element.
pub(crate) fn may_unblock(spec: &Spec) -> bool {
    const CATEGORIES: [Flags; 5] = [
        Flags::CAT_LIST,
        Flags::CAT_SORTEDSET,
        Flags::CAT_GEO,
        Flags::CAT_STREAM,
        Flags::CAT_KEYSPACE,
    ];
    spec.is_scripting()
        || spec.is_write() && CATEGORIES.iter().any(|category| spec.flags.contains(*category))
}

/// Returns whether CLIENT PAUSE WRITE delays a batch. Read-only scripts and WATCH guards are routed
/// like writes, but are not delayed.
pub(crate) fn may_write(batch: &Batch) -> bool {
    if batch.steps().iter().any(|step| may_write(&step.batch)) {
        return true;
    }
    let (mut commands, mut args) = (batch.written(), Args::default());
    while let Ok(Some(spec)) = commands.next(&mut args) {
        let args = args.from(0);
        let writes = if !spec.is_scripting() {
            spec.is_write() && !spec.flags.contains(Flags::INTERNAL)
        } else if spec.subcommands.is_empty() {
            !spec.flags.contains(Flags::READONLY) && !declares_no_writes(args[0])
        } else {
            resolve(spec, args).is_some_and(|subcommand| subcommand.flags.contains(Flags::WRITE))
        };
        if writes {
            return true;
        }
    }
    false
}

/// Returns whether the shebang line of a script has the `no-writes` flag.
fn declares_no_writes(script: &[u8]) -> bool {
    let lines = script.strip_prefix(b"#!").unwrap_or_default().split(|byte| *byte == b'\n');
    let options = lines.take(1).flat_map(|line| line.split(u8::is_ascii_whitespace));
    let lists = options.filter_map(|option| option.strip_prefix(b"flags="));
    lists.flat_map(|list| list.split(|byte| *byte == b',')).any(|flag| flag == b"no-writes")
}

//! The commands that a script calls: permission checks, then the keyspace or the frontend.
//!
//! A call may fail here although Redis would run it, usually because raftkv lacks the command. If
//! that error aborts the script, all its writes are discarded. If the script catches the error and
//! then writes or returns a value, they are kept: scripts detect older Redis versions that way.

mod clock;
mod progress;

use std::sync::Arc;
use std::time::{Duration, Instant};

use raftkv_frontends::access::{AclLog, Event};
use raftkv_frontends::metrics::Metrics;
use raftkv_frontends::resp::differences::is_absent_from_scripts;
use raftkv_frontends::resp::encode::Protocol;
use raftkv_frontends::resp::errors::is_reserved;
use raftkv_frontends::script_monitor::ScriptMonitor;
use raftkv_frontends::script_syntax::ScriptFlags;
use raftkv_storage::keyspace::command::{Flags, Spec, lookup};
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::script::{Aborted, Host};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::keyspace::{DbIndex, Reply};

use crate::slots::ScriptSlots;

use clock::Clock;
use progress::Progress;

/// The error of a [`SessionCall`] that has timed out.
pub const SESSION_CALL_TIMED_OUT: &str = "ERR the node did not answer this command in time";
/// Prefixes of the errors that raftkv, but not Redis, may return after [`Calls::check`] passes.
const RAFTKV_ERRORS: [&str; 3] = [
    SESSION_CALL_TIMED_OUT,
    "ERR this request needs cluster feature level",
    // RESTORE of a valid payload that cannot be stored here.
    "ERR Bad data format: ",
];

/// Runs a session command, such as INFO, for a script.
pub type SessionCall = Box<dyn Fn(&'static Spec, &[&[u8]]) -> Reply>;

/// The parts of the node that scripts use, apart from the keyspace.
pub(crate) struct Services {
    pub(crate) monitor: Arc<ScriptMonitor>,
    acl_log: Arc<AclLog>,
    metrics: Arc<Metrics>,
    session_call: SessionCall,
    clock: Clock,
    progress: Progress,
    pub(crate) has_strict_slots: bool,
    pub(crate) shard: Option<Shard>,
}

impl Services {
    pub(crate) fn new(
        monitor: Arc<ScriptMonitor>,
        acl_log: Arc<AclLog>,
        metrics: Arc<Metrics>,
        session_call: SessionCall,
    ) -> Self {
        Self {
            monitor,
            acl_log,
            metrics,
            session_call,
            clock: Clock::new(),
            progress: Progress::new(Instant::now()),
            has_strict_slots: false,
            shard: None,
        }
    }

    pub(crate) fn begin_request(&mut self, started: Instant) {
        self.progress = Progress::new(started);
    }
}

/// The client state of one running script.
pub(crate) struct Calls<'a, 'h> {
    host: &'a mut Host<'h>,
    services: &'a mut Services,
    /// The choice of `redis.setresp`.
    pub(crate) protocol: Protocol,
    is_read_only: bool,
    /// Over `maxmemory`, a script without a shebang cannot add data with its first write,
    /// unless it gets the reserve for queue workers.
    denies_growth: bool,
    slots: Option<ScriptSlots>,
    /// Whether a call that Redis would run has failed, and the script has not written since.
    has_unhandled_refusal: bool,
}

impl<'a, 'h> Calls<'a, 'h> {
    /// Admits a script that `command` runs, given its declared flags and keys.
    pub(crate) fn admit(
        host: &'a mut Host<'h>,
        services: &'a mut Services,
        command: &Spec,
        flags: Option<ScriptFlags>,
        keys: &[&[u8]],
    ) -> Result<Self, Reply> {
        let admit = || ScriptSlots::admit(services.shard, flags, keys);
        let slots = services.has_strict_slots.then(admit).transpose()?;
        let mut is_read_only = command.flags.contains(Flags::READONLY);
        match flags {
            Some(flags) if flags.has("no-writes") => is_read_only = true,
            Some(flags)
                if !flags.has("allow-oom")
                    && host.is_out_of_memory()
                    && !host.request_reserve() =>
            {
                return Err(OUT_OF_MEMORY);
            }
            Some(_) if is_read_only => {
                let text = "ERR Can not execute a script with write flag using *_ro command.";
                return Err(Reply::error(text));
            }
            _ => {}
        }
        if flags.is_some_and(|flags| flags.has("allow-oom")) {
            host.allow_oom();
        }
        let denies_growth = flags.is_none() && host.is_out_of_memory();
        services.clock.begin_script(Duration::from_millis(host.time_ms()));
        Ok(Self {
            host,
            services,
            protocol: Protocol::Resp2,
            is_read_only,
            denies_growth,
            slots,
            has_unhandled_refusal: false,
        })
    }

    /// Runs a command, and returns its reply or error reply.
    pub(crate) fn call(&mut self, name: &[u8], args: &[&[u8]]) -> Result<Reply, Aborted> {
        let Some((command, leaf)) = self.resolve(name, args) else {
            return Ok(Reply::error("ERR Unknown Redis command called from script"));
        };
        let checked = self
            .check(leaf, args)
            .and_then(|()| self.authorize(command, args))
            .and_then(|()| self.check_slots(command, args));
        if let Err(error) = checked {
            self.services.monitor.count_call(leaf.name, None);
            return Ok(error);
        }
        self.denies_growth &= !leaf.flags.contains(Flags::WRITE);
        self.services.metrics.show_script_call(self.host.db(), leaf, name, args);
        // A data command's subcommand without keys, such as MEMORY STATS, is a session command too.
        let reply = if command.is_session() || leaf.is_session() && leaf.first_key == 0 {
            self.call_session(command, args)
        } else {
            self.call_keyspace(command.in_script(args), args)?
        };
        self.services.monitor.count_call(leaf.name, Some(&reply));
        match &reply {
            Reply::Error(text) => {
                let is_own = RAFTKV_ERRORS.iter().any(|start| text.starts_with(start.as_bytes()));
                self.has_unhandled_refusal |= is_own;
            }
            _ => self.has_unhandled_refusal &= !leaf.flags.contains(Flags::WRITE),
        }
        Ok(reply)
    }

    fn call_keyspace(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, Aborted> {
        let changes_before = self.host.key_changes();
        let reply = self.host.call(spec, args)?;
        if self.host.key_changes() != changes_before
            && self.services.progress.record_change(args, &reply, self.host.data_bytes())
        {
            self.services.monitor.note_progress();
        }
        Ok(reply)
    }

    /// Discards the script's writes if it has failed after a call that only raftkv refuses.
    ///
    /// A script can return any text as an error. If the node would take that text for its own
    /// report that the request has not run, the error gets the code ERR in front.
    pub(crate) fn end(&mut self, reply: &mut Reply) {
        if let Reply::Error(text) = &*reply
            && is_reserved(reply)
        {
            *reply = Reply::error_quoting("ERR ", text, "");
        }
        if self.has_unhandled_refusal && matches!(reply, Reply::Error(_)) {
            self.host.note_limit(reply.clone());
        }
    }

    /// Returns the specs of a command and of its subcommand. Without a subcommand, both are equal.
    pub(crate) fn resolve(
        &mut self,
        name: &[u8],
        args: &[&[u8]],
    ) -> Option<(&'static Spec, &'static Spec)> {
        let first = args.first().copied();
        let specs = lookup(name).and_then(|command| match first {
            Some(subcommand) if !command.subcommands.is_empty() => {
                Some((command, command.subcommand(subcommand)?))
            }
            _ => Some((command, command)),
        });
        self.has_unhandled_refusal |= specs.is_none() && is_absent_from_scripts(name, first);
        specs
    }

    fn check_slots(&mut self, command: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let Some(slots) = &mut self.slots else { return Ok(()) };
        slots.check(command, args).inspect_err(|error| {
            self.has_unhandled_refusal |= slots.is_stricter_than_redis(command, error);
        })
    }

    /// Reports a limit that Redis lacks, and returns its error; see [`Host::note_limit`].
    #[cold]
    pub(crate) fn note_limit(&mut self, message: &str) -> Reply {
        let error = Reply::error(format!("ERR {message}"));
        self.host.note_limit(error.clone());
        error
    }

    /// Returns whether the script's user may make a call.
    pub(crate) fn permits(&self, command: &Spec, args: &[&[u8]]) -> bool {
        self.host.caller().is_none_or(|caller| caller.user().authorize(command, args).is_ok())
            && self.host.index_denial(command, args).is_none()
    }

    fn authorize(&self, command: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let Some(caller) = self.host.caller() else { return Ok(()) };
        let record = |denial: &_| {
            let event = Event::denied(caller, denial, "lua");
            self.services.acl_log.record_for(event, self.host.origin());
        };
        let Err(denial) = caller.user().authorize(command, args) else {
            self.host.index_denial(command, args).iter().for_each(record);
            return Ok(());
        };
        record(&denial);
        match denial.reply_to(caller.name()) {
            Reply::Error(text) if text.starts_with(b"NOPERM ") => {
                Err(Reply::error_quoting("ERR ACL failure in script:", &text["NOPERM".len()..], ""))
            }
            error => Err(error),
        }
    }

    /// Returns the description of the script's client.
    pub(crate) fn client(&self) -> Option<&Arc<str>> {
        self.host.client()
    }

    fn check(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let has = |flag| spec.flags.contains(flag);
        let bytes_max = self.host.value_bytes_max();
        Err(if !spec.accepts(args.len()) {
            Reply::error("ERR Wrong number of args calling Redis command from script")
        } else if spec.uses_cursor(args) {
            self.has_unhandled_refusal = true;
            Reply::error("ERR cursors are not allowed in scripts; use LIMIT")
        } else if has(Flags::NOSCRIPT) {
            Reply::error("ERR This Redis command is not allowed from script")
        } else if self.is_read_only && (has(Flags::WRITE) || has(Flags::PUBSUB) && spec.is_write())
        {
            Reply::error("ERR Write commands are not allowed from read-only scripts.")
        } else if self.denies_growth && has(Flags::DENYOOM) && !self.host.request_reserve() {
            self.host.refuse_for_memory()
        } else if args.iter().any(|arg| arg.len() > bytes_max) {
            self.note_limit(&format!(
                "argument is longer than {bytes_max} bytes (--max-value-bytes)"
            ))
        } else {
            return Ok(());
        })
    }

    /// The script is a session of its own. Only commands about the node go to the frontend.
    #[inline(never)]
    fn call_session(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Reply {
        match (spec.name, args) {
            ("select", [db]) => {
                DbIndex::parse(db).map(|db| self.host.select(db)).err().unwrap_or(Reply::Ok)
            }
            ("time", _) => self.services.clock.time(),
            ("ping", []) => Reply::Simple("PONG"),
            ("ping" | "echo", [text]) => Reply::bulk(text),
            ("ping", _) => spec.wrong_arity(),
            _ => (self.services.session_call)(spec, args),
        }
    }
}

//! Redis commands as pipelines, transactions or blocking calls. They are not part of the
//! linearizability history; each workload checks its own.

use std::fmt;
use std::sync::Arc;

use raftkv_storage::keyspace::acl::{Caller, Change};
use raftkv_storage::keyspace::command::{Batch, Spec, Step, StepKind, lookup};
use raftkv_storage::keyspace::dedup::{DedupId, IdempotencyKey};
use raftkv_storage::keyspace::rdb_file::Part;
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::keyspace::{DbIndex, import, watch};

use crate::applications::Encoder;

/// A command: its name, and its arguments.
pub(crate) type Command = Vec<Vec<u8>>;

/// The commands that a worker sends in one request.
#[derive(Clone)]
pub(crate) enum Commands {
    /// A pipeline: the commands run in order, but not atomically.
    Pipeline(Vec<Command>),
    /// A transaction that runs only if its watched keys are unchanged. `seen` holds pairs of a key
    /// and its WATCH version.
    Transaction { seen: Vec<Vec<u8>>, commands: Vec<Command> },
    /// A WATCH of these keys, which returns their WATCH versions.
    Watch(Vec<Vec<u8>>),
    /// The steps of a joined batch, each with its kind and whether it must share a log entry with
    /// the next step.
    Joined(Vec<(Self, StepKind, bool)>),
    /// Parts of an imported value.
    Parts(Vec<Part>),
    /// A change to the users.
    ChangeUsers(Change),
    /// Commands of a user. A follower may serve reads.
    As(Arc<Caller>, Box<Self>),
    /// Commands with an idempotency key.
    Keyed(IdempotencyKey, Box<Self>),
    /// A request of `raftkv import`: its description for the trace, and its bytes.
    Import(String, Vec<u8>),
    /// A batch of a shared connection, or of a proxy.
    Built(Box<Batch>),
    /// A blocking command of a proxy, with its ID and the rest of its timeout in milliseconds.
    ProxiedCall(Call, DedupId, u64),
}

/// Splits a line into words.
pub(crate) fn words(line: &str) -> Command {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Returns the command's spec, unless it is unknown or a session command.
pub(crate) fn spec_of(command: &[Vec<u8>]) -> Option<&'static Spec> {
    command.first().and_then(|name| lookup(name)).filter(|spec| !spec.is_session())
}

/// Returns the arguments of a command, without its name.
pub(crate) fn args_of(command: &[Vec<u8>]) -> Vec<&[u8]> {
    command.iter().skip(1).map(Vec::as_slice).collect()
}

impl Commands {
    /// Returns how many commands there are.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Pipeline(commands) | Self::Transaction { commands, .. } => commands.len(),
            Self::Watch(_) | Self::ChangeUsers(_) | Self::Import(..) | Self::ProxiedCall(..) => 1,
            Self::Joined(steps) => steps.iter().map(|(commands, ..)| commands.len()).sum(),
            Self::Parts(parts) => parts.len(),
            Self::Built(batch) => batch.len(),
            Self::As(_, commands) | Self::Keyed(_, commands) => commands.len(),
        }
    }

    /// Returns the batch that the frontend would build. SELECT adds no reply.
    pub(crate) fn batch(&self, encoder: &mut Encoder) -> Batch {
        let (seen, commands) = match self {
            Self::Watch(keys) => return watch::versions(&slices(keys)),
            Self::Joined(steps) => {
                let step = |(commands, kind, is_bound): &(Self, StepKind, bool)| {
                    let mut step = Step::new(commands.batch(&mut Encoder::plain()), *kind);
                    step.is_bound = *is_bound;
                    step
                };
                return Batch::join(steps.iter().map(step).collect());
            }
            Self::Built(batch) => return Batch::clone(batch),
            Self::ProxiedCall(call, ..) => return Batch::attempt(&call.clone().into()),
            Self::ChangeUsers(change) => return Batch::changing_users(change),
            Self::Parts(parts) => {
                let mut batch = Batch::new();
                parts.iter().for_each(|part| part.push_to(&mut batch));
                return batch;
            }
            Self::Import(_, request) => return import::decode_request(request).unwrap(),
            Self::As(caller, commands) => {
                let mut batch = commands.batch(encoder);
                batch.set_caller(Arc::clone(caller));
                batch.allow_follower_read();
                return batch;
            }
            Self::Keyed(key, commands) => {
                let mut batch = commands.batch(encoder);
                batch.set_idempotency_key(*key);
                return batch;
            }
            Self::Pipeline(commands) => (None, commands),
            Self::Transaction { seen, commands } => (Some(seen), commands),
        };
        let mut batch = Batch::new();
        if let Some(seen) = seen {
            batch.set_atomic();
            if !seen.is_empty() {
                watch::guard(&mut batch, &slices(seen));
            }
        }
        for command in commands {
            let args = args_of(command);
            if command[0] == b"SELECT" {
                batch.select(DbIndex::parse(args[0]).unwrap());
            } else {
                encoder.push(&mut batch, spec_of(command).expect("a keyspace command"), &args);
            }
        }
        batch
    }

    /// If this is a single blocking command, returns it with its timeout in milliseconds.
    pub(crate) fn call(&self) -> Option<(Call, u64)> {
        let Self::Pipeline(commands) = self else { return None };
        let [command] = &commands[..] else { return None };
        let (spec, args) = (spec_of(command)?, args_of(command));
        spec.validate(&args).ok().filter(|()| spec.accepts(args.len()))?;
        spec.block_timeout_ms(&args).map(|timeout| (Call::new(spec, &args), timeout))
    }
}

fn slices(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

impl fmt::Debug for Commands {
    /// Formats the commands on one line, with long arguments truncated.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (how, commands) = match self {
            Self::Pipeline(commands) => ("RESP", &commands[..]),
            Self::Transaction { seen, commands } if seen.is_empty() => ("MULTI", &commands[..]),
            Self::Transaction { commands, .. } => ("MULTI if as seen", &commands[..]),
            Self::Joined(steps) => {
                return formatter.debug_list().entries(steps.iter().map(|step| &step.0)).finish();
            }
            Self::ChangeUsers(change) => return change.fmt(formatter),
            Self::Built(batch) => return batch.fmt(formatter),
            Self::ProxiedCall(call, ..) => return call.fmt(formatter),
            Self::Import(description, _) => return write!(formatter, "import {description}"),
            Self::Parts(parts) => {
                return write!(
                    formatter,
                    "{} parts of {}",
                    parts.len(),
                    parts[0].key.escape_ascii()
                );
            }
            Self::As(caller, commands) => {
                return write!(formatter, "{commands:?} as {}", caller.name().escape_ascii());
            }
            Self::Keyed(key, commands) => {
                return write!(
                    formatter,
                    "{commands:?} with key {:x}",
                    u128::from_le_bytes(key.id)
                );
            }
            Self::Watch(keys) => ("WATCH", std::slice::from_ref(keys)),
        };
        formatter.write_str(how)?;
        for command in commands {
            let words = command.iter().map(|word| word[..word.len().min(24)].escape_ascii());
            let words: Vec<String> = words.map(|word| word.to_string()).collect();
            write!(formatter, " [{}]", words.join(" "))?;
        }
        Ok(())
    }
}

//! The in-process frontend: passes the commands of an embedding program to the dispatcher.

use std::pin::pin;
use std::sync::Arc;

use raftkv_storage::keyspace::acl::Caller;
use raftkv_storage::keyspace::command::lookup;
use raftkv_storage::keyspace::{DbIndex, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_support::contain::contained;
use tokio::sync::mpsc;

use crate::backend::SessionCalls;
use crate::backend::command_request::{CommandOutcome, CommandRequest, Commands, Halt, Purpose};
use crate::login::wait_until_unlocked;
use crate::services::access::Access;

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// An error reply. It begins with its code, such as `WRONGTYPE` or `NOPERM`.
    #[error("{0}")]
    Reply(String),
    /// The node could not run the command. After [`Error::Unknown`] it may have taken effect.
    #[error(transparent)]
    Store(#[from] Error),
    /// The pipeline was refused, or ended, because of another command.
    #[error("the pipeline ended before this command ran")]
    NotRun,
}

/// Commands that run in order, as one session.
#[derive(Debug)]
pub struct Pipeline {
    commands: Commands,
    count: usize,
    /// The position of the first command that cannot be sent, and its error.
    refusal: Option<(usize, String)>,
}

impl Pipeline {
    /// Copies commands, each a name and its arguments. If one is empty, needs a lasting connection
    /// or exceeds a limit, none will run.
    pub fn new(
        commands: impl IntoIterator<Item = impl IntoIterator<Item = impl AsRef<[u8]>>>,
        max_value_bytes: usize,
        max_request_bytes: usize,
    ) -> Self {
        let mut pipeline = Self { commands: Commands::default(), count: 0, refusal: None };
        for command in commands {
            let words: Vec<_> = command.into_iter().collect();
            let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
            match check(&words, max_value_bytes, max_request_bytes) {
                Ok(()) => pipeline.commands.push(&words),
                Err(error) => drop(pipeline.refusal.get_or_insert((pipeline.count, error))),
            }
            pipeline.count += 1;
        }
        pipeline
    }

    /// Returns the number of commands.
    #[must_use]
    pub fn command_count(&self) -> usize {
        self.count
    }

    /// Runs the commands with the permissions of `user`, who needs no password. Returns one result
    /// for each. The node's RESP server must have started.
    pub async fn run(
        self,
        access: &Access,
        dispatcher: Option<Arc<dyn SessionCalls>>,
        user: &[u8],
        db: DbIndex,
    ) -> Vec<Result<Reply, CommandError>> {
        let Self { commands, count, refusal } = self;
        let fail_all = |error| vec![Err(error); count];
        if let Some((position, error)) = refusal {
            let mut results = fail_all(CommandError::NotRun);
            results[position] = Err(CommandError::Reply(error));
            return results;
        }
        wait_until_unlocked(access).await;
        let (Some(known), Some(dispatcher)) = (access.in_force(), dispatcher) else {
            return fail_all(Error::Unavailable(Unavailable::Loading).into());
        };
        let Some(caller) = Caller::without_password(&known.users, known.revision, user) else {
            let user = user.escape_ascii();
            let error = format!("NOAUTH the user '{user}' does not exist or is disabled");
            return fail_all(CommandError::Reply(error));
        };
        let (outcomes, mut reported) = mpsc::channel(1);
        let run = dispatcher.run(CommandRequest {
            commands,
            purpose: Purpose::Pipeline,
            is_standalone: false,
            wants_resp2: false,
            peer: None,
            caller: Arc::new(caller),
            has_node_token: false,
            db,
            key: None,
            capacity: None,
            outcomes,
        });
        let collect = async move {
            let mut results = Vec::with_capacity(count);
            while let Some(outcomes) = reported.recv().await {
                results.extend(outcomes.into_iter().map(into_result));
            }
            // A command without an outcome may have run.
            results.resize(count, Err(Error::Unknown.into()));
            results
        };
        let run = pin!(run);
        tokio::join!(contained("embedded request", run), collect).1
    }
}

fn check(words: &[&[u8]], max_value_bytes: usize, max_request_bytes: usize) -> Result<(), String> {
    /// An upper bound on the RESP framing of one word.
    const FRAME_BYTES: usize = 16;
    let (name, args) = words.split_first().ok_or("ERR the command is empty")?;
    if words.iter().any(|word| word.len() > max_value_bytes) {
        return Err(format!("ERR an argument exceeds {max_value_bytes} bytes (--max-value-bytes)"));
    }
    if words.iter().map(|word| word.len() + FRAME_BYTES).sum::<usize>() > max_request_bytes {
        return Err(format!("ERR the command exceeds {max_request_bytes} bytes"));
    }
    let Some(spec) = lookup(name) else { return Ok(()) };
    let spec = args.first().and_then(|name| spec.subcommand(name)).unwrap_or(spec);
    if spec.needs_connection() {
        let name = spec.name.replace('|', " ").to_ascii_uppercase();
        return Err(format!("ERR {name} needs a lasting connection; use the Redis protocol"));
    }
    Ok(())
}

fn into_result(outcome: CommandOutcome) -> Result<Reply, CommandError> {
    match outcome {
        CommandOutcome::Reply(Reply::Error(text))
        | CommandOutcome::Halted(Halt::Refused(Reply::Error(text))) => {
            Err(CommandError::Reply(String::from_utf8_lossy(&text).into_owned()))
        }
        CommandOutcome::Reply(reply) => Ok(reply),
        CommandOutcome::Halted(Halt::Store(error)) => Err(error.into()),
        CommandOutcome::Halted(_) | CommandOutcome::NotRun => Err(CommandError::NotRun),
    }
}

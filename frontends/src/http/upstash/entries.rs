//! Turns the dispatcher's outcomes into one outcome for each command that the client has sent.

use std::collections::VecDeque;

use raftkv_storage::keyspace::Reply;

use crate::backend::command_request::{CommandOutcome, Halt};

/// The difference between the commands that were sent and those that run.
pub(super) enum Entries {
    /// The parser has refused some commands, and the dispatcher gets the others.
    Independent {
        /// The position and the error of each refused command that has no entry yet.
        refusals: VecDeque<(usize, Reply)>,
        /// The number of entries so far.
        count: usize,
    },
    /// The dispatcher also gets MULTI and EXEC, whose reply holds all results.
    Transaction {
        /// The number of entries that are missing: all or none.
        missing: usize,
        /// The number of outcomes that are yet to come before that of EXEC.
        before_exec: usize,
    },
}

impl Entries {
    pub(super) fn with_refusals(refusals: VecDeque<(usize, Reply)>) -> Self {
        Self::Independent { refusals, count: 0 }
    }

    pub(super) fn of_transaction(commands: usize) -> Self {
        Self::Transaction { missing: commands, before_exec: commands + 1 }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Self::Independent { refusals, .. } => refusals.iter().map(|it| it.1.bytes()).sum(),
            Self::Transaction { .. } => 0,
        }
    }

    /// Returns the entries that the next outcomes complete.
    pub(super) fn arrange(&mut self, outcomes: Vec<CommandOutcome>) -> Vec<CommandOutcome> {
        match self {
            Self::Independent { refusals, .. } if refusals.is_empty() => outcomes,
            Self::Independent { refusals, count } => {
                let mut outcomes = outcomes.into_iter();
                let next = || {
                    let refusal = refusals.pop_front_if(|(position, _)| position == count);
                    let refusal = refusal.map(|(_, error)| CommandOutcome::Reply(error));
                    refusal.or_else(|| outcomes.next()).inspect(|_| *count += 1)
                };
                std::iter::from_fn(next).collect()
            }
            Self::Transaction { missing, before_exec } => {
                let decides = |outcome: &CommandOutcome| {
                    let is_exec = *before_exec == 0;
                    *before_exec = before_exec.saturating_sub(1);
                    is_exec || matches!(outcome, CommandOutcome::Halted(_))
                };
                let decisive = outcomes.into_iter().find(decides).filter(|_| *missing > 0);
                decisive.map_or_else(Vec::new, |it| spread(it, std::mem::take(missing)))
            }
        }
    }
}

/// Returns the outcomes of a transaction's commands. If it was discarded they all halt, which makes
/// its error the whole response.
fn spread(outcome: CommandOutcome, commands: usize) -> Vec<CommandOutcome> {
    let halt = match outcome {
        CommandOutcome::Reply(Reply::Array(replies)) if replies.len() == commands => {
            return replies.into_iter().map(CommandOutcome::Reply).collect();
        }
        CommandOutcome::Reply(reply) => Halt::Refused(reply),
        CommandOutcome::Halted(halt) => halt,
        CommandOutcome::NotRun => Halt::Refused(Reply::error("EXECABORT Transaction discarded")),
    };
    (0..commands).map(|_| CommandOutcome::Halted(halt.clone())).collect()
}

//! Access control workload: grants and revokes a user's permissions, and makes requests as that
//! user through a frontend that has seen neither change. An acknowledged change must be in force.

use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Caller, Change, Operation, Rules, Users};
use raftkv_test_support::random::Random;

use super::Heard;
use crate::check::violation;
use crate::commands::{Commands, words};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Grant,
    UseGranted,
    Revoke,
    UseRevoked,
}

#[derive(Debug)]
pub(crate) struct Revoker {
    random: Random,
    user: String,
    step: Step,
}

impl Revoker {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, user: String::new(), step: Step::Grant }
    }

    pub(crate) fn next(&mut self) -> Commands {
        if self.step == Step::Grant {
            // An unanswered change may still arrive, so each try uses another user.
            self.user = format!("user{}", self.random.next());
        }
        let grant = self.change("on nopass ~* +@all");
        match self.step {
            Step::Grant => return Commands::ChangeUsers(grant),
            Step::Revoke => return Commands::ChangeUsers(self.change("-@all")),
            Step::UseGranted | Step::UseRevoked => {}
        }
        let (users, _) = Users::default().with(&grant).unwrap();
        let caller = Caller::log_in(&users, 0, self.user.as_bytes(), None).unwrap().confirmed();
        let commands = vec![words(self.random.pick(&["GET guarded", "INCR guarded"]))];
        let commands = match self.random.one_in(3) {
            true => Commands::Transaction { seen: Vec::new(), commands },
            false => Commands::Pipeline(commands),
        };
        Commands::As(Arc::new(caller), Box::new(commands))
    }

    fn change(&self, rules: &str) -> Change {
        let rules: Vec<_> = rules.split(' ').map(str::as_bytes).collect();
        let rules = Rules::parse(&rules, &|_, _, _| Ok(())).unwrap();
        Operation::Set(self.user.clone().into(), rules).into()
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        let is_denied = matches!(replies, [Reply::Error(text)] if text.starts_with(b"NOPERM"));
        if is_denied != (self.step == Step::UseRevoked) {
            violation!("permissions", "{replies:?} to {} at {:?}", self.user, self.step);
        }
        self.step = match self.step {
            Step::Grant | Step::Revoke if *replies != [Reply::Ok] => self.step,
            Step::Grant => Step::UseGranted,
            Step::UseGranted => Step::Revoke,
            Step::Revoke => Step::UseRevoked,
            Step::UseRevoked => Step::Grant,
        };
    }
}

//! Seeds: the changes to the users from `--requirepass` and `--aclfile`, and when each is due.
//!
//! A seed that the cluster has applied before is either an old flag that this node still has, or a
//! rollback. To tell them apart, the node records its values in the `SEEDS` file. The seed is a
//! rollback if the cluster has applied one of the node's earlier values after it.
//!
//! The file has a line `requirepass FINGERPRINT` or `aclfile FINGERPRINT` for each value since the
//! last one that is known to have reached the cluster, and `without-aclfile` if the node first ran
//! without that flag.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use raftkv_storage::data_dir::Marker;
use raftkv_storage::keyspace::acl::{
    Change, DEFAULT_USER, Definitions, Hash, Operation, Rules, Users,
};
use tracing::warn;

const WITHOUT_FILE: &str = "without-aclfile";
/// How many values are recorded while none of them reaches the cluster.
const VALUES_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flag {
    Password,
    File,
}

impl Flag {
    fn name(self) -> &'static str {
        match self {
            Self::Password => "requirepass",
            Self::File => "aclfile",
        }
    }
}

/// The value of one flag in this run.
#[derive(Debug)]
pub(super) struct Seed {
    pub(super) flag: Flag,
    change: Change,
    /// False if the flag is absent. The change then only undoes an earlier value.
    pub(super) is_given: bool,
    /// The other values of the node's earlier runs.
    earlier: Vec<Hash>,
}

impl Seed {
    pub(super) fn may_be_due(&self) -> bool {
        self.is_given || !self.earlier.is_empty()
    }

    /// Returns the change that `users` lack, if any.
    pub(super) fn due(&self, users: &Users) -> Option<Change> {
        let position = users.seed_position(&self.change.fingerprint()?);
        let is_new = self.is_given && position.is_none();
        let replaces = self.earlier.iter().any(|value| users.seed_position(value) > position);
        (is_new || replaces).then(|| users.reissue(&self.change))
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct SeedsFile {
    values: Vec<(Flag, Hash)>,
    began_without_file: bool,
}

impl SeedsFile {
    fn parse(text: &str) -> Self {
        let value = |line: &str| {
            let (name, hash) = line.split_once(' ')?;
            let flag = [Flag::Password, Flag::File].into_iter().find(|it| it.name() == name)?;
            Some((flag, Hash::from_hex(hash.as_bytes())?))
        };
        let began_without_file = text.lines().any(|line| line == WITHOUT_FILE);
        Self { values: text.lines().filter_map(value).collect(), began_without_file }
    }

    fn encode(&self) -> String {
        let line = |(flag, hash): &(Flag, Hash)| format!("{} {}\n", flag.name(), hash.to_hex());
        let first = self.began_without_file.then(|| format!("{WITHOUT_FILE}\n"));
        first.into_iter().chain(self.values.iter().map(line)).collect()
    }

    fn of(&self, flag: Flag) -> impl Iterator<Item = Hash> {
        self.values.iter().filter(move |value| value.0 == flag).map(|value| value.1)
    }

    fn add(&mut self, flag: Flag, seed: &Change) {
        let value = seed.fingerprint().map(|hash| (flag, hash));
        let is_new = |value: &_| !self.values.contains(value);
        self.values.extend(value.filter(is_new));
        self.values.drain(..self.values.len().saturating_sub(VALUES_MAX));
    }

    /// Records a flag's value for this run.
    fn begin(&mut self, flag: Flag, change: Change, is_given: bool) -> Seed {
        let earlier = self.of(flag).filter(|hash| Some(*hash) != change.fingerprint()).collect();
        self.add(flag, &change);
        Seed { flag, change, is_given, earlier }
    }
}

/// The node's record of its flags. Its methods block on the disk.
#[derive(Debug, Default)]
pub(super) struct History {
    data_dir: Option<PathBuf>,
    record: Mutex<SeedsFile>,
}

impl History {
    pub(super) fn open(data_dir: Option<&Path>) -> Self {
        let text = data_dir.and_then(|dir| Marker::Seeds.read(dir).ok()?);
        Self {
            data_dir: data_dir.map(Path::to_owned),
            record: SeedsFile::parse(&text.unwrap_or_default()).into(),
        }
    }

    /// Returns the seeds of this run. They are recorded first, because the node may crash between
    /// proposing one and learning that it was applied.
    pub(super) fn begin(&self, password: Option<&[u8]>, file: Option<Definitions>) -> Vec<Seed> {
        let (has_password, has_file) = (password.is_some(), file.is_some());
        let password = match password {
            Some(password) => {
                let rules = Rules::only_password(password);
                Some(Change::seed(Operation::Set(DEFAULT_USER.to_vec(), rules)))
            }
            // A missing flag never opens the cluster, but the file's password returns.
            None => file.as_ref().and_then(Change::seed_of_default_passwords),
        };
        self.edit(|record| {
            record.began_without_file |= !has_file && record.of(Flag::File).next().is_none();
            let file = file.or_else(|| record.began_without_file.then(Vec::new));
            let file = file.map(|users| file_seed(users, has_password));
            let password = password.map(|seed| record.begin(Flag::Password, seed, has_password));
            let file = file.map(|seed| record.begin(Flag::File, seed, has_file));
            password.into_iter().chain(file).collect()
        })
    }

    /// Forgets the values that these seeds have replaced.
    pub(super) fn settle(&self, seeds: &[Seed]) {
        let is_replaced = |(flag, hash): &(Flag, Hash)| {
            seeds.iter().any(|seed| seed.flag == *flag && seed.earlier.contains(hash))
        };
        self.edit(|record| record.values.retain(|value| !is_replaced(value)));
    }

    /// Records the ACL file of ACL LOAD or ACL SAVE: once before it is proposed, and once when it
    /// `is_applied`.
    pub(super) fn note_file(&self, seed: &Change, is_applied: bool) {
        self.edit(|record| {
            record.values.retain(|(flag, _)| *flag != Flag::File || !is_applied);
            record.add(Flag::File, seed);
        });
    }

    fn edit<T>(&self, edit: impl FnOnce(&mut SeedsFile) -> T) -> T {
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        let before = record.clone();
        let result = edit(&mut record);
        if let Some(dir) = self.data_dir.as_ref().filter(|_| *record != before)
            && let Err(error) = Marker::Seeds.write(dir, Some(&record.encode()))
        {
            warn!(
                %error,
                "cannot write the SEEDS file; check the users after the next restart"
            );
        }
        result
    }
}

/// Returns the seed of an ACL file. With `--requirepass`, it keeps the passwords of `default`.
pub(super) fn file_seed(users: Definitions, has_password: bool) -> Change {
    Change::seed(Operation::Merge(users)).keeping_default_passwords(has_password)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a node with a password, and returns the seeds that it finds due.
    fn start(node: &History, password: &str, users: &Users) -> (Vec<Seed>, Vec<Change>) {
        let seeds = node.begin(Some(password.as_bytes()), None);
        let due = seeds.iter().filter_map(|seed| seed.due(users)).collect();
        (seeds, due)
    }

    fn apply(users: &mut Users, changes: &[Change]) {
        changes.iter().for_each(|change| *users = users.with(change).unwrap().0);
    }

    fn accepts(users: &Users, password: &str) -> bool {
        users.get(DEFAULT_USER).unwrap().passwords() == [Hash::of(password.as_bytes())]
    }

    #[test]
    fn changed_flag_is_applied_once_and_an_unchanged_one_never_again() {
        let (nodes, mut users) = (<[History; 3]>::default(), Users::default());
        // Each step is a node, its flag, and the password afterwards. `=` is CONFIG SET.
        for step in "0aa 1aa 2aa 0bb 1ab =xx 1bx 0aa 1ba =yy 1ay 2ay 0bb 0aa 0bb 1cc 2bc".split(' ')
        {
            let (actor, flag, expected) = (&step[..1], &step[1..2], &step[2..]);
            if let Ok(node) = actor.parse::<usize>() {
                let (seeds, due) = start(&nodes[node], flag, &users);
                apply(&mut users, &due);
                nodes[node].settle(&seeds);
            } else {
                let rules = Rules::only_password(flag.as_bytes());
                apply(&mut users, &[Operation::Set(DEFAULT_USER.to_vec(), rules).into()]);
            }
            assert!(accepts(&users, expected), "{step}");
        }
    }

    #[test]
    fn simultaneous_rollbacks_after_a_crash_are_one_change() {
        let (nodes, mut users) = (<[History; 3]>::default(), Users::default());
        for (revision, password) in (1..).zip(["a", "b", "a"]) {
            // No node learns that its seed was applied.
            let due = nodes.each_ref().map(|node| start(node, password, &users).1);
            apply(&mut users, &due.concat());
            assert!(accepts(&users, password) && users.revision() == revision, "{revision}");
        }
    }
}

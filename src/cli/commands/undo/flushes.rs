//! The known flushes of all shards, and the choice of the one to undo.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use raftkv_api_client::{Endpoint, printable};
use raftkv_archive::{Catalog, timestamp};
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::import::DbSet;
use raftkv_storage::types::Index;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::import::resume::KnownFlush;
use crate::output::{CodedError, Report, print_note};

/// A client sends a flush to each shard separately. Flushes within this time count as one.
const SAME_FLUSH_MS: u64 = 10_000;
const OTHERS_SHOWN: usize = 10;
/// A flush of another database within this time may be the mistake.
const RIVAL_MS: u64 = 24 * 3_600_000;
/// An older flush may only seem to be the last one, because a restarted node does not know a flush
/// whose backup has failed.
const RECENT_MS: u64 = 3_600_000;

/// Where the state before a flush can be read.
#[derive(Clone)]
pub(super) enum Place {
    /// The nodes that have stored it, which may be none.
    Nodes(Vec<Endpoint>),
    Archive(Rc<Catalog>),
}

impl Default for Place {
    fn default() -> Self {
        Self::Nodes(Vec::new())
    }
}

/// A flush in one Raft group, as `GET /backup/flushes` describes it.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Flush {
    pub(super) index: Index,
    pub(super) time_ms: u64,
    pub(super) command: String,
    /// `None` for all databases.
    pub(super) db: Option<u8>,
    pub(super) user: Option<String>,
    pub(super) client: Option<String>,
    /// The number of keys that it has removed.
    pub(super) keys: Option<u64>,
    #[serde(skip_deserializing)]
    pub(super) shard: Option<u16>,
    #[serde(skip)]
    pub(super) place: Place,
    /// Whether a node is about to store the state before it.
    #[serde(skip)]
    pub(super) is_pending: bool,
}

impl Flush {
    pub(super) fn is_stored(&self) -> bool {
        !matches!(&self.place, Place::Nodes(holders) if holders.is_empty())
    }

    pub(super) fn is_in_entry_of(&self, other: &Self) -> bool {
        (self.shard, self.index) == (other.shard, other.index)
    }

    /// One log entry can flush several databases.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.is_in_entry_of(other) && self.db == other.db
    }

    pub(super) fn known(&self) -> KnownFlush {
        let (group, dbs) = (self.shard.unwrap_or(0).into(), self.databases(None).collect());
        KnownFlush { group, index: self.index, dbs }
    }

    /// Returns the databases that it has emptied, as far as they are `wanted`.
    pub(super) fn databases(&self, wanted: Option<DbSet>) -> impl Iterator<Item = DbIndex> + use<> {
        let own = self.db;
        DbIndex::all().filter(move |db| {
            own.is_none_or(|own| own == db.get()) && wanted.is_none_or(|dbs| dbs.contains(*db))
        })
    }
}

impl fmt::Display for Flush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&self.command))?;
        self.db.iter().try_for_each(|db| write!(f, " of database {db}"))?;
        write!(f, " at {} (index {}", timestamp(self.time_ms), self.index)?;
        self.shard.iter().try_for_each(|shard| write!(f, " of shard {shard}"))?;
        f.write_str(")")?;
        self.user.iter().try_for_each(|user| write!(f, " by user {user:?}"))?;
        self.client.iter().try_for_each(|client| write!(f, " from {}", printable(client)))?;
        self.keys.iter().try_for_each(|keys| write!(f, ", which removed {keys} keys"))
    }
}

/// The newest flush comes first.
pub(super) struct Flushes(pub(super) Vec<Flush>);

impl Flushes {
    pub(super) fn new(mut flushes: Vec<Flush>) -> Self {
        flushes.retain(|flush| flush.index > 0);
        flushes.sort_by_key(|flush| Reverse((flush.time_ms, flush.index, flush.shard, flush.db)));
        flushes.dedup_by(|one, other| one.is_same(other));
        Self(flushes)
    }

    pub(super) fn forget(&mut self, flush: &Flush) {
        self.0.retain(|it| !it.is_same(flush));
    }

    /// Returns the flush at `index`, or else the last one that has removed keys from `dbs`. The
    /// other flushes of its log entry follow, and those that other shards ran at the same time.
    pub(super) fn find(&self, index: Option<Index>, dbs: Option<DbSet>) -> Vec<&Flush> {
        let relevant = || self.0.iter().filter(|it| it.databases(dbs).next().is_some());
        let wanted = |it: &&Flush| index.map_or(it.keys != Some(0), |index| it.index == index);
        let Some(first) = relevant().find(wanted) else { return Vec::new() };
        let distance = |flush: &&Flush| flush.time_ms.abs_diff(first.time_ms);
        let near = || relevant().filter(|it| distance(it) <= SAME_FLUSH_MS);
        let shards = BTreeSet::from_iter(near().map(|it| it.shard).filter(|it| *it != first.shard));
        let nearest = |shard| near().filter(|it| it.shard == shard).min_by_key(distance);
        let entries = [first].into_iter().chain(shards.into_iter().filter_map(nearest));
        let flushes = entries.flat_map(|one| relevant().filter(move |it| it.is_in_entry_of(one)));
        flushes.filter(|it| it.is_stored() || it.keys != Some(0)).collect()
    }

    /// Returns the flushes that may have removed keys.
    pub(super) fn known(&self) -> Vec<KnownFlush> {
        self.0.iter().filter(|it| it.keys != Some(0)).map(Flush::known).collect()
    }

    /// As [`Flushes::find`], but fails unless the state before one of them is stored.
    pub(super) fn choose(
        &self,
        index: Option<Index>,
        dbs: Option<DbSet>,
    ) -> Result<Vec<Flush>, CodedError> {
        let (stored, lost): (Vec<_>, Vec<_>) =
            self.find(index, dbs).into_iter().cloned().partition(Flush::is_stored);
        let mut problems = lost.iter().map(|it| format!("no stored state precedes the {it}"));
        if !stored.is_empty() {
            problems.for_each(|problem| print_note(format_args!("warning: {problem}")));
            return Ok(stored);
        }
        Err(self.refusal(&problems.next().unwrap_or_else(|| {
            let of = dbs.map_or("", |_| " of the given databases");
            let at = index.map(|index| format!(" at index {index}")).unwrap_or_default();
            format!("found no flush{of}{at} that has removed keys")
        })))
    }

    /// Fails if the mistake may be another flush than the ones that were `chosen` for `dbs`.
    pub(super) fn check_unambiguous(
        &self,
        chosen: &[Flush],
        dbs: Option<DbSet>,
        now_ms: u64,
    ) -> Result<(), CodedError> {
        let (last, age_ms) = (&chosen[0], |it: &Flush| now_ms.saturating_sub(it.time_ms));
        let is_rival = |it: &&Flush| {
            it.keys != Some(0) && age_ms(it) < RIVAL_MS && chosen.iter().all(|one| one.db != it.db)
        };
        let problem = match self.0.iter().find(is_rival).filter(|_| dbs.is_none()) {
            Some(rival) => format!("the mistake may be the {last}, or the {rival}"),
            None if age_ms(last) > RECENT_MS => {
                format!("the last known flush is over an hour old: {last}")
            }
            None => return Ok(()),
        };
        Err(CodedError { code: "ambiguous_flush".to_owned(), ..self.refusal(&problem) })
    }

    fn refusal(&self, problem: &str) -> CodedError {
        let advice = match self.others(&[]).next() {
            Some(_) => "Choose one of those listed above with --flush INDEX",
            None => {
                "A node stores that state only if it has --backup-dir. Give the log archive as the \
                 source, or import a backup"
            }
        };
        for flush in self.others(&[]) {
            let state = if flush.is_stored() { "stored" } else { "pending" };
            print_note(format_args!("{state}: {flush}"));
        }
        CodedError { code: "no_flush".to_owned(), message: format!("{problem}. {advice}") }
    }

    /// Returns the newest other flushes that can be undone. The databases take turns, so that
    /// routine flushes of one do not hide a flush of another.
    fn others<'a>(&'a self, chosen: &'a [Flush]) -> impl Iterator<Item = &'a Flush> {
        let others = self.0.iter().filter(|it| !chosen.iter().any(|one| one.is_same(it)));
        let others = others.filter(|it| (it.is_stored() || it.is_pending) && it.keys != Some(0));
        let (mut counts, mut ranked) = (BTreeMap::<_, usize>::new(), Vec::new());
        for flush in others {
            ranked.push((*counts.entry(flush.db).and_modify(|it| *it += 1).or_insert(0), flush));
        }
        ranked.sort_by_key(|it| it.0);
        ranked.into_iter().map(|it| it.1).take(OTHERS_SHOWN)
    }

    /// Describes the chosen flushes, and the others, because the mistake may be among those.
    pub(super) fn summary(&self, chosen: &[Flush]) -> Report {
        let others = Vec::from_iter(self.others(chosen));
        let mut lines = Vec::from_iter(chosen.iter().map(|flush| format!("found {flush}")));
        lines.extend(others.first().map(|_| "--flush INDEX chooses another flush:".to_owned()));
        lines.extend(others.iter().map(|flush| format!("  {flush}")));
        Report {
            text: lines.join("\n"),
            json: json!({ "flushes": chosen, "other_flushes": others }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(index: Index, seconds: u64, shard: Option<u16>) -> Flush {
        let place = Place::Nodes(vec!["127.0.0.1:1".parse().unwrap()]);
        Flush { index, time_ms: seconds * 1000, shard, keys: Some(1), place, ..Flush::default() }
    }

    fn chosen(
        flushes: &[Flush],
        index: Option<Index>,
        db: Option<u8>,
    ) -> Result<Vec<Index>, String> {
        let dbs = db.map(|db| DbIndex::new(db).into_iter().collect());
        let chosen = Flushes::new(flushes.to_vec()).choose(index, dbs).map_err(|it| it.message)?;
        Ok(chosen.iter().map(|flush| flush.index).collect())
    }

    #[test]
    fn last_flush_that_removed_keys_of_the_wanted_database_is_chosen() {
        let cache = Flush { db: Some(1), ..stored(20, 2, None) };
        let flushes = [stored(10, 1, None), cache, Flush { keys: Some(0), ..stored(30, 3, None) }];
        assert_eq!(chosen(&flushes, None, None), Ok(vec![20]));
        assert_eq!(chosen(&flushes, None, Some(0)), Ok(vec![10]));
        assert_eq!(chosen(&flushes, Some(10), None), Ok(vec![10]));
        assert!(chosen(&flushes, Some(11), None).unwrap_err().contains("no flush at index 11"));
    }

    #[test]
    fn older_flush_never_stands_in_for_one_that_is_not_stored() {
        let flushes =
            [stored(10, 1, None), Flush { place: Place::default(), ..stored(20, 2, None) }];
        let error = chosen(&flushes, None, None).unwrap_err();
        assert!(error.contains("(index 20)") && error.contains("--flush INDEX"), "{error}");
    }

    #[test]
    fn pending_flush_of_another_database_is_listed_and_makes_the_choice_ambiguous() {
        let mistake = Flush { is_pending: true, place: Place::default(), ..stored(1, 1, None) };
        let routine = (2..30).map(|index| Flush { db: Some(1), ..stored(index, index, None) });
        let flushes = Flushes::new(routine.chain([mistake]).collect());
        let chosen = flushes.choose(None, None).unwrap();
        assert!(flushes.others(&chosen).any(|it| it.index == 1));
        let check = |dbs, now_ms| flushes.check_unambiguous(&chosen, dbs, now_ms);
        assert!(check(None, 30_000).unwrap_err().message.contains("(index 1)"));
        let cache = Some(DbIndex::new(1).into_iter().collect());
        assert!(check(cache, 30_000).is_ok());
        assert!(check(cache, 30_000 + RECENT_MS).unwrap_err().message.contains("an hour old"));
    }

    #[test]
    fn flushes_of_one_log_entry_are_chosen_together() {
        let flushes = [1, 2].map(|db| Flush { db: Some(db), ..stored(10, 1, None) });
        assert_eq!(chosen(&flushes, None, None), Ok(vec![10, 10]));
        assert_eq!(chosen(&flushes, None, Some(2)), Ok(vec![10]));
    }

    #[test]
    fn each_shard_adds_its_flush_of_the_same_time() {
        let flushes = [(1, 100, 0), (2, 105, 0), (3, 99, 1), (4, 104, 1), (5, 50, 2)];
        let flushes = flushes.map(|(index, seconds, shard)| stored(index, seconds, Some(shard)));
        assert_eq!(chosen(&flushes, None, None), Ok(vec![2, 4]));
        assert_eq!(chosen(&flushes, Some(3), None), Ok(vec![3, 1]));
    }
}

//! Overflows of the bounded tables behind forwarding.
//!
//! The tables of each node get only a few entries. The replicated deduplication table has a fixed
//! size, so bursts of writes from new sessions fill it, as if other nodes kept restarting.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_replica::limits::Limits;
use raftkv_storage::keyspace::command::decode;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::types::{Entry, Index, Payload, Term};
use raftkv_test_support::random::Random;

use crate::applications::Encoder;
use crate::commands::{Commands, words};
use crate::focus::Focus;
use crate::mechanisms::Case;
use crate::plan::{MS, Plan};
use crate::process::Process;
use crate::world::World;

/// The table recognises a retry until this many sessions have written since its first attempt.
const SESSIONS_MIN: usize = 32;

pub(crate) struct SmallTables {
    random: Random,
    entries: u32,
    next_burst_at: u64,
    /// The sessions and slots that the leader of each term has logged since its table was empty.
    logged: BTreeMap<Term, BTreeSet<(u64, u16)>>,
}

impl SmallTables {
    pub(crate) fn draw(plan: &Plan) -> Option<Self> {
        let mut random = Random::for_part(plan.seed, "small tables");
        let entries = random.pick(&[2, 3, 4, 8, 16]);
        let tables = Self { random, entries, next_burst_at: 0, logged: BTreeMap::new() };
        (plan.focus == Some(Focus::SmallTables)).then_some(tables)
    }
}

impl Process {
    /// Submits a write of another session, whose outcome nobody waits for.
    pub(crate) fn submit_with_id(&mut self, id: DedupId) {
        let commands = Commands::Pipeline(vec![words("INCR sessions")]);
        let (request, mut batch) = (self.next_request(), commands.batch(&mut Encoder::plain()));
        batch.set_dedup_id(id);
        self.replica.submit(request, batch);
    }
}

impl World {
    /// Returns whether a write that arrived at commit index `committed` may have lost its record.
    pub(crate) fn may_forget(&self, committed: Index) -> bool {
        self.sessions_since(committed, false) >= SESSIONS_MIN
    }

    /// Returns how many sessions of nodes, or else of proxies, have written after an index.
    pub(crate) fn sessions_since(&self, committed: Index, of_proxies: bool) -> usize {
        self.sessions[usize::from(of_proxies)].values().filter(|index| **index > committed).count()
    }

    pub(crate) fn limits(&self) -> Limits {
        let limits = Limits::default().with_entries_on_loop(self.plan.entries_on_loop);
        self.small_tables.as_ref().map_or(limits, |it| limits.with_forwarding_entries(it.entries))
    }

    /// Sometimes submits a burst of writes from new sessions to a leader. A burst just before a
    /// retry drops the retry's record between the router's check and the apply.
    pub(crate) fn add_sessions(&mut self, at: usize, precedes_retry: bool) {
        let server = &mut self.servers[at];
        let Some(tables) = self.small_tables.as_mut().filter(|_| self.chaos && server.leads())
        else {
            return;
        };
        if self.now < tables.next_burst_at && !(precedes_retry && tables.random.one_in(30)) {
            return;
        }
        tables.next_burst_at = self.now + tables.random.below_u64(600 * MS);
        let process = server.process.as_mut().unwrap();
        let sequence = DedupId::sequences_at(process.replica.raft().committed()).start;
        for _ in 0..tables.random.pick(&[10, 60, 120, 127, 130]) {
            let session = DedupId::node_session(tables.random.next());
            process.submit_with_id(DedupId { session, slot: 0, sequence, attempt: 0 });
        }
    }

    /// Notes the session and the slot of a new entry.
    pub(crate) fn note_session(&mut self, entry: &Entry) {
        let Payload::Command(payload) = &entry.payload else { return };
        let ids = Vec::from_iter(decode(payload).unwrap().1.dedup_ids().flatten());
        for id in &ids {
            let index = self.sessions[usize::from(id.is_of_proxy())].entry(id.session).or_default();
            *index = entry.id.index.max(*index);
        }
        let Some(tables) = &mut self.small_tables else { return };
        let logged = tables.logged.entry(entry.id.term).or_default();
        logged.extend(ids.iter().map(|id| (id.session, id.slot)));
        if logged.len() > tables.entries as usize {
            logged.clear();
            self.count(Case::LoggedSlotsOverflow);
        }
    }
}

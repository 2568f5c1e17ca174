//! Online resharding: an operator begins attempts, pauses the group, and aborts them. No client's
//! write may be committed while the group is closed.
//!
//! In half of these runs the group begins as the target of a resharding, so that all other checks
//! run with a version offset.

use std::collections::BTreeMap;

use bytes::Bytes;
use raftkv_replica::Replica;
use raftkv_storage::keyspace::command::{Args, Batch, decode};
use raftkv_storage::keyspace::reshard::{self, Sent};
use raftkv_storage::reshard::{Group, Phase, Record, Step};
use raftkv_storage::types::{Entry, EntryId, Payload};
use raftkv_test_support::keyspace::Db;
use raftkv_test_support::random::Random;

use crate::check::violation;
use crate::focus::Focus;
use crate::mechanisms::Case;
use crate::plan::{MS, Plan, SECOND};
use crate::world::{Event, World};

/// Longer than a leader holds requests while its group is closed.
const LONG_PAUSE: u64 = 8 * SECOND;

pub(crate) struct Resharding {
    random: Random,
    /// The command entries that any server has written.
    entries: BTreeMap<EntryId, Bytes>,
}

impl Resharding {
    pub(crate) fn draw(plan: &Plan) -> Option<Self> {
        let random = Random::for_part(plan.seed, "resharding");
        plan.reshards().then(|| Self { random, entries: BTreeMap::new() })
    }

    pub(crate) fn note_entries(&mut self, entries: &[Entry]) {
        for entry in entries {
            if let Payload::Command(payload) = &entry.payload {
                self.entries.insert(entry.id, payload.clone());
            }
        }
    }
}

impl Plan {
    pub(crate) fn reshards(&self) -> bool {
        self.focus == Some(Focus::Resharding)
    }
}

impl World {
    /// Starts the operator. Call it before the clients start, because a target must be empty.
    pub(crate) fn start_resharding(&mut self) {
        let Some(resharding) = &mut self.resharding else { return };
        if resharding.random.coin() {
            self.must_become_target();
        }
        self.after(SECOND, Event::Reshard);
    }

    fn must_become_target(&mut self) {
        let mut is_active = false;
        while !is_active {
            assert!(self.now < 60 * SECOND, "liveness: the target stays closed");
            self.run_until(self.now + 50 * MS);
            self.ask_leader(|replica, request| {
                let batch = match attempt(replica) {
                    None => reshard::step(&begin(1, Phase::Loading)),
                    Some((_, Phase::Loading)) => last_chunk(),
                    Some((id, Phase::Loaded)) => reshard::step(&Step::Commit(id)),
                    Some(_) => return is_active = true,
                };
                replica.submit(request, batch);
            });
        }
        self.count(Case::VersionOffset);
    }

    /// Asks a leader for the step after the last one that it has applied, so steps are also
    /// repeated and outdated. Once the faults have ended, only aborts.
    pub(crate) fn continue_resharding(&mut self) {
        let (continues, random) = (self.chaos, &mut self.resharding.as_mut().unwrap().random);
        let mut delay = random.pick(&[5 * MS, 100 * MS, 600 * MS]) + random.below_u64(20 * MS);
        let pause = if random.one_in(30) { LONG_PAUSE } else { delay };
        self.ask_leader(|replica, request| {
            let step = match attempt(replica).unwrap_or((0, Phase::Aborted)) {
                (id, Phase::Copying) if continues => {
                    delay = pause;
                    Step::Pause(id)
                }
                (id, Phase::Copying | Phase::Paused) => Step::Abort(id),
                (id, _) if continues => begin(id + 1, Phase::Copying),
                _ => return,
            };
            replica.submit(request, reshard::step(&step));
        });
        self.after(delay, Event::Reshard);
    }

    /// Replays the committed steps, and checks the entries between them.
    pub(crate) fn check_pauses(&mut self) {
        let Some(Resharding { mut entries, .. }) = self.resharding.take() else { return };
        entries.retain(|id, _| self.checks.logs.is_committed(*id));
        let (mut model, mut closed_in) = (Db::upgraded().keyspace, 0);
        for (id, payload) in entries {
            let (mut commands, was_closed) =
                (decode(&payload).unwrap().1, model.cluster().is_closed());
            while let Some(spec) = commands.next(&mut Args::default()).unwrap() {
                if spec.name.starts_with("reshard.") {
                    model.apply(model.applied() + 1, &payload);
                } else if was_closed && !spec.name.starts_with("cluster.") {
                    violation!("pause", "{} is committed at {id}, in a closed group", spec.name);
                }
            }
            match (was_closed, model.cluster().is_closed()) {
                (false, true) => closed_in = id.term,
                (true, false) if id.term == closed_in => self.count(Case::Pause),
                (true, false) => self.count(Case::InheritedPause),
                _ => {}
            }
        }
    }
}

/// Returns the number and the phase of the last attempt that a replica has applied.
fn attempt(replica: &Replica) -> Option<(u64, Phase)> {
    replica.keyspace().cluster().reshard.as_ref().map(|record| (record.id, record.phase))
}

fn begin(id: u64, phase: Phase) -> Step {
    let (coordinator, pause_ms, progress) = Default::default();
    let others = vec![Group::default()];
    Step::Begin(
        Record {
            id,
            phase,
            coordinator,
            pause_ms,
            others,
            progress,
            is_inherited: false,
            ancestry: Default::default(),
        }
        .into(),
    )
}

/// Returns the only chunk of a paused source that has a long log and no keys.
fn last_chunk() -> Batch {
    let mut source = Db { index: 1 << 30, ..Db::upgraded() };
    for step in [begin(1, Phase::Copying), Step::Pause(1)] {
        source.execute(reshard::step(&step));
    }
    reshard::load(&Sent::default().round(1, &source.keyspace.view(), &mut |_| Ok(())).unwrap()[0])
}

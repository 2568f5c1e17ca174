//! Import workload: sends steps as `raftkv import --follow` does. Each must apply exactly once.
//!
//! Step `n` increments a counter, a list's length, a key and a hash field, so all its replies must
//! be `n`. The last two have deadlines that pass between steps. The importer repeats a step whose
//! outcome is unknown, sends earlier steps again, and restarts from the recorded position. After a
//! failure it begins a new *generation*, with other keys.
//!
//! In some runs each step also restores a third of a list, as the import of a backup does. A list
//! must appear whole with its last part, and not before.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::import::{self, State, Step, StepKind};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;
use raftkv_storage::keyspace::rdb_file::Part;
use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::keyspace::{Db, rdb};
use raftkv_test_support::random::Random;

use super::{Heard, Tally, read, read_batch};
use crate::applications::Encoder;
use crate::check::violation;
use crate::commands::{Commands, words};
use crate::plan::{Fault, Plan};

/// No other workload uses this database.
const SELECT: &str = "SELECT 12";
/// The elements of a restored list, and so the number of its parts.
const PARTS: i64 = 3;

/// The import's progress after a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    token: u64,
    /// The token of the generation's first step.
    generation: u64,
    count: i64,
}

#[derive(Clone, Debug)]
struct Sent {
    request: Commands,
    kind: StepKind,
    position: Position,
}

#[derive(Clone, Copy, Debug)]
enum Asked {
    State,
    Step,
    Duplicate,
}

#[derive(Debug)]
pub(crate) struct Importer {
    random: Random,
    id: u64,
    restores: bool,
    asked: Asked,
    /// The recorded position and whether the import can continue from it, if the importer knows.
    known: Option<(Position, bool)>,
    /// The step whose outcome is unknown.
    pending: Option<Sent>,
    acknowledged: Vec<Commands>,
    /// The highest count that the cluster has confirmed, by generation.
    confirmed: BTreeMap<u64, i64>,
    is_stopping: bool,
    has_stopped: bool,
    has_read_state: bool,
    pub(crate) tally: Tally,
}

impl Importer {
    pub(crate) fn new(random: Random, id: u64, plan: &Plan) -> Self {
        // A full memory or a clock that jumps may rightly refuse a part.
        let may_refuse = plan.faults.contains(&Fault::FullMemory);
        Self {
            random,
            id,
            restores: plan.seed > 100 && !may_refuse && !plan.has_wrong_clocks(),
            asked: Asked::State,
            known: None,
            pending: None,
            acknowledged: Vec::new(),
            confirmed: BTreeMap::new(),
            is_stopping: false,
            has_stopped: false,
            has_read_state: false,
            tally: Tally::default(),
        }
    }

    /// Asks the importer to pause, which lets active expiry resume.
    pub(crate) fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    pub(crate) fn next(&mut self) -> Commands {
        // Simulate a killed importer, which loses its state. Its last step may still be in flight.
        if self.has_stopped || !self.is_stopping && self.random.one_in(20) {
            (self.known, self.pending) = (None, None);
        }
        let Some((position, can_continue)) = self.known else {
            self.asked = Asked::State;
            return Commands::Import("state".to_owned(), import::state(self.id).to_wire());
        };
        if !self.acknowledged.is_empty() && self.random.one_in(10) {
            self.asked = Asked::Duplicate;
            let age = self.random.below(self.acknowledged.len().min(3));
            return self.acknowledged[self.acknowledged.len() - 1 - age].clone();
        }
        self.asked = Asked::Step;
        let sent = self.pending.take().unwrap_or_else(|| self.step_after(position, can_continue));
        self.pending.insert(sent).request.clone()
    }

    /// Returns whether a list is incomplete. Its temporary key has a TTL that outlasts the run.
    fn is_staging(&self, position: Position) -> bool {
        self.restores && position.count % PARTS != 0
    }

    fn step_after(&mut self, last: Position, can_continue: bool) -> Sent {
        let token = self.random.next() | 1;
        let is_staging = self.is_staging(last);
        let (kind, position) = if !can_continue {
            (StepKind::Begin, Position { token, generation: token, count: 0 })
        } else if self.is_stopping && !is_staging || !self.is_stopping && self.random.one_in(50) {
            (StepKind::Pause, Position { token, ..last })
        } else {
            (StepKind::Continue, Position { token, count: last.count + 1, ..last })
        };
        let (Position { generation, count, .. }, ttl_ms) = (position, self.random.pick(&[1, 500]));
        let lines = [
            SELECT.to_owned(),
            format!("INCR count{generation}"),
            format!("RPUSH list{generation} {count}"),
            format!("INCR key{generation}"),
            format!("HINCRBY hash{generation} field 1"),
            format!("PEXPIRE key{generation} {ttl_ms}"),
            format!("HPEXPIRE hash{generation} {ttl_ms} FIELDS 1 field"),
        ];
        let commands = lines.iter().filter(|_| kind == StepKind::Continue).map(|line| words(line));
        let mut batch = Commands::Pipeline(commands.collect()).batch(&mut Encoder::plain());
        if self.restores && kind == StepKind::Continue {
            let key = format!("restored{generation}-{}", (count - 1) / PARTS);
            parts_of(&key)[((count - 1) % PARTS) as usize].push_restore_to(&mut batch);
        }
        let text = format!("{generation} {count}");
        let step = Step {
            id: self.id,
            expected: last.token,
            token,
            kind,
            holds_expiry: true,
            replaces: false,
            position: text.as_bytes(),
        };
        Sent {
            request: Commands::Import(format!("{kind:?} {text}"), step.encode(&batch)),
            kind,
            position,
        }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        match (self.asked, *replies) {
            (Asked::State, [state]) => self.take_over(state),
            (Asked::Step, [Reply::Ok, replies @ ..]) => self.acknowledge(replies),
            (asked, [refusal, ..])
                if [Reply::Null, TRANSACTION_OUT_OF_MEMORY].contains(refusal) =>
            {
                if let Asked::Step = asked {
                    self.known = None;
                }
            }
            (asked, replies) => violation!("import", "{replies:?} to {asked:?}"),
        }
    }

    fn take_over(&mut self, state: &Reply) {
        let (position, can_continue) = recorded(state);
        if self.pending.take().is_some_and(|sent| sent.position == position) {
            self.tally.recovered_steps += 1;
        }
        self.confirm(position);
        (self.known, self.has_read_state) = (Some((position, can_continue)), true);
    }

    fn acknowledge(&mut self, replies: &[Reply]) {
        let Sent { request, kind, position } = self.pending.take().expect("a step was sent");
        if kind == StepKind::Continue {
            if replies.get(6..) != Some(if self.restores { &[Reply::Ok] } else { &[] })
                || replies[..4] != [position.count; 4].map(Reply::Integer)
            {
                violation!("import", "{replies:?} to step {}", position.count);
            }
            self.tally.import_steps += 1;
            self.acknowledged.push(request);
        }
        self.confirm(position);
        self.known = Some((position, true));
        // A random pause may have been sent before the request to stop.
        self.has_stopped =
            self.is_stopping && kind == StepKind::Pause && !self.is_staging(position);
    }

    fn confirm(&mut self, Position { generation, count, .. }: Position) {
        if let Some(earlier) = self.confirmed.insert(generation, count).filter(|it| *it > count) {
            violation!("import", "the position went back from step {earlier} to {count}");
        }
    }

    /// Checks that each generation has each of its steps once, in order.
    pub(super) fn check_end(&self, view: &View) {
        if !self.has_read_state {
            return;
        }
        let (last, _) = recorded(&read_batch(view, import::state(self.id))[0]);
        for (&generation, &confirmed) in &self.confirmed {
            let list = format!("LRANGE list{generation} 0 -1");
            let reads = [SELECT, &list, &format!("GET count{generation}")].map(words);
            let found = read(view, &Commands::Pipeline(reads.into()));
            let count = if generation == last.generation { last.count } else { confirmed };
            let number = |number: i64| Reply::bulk(number.to_string().as_bytes());
            let counter = if count == 0 { Reply::Null } else { number(count) };
            if found != [Reply::Array((1..=count).map(number).collect()), counter] {
                violation!("import", "{found:?} after {count} steps");
            }
            for list in (0..=count / PARTS).filter(|_| self.restores) {
                let range = format!("LRANGE restored{generation}-{list} 0 -1");
                let found = read(view, &Commands::Pipeline([SELECT, &range].map(words).into()));
                let length = if list < count / PARTS { PARTS } else { 0 };
                if found != [Reply::Array((1..=length).map(number).collect())] {
                    violation!("import", "list {list} is {found:?} after {count} steps");
                }
            }
        }
    }
}

/// Returns the parts of a list with this key, one for each element.
fn parts_of(key: &str) -> Vec<Part> {
    let mut source = Db::upgraded();
    let commands = [SELECT, &format!("RPUSH {key} 1 2 3")].map(words);
    source.execute(Commands::Pipeline(commands.into()).batch(&mut Encoder::plain()));
    let mut file = Vec::new();
    let sink = |chunk: Vec<u8>| std::io::Write::write_all(&mut file, &chunk);
    source.keyspace.view().export(Default::default(), |_| true, sink).unwrap();
    rdb::parts(&rdb::records(&file, rdb::limits(1)).unwrap()).cloned().collect()
}

/// Returns the position in a reply to `import.state`, and whether the import can continue.
fn recorded(state: &Reply) -> (Position, bool) {
    let Some(record) = State::decode(state).expect("replies: an import's state").record else {
        return (Position::default(), false);
    };
    let (generation, count) = str::from_utf8(&record.position).unwrap().split_once(' ').unwrap();
    let (generation, count) = (generation.parse().unwrap(), count.parse().unwrap());
    (Position { token: record.token, generation, count }, record.failure.is_none())
}

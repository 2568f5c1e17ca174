//! The replicated side of `raftkv import`: steps, old keys, other writers and the hold on expiry.

mod client_writes;
mod conflicts;
mod existing_keys;
mod expiry;
mod merge;
mod requests;
mod restore;
mod steps;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::import::{self, Record, State, Step, StepKind};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel};

use crate::common::{at_level, batch, shown};
use crate::keyspace_support::Db;

const REFUSED: &str = "null";
const SHARED: &str =
    "OK ERR the source flushes database 0, which others have written to during the import";

fn run(db: &mut Db, batch: Batch) -> String {
    shown(&db.execute(batch))
}

fn db_index(number: u8) -> DbIndex {
    DbIndex::new(number).unwrap()
}

/// The client of one import. Its tokens count up, and a step's position is its token.
#[derive(Clone, Copy)]
struct Importer {
    id: u64,
    token: u64,
    holds_expiry: bool,
    replaces: bool,
}

impl Importer {
    const NEW: Self = Self { id: 1, token: 0, holds_expiry: true, replaces: false };

    fn begin(mut self, db: &mut Db) -> Self {
        assert_eq!(self.send(db, StepKind::Begin, ""), "OK");
        self
    }

    fn request(&self, kind: StepKind, commands: &Batch) -> Vec<u8> {
        let Self { id, token: expected, holds_expiry, replaces } = *self;
        let token = expected + 1;
        let position = &token.to_string().into_bytes();
        Step { id, expected, token, kind, holds_expiry, replaces, position }.encode(commands)
    }

    fn next(&self, kind: StepKind, commands: &str) -> Batch {
        import::decode_request(&self.request(kind, &batch(commands))).unwrap()
    }

    fn send(&mut self, db: &mut Db, kind: StepKind, commands: &str) -> String {
        let replies = run(db, self.next(kind, commands));
        self.token += u64::from(replies.starts_with("OK"));
        replies
    }

    fn step(&mut self, db: &mut Db, commands: &str) -> String {
        self.send(db, StepKind::Continue, commands)
    }

    fn state(&self, db: &mut Db) -> State {
        State::decode(&db.execute(import::state(self.id))[0]).unwrap()
    }

    fn record(&self, db: &mut Db) -> Record {
        self.state(db).record.unwrap()
    }
}

fn started() -> (Db, Importer) {
    started_after("")
}

/// Begins an import into a keyspace that these commands have written to.
fn started_after(commands: &str) -> (Db, Importer) {
    started_at(FeatureLevel::LATEST, commands)
}

fn started_at(level: FeatureLevel, commands: &str) -> (Db, Importer) {
    let mut db = if level == FeatureLevel::LATEST { Db::upgraded() } else { at_level(level) };
    db.execute(batch(commands));
    let importer = Importer::NEW.begin(&mut db);
    (db, importer)
}

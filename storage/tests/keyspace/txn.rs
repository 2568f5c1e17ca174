//! The transactions of the HTTP API: dry runs and limits. The HTTP suite covers
//! comparisons and results.

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::txn::Action::{CompareVersion, Delete, Get, Put};
use raftkv_storage::keyspace::txn::Branch::{Failure, Success};
use raftkv_storage::keyspace::txn::{self, Action, Operator, READS_TOO_LARGE, Step, StepResult};

use crate::keyspace_support::Db;

fn step(action: Action, key: &str) -> Step {
    Step { action, key: key.into(), value: Vec::new() }
}

fn results(db: &mut Db, steps: &[Step]) -> Vec<StepResult> {
    txn::outcome(&db.execute(txn::batch(steps))[0]).unwrap().results
}

#[test]
fn a_transaction_that_changes_nothing_needs_no_log_entry() {
    let mut db = Db::upgraded();
    db.run("SET a 1");
    let read = txn::batch(&[step(Get(Success), "a")]);
    assert!(!read.has_writes());
    assert_eq!(txn::outcome(&db.execute(read)[0]).unwrap().revision, db.index);

    let swap = |version| {
        let compare = step(CompareVersion(Operator::Equal, version), "a");
        txn::batch(&[compare, step(Put(Success, None), "a"), step(Get(Failure), "a")])
    };
    let dry_run = |batch: &Batch| {
        db.keyspace.dry_run_replies(batch, EntryHeader::new(db.now, 0), 1000).map(|it| it.0)
    };
    assert_eq!(dry_run(&swap(db.index)), None);
    let failed = txn::outcome(&dry_run(&swap(1)).unwrap()[0]).unwrap();
    assert_eq!((failed.branch, failed.revision), (Failure, db.index));
}

#[test]
fn full_memory_refuses_all_of_a_transaction_with_a_put_and_none_of_one_without() {
    let mut db = Db::upgraded();
    db.run("SET a 1");
    db.execute(AdminEntry::SetMaxmemory(Some(1)).batch());
    let steps = [step(Delete(Success), "a"), step(Put(Success, None), "b")];
    assert_eq!(db.execute(txn::batch(&steps)), [OUT_OF_MEMORY]);
    assert_eq!(results(&mut db, &steps[..1]), [StepResult::Changed]);
}

#[test]
fn the_reply_limit_counts_earlier_writes_and_refuses_before_the_first_change() {
    let mut db = Db::upgraded();
    let put = Step { value: vec![b'x'; 1 << 20], ..step(Put(Success, None), "a") };
    let then_gets = |first: &Step, gets| [vec![first.clone()], vec![step(Get(Success), "a"); gets]];
    assert_eq!(db.execute(txn::batch(&then_gets(&put, 18).concat())), [READS_TOO_LARGE]);
    assert_eq!(db.run("EXISTS a"), "0");
    assert_eq!(results(&mut db, &then_gets(&put, 17).concat()).len(), 18);
    let read = then_gets(&step(Get(Success), "b"), 1000).concat();
    assert_eq!(db.execute(txn::batch(&read)), [READS_TOO_LARGE]);
    let delete = then_gets(&step(Delete(Success), "a"), 1000).concat();
    assert_eq!(results(&mut db, &delete).len(), 1001);
}

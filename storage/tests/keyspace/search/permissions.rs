//! A user needs permission for every key that an index could hold.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::script::Speculation;

use super::prepared;
use crate::common::{batch, transaction, with_user};
use crate::keyspace_support::interpreter::Steps;
use crate::keyspace_support::{Db, show};

/// Returns whether the last command is denied on a leader to which the batch was forwarded.
fn is_denied(batch: Batch, rules: &str) -> bool {
    let mut db: Db = prepared("FT.CREATE i PREFIX 2 doc:a doc:b SCHEMA t TAG\nHSET doc:a t x");
    let batch = Batch::from_wire(&with_user(batch, rules).to_wire()).unwrap();
    let replies = if batch.is_speculative() {
        let (mut speculation, header) =
            (Speculation::new(&db.keyspace), EntryHeader::new(db.now, 0));
        speculation.evaluate(&batch, db.index + 1, header, 1 << 20, &mut Steps).replies
    } else {
        db.execute(batch)
    };
    let last = replies.last().unwrap();
    let is_denied = show(last).starts_with("NOPERM");
    assert_eq!(matches!(last, Reply::Error(_)), is_denied, "{}", show(last));
    is_denied
}

#[test]
fn search_needs_all_prefixes_on_every_path() {
    for (rules, expected) in [
        ("+@all ~*", false),
        ("+@all ~doc:*", false),
        ("+@all %R~doc:a* %R~d?c:b*", false),
        ("+@all ~doc:a*", true),
        ("+@all ~doc:a ~doc:b", true),
        ("+@all ~doc:a* ~doc:b1*", true),
        ("+@all %W~doc:*", true),
        ("+@all ~x (+get ~*)", true),
    ] {
        for request in [
            batch("FT.SEARCH i * LIMIT 0 0"),
            batch("FT.INFO i"),
            batch("FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0"),
            batch("FT.TAGVALS i t"),
            batch("EVAL s 0 FT.AGGREGATE i *"),
            transaction("PUBLISH c m; FT.TAGVALS i t"),
            batch("EVAL s 0 FT.SEARCH i *"),
            transaction("PUBLISH c m; FT.SEARCH i *"),
        ] {
            assert_eq!(is_denied(request, rules), expected, "{rules}");
        }
    }
}

#[test]
fn changing_an_index_needs_its_prefixes_and_deleting_needs_write_access() {
    for (line, rules, expected) in [
        ("FT.CREATE j PREFIX 1 doc: SCHEMA t TAG", "%R~doc:*", false),
        ("FT.CREATE j SCHEMA t TAG", "~doc:*", true),
        ("FT.DROPINDEX i", "%R~doc:*", false),
        ("FT.DROPINDEX i", "~other*", true),
        ("FT.DROPINDEX i DD", "%R~doc:*", true),
        ("FT.DROPINDEX i DD", "~doc:*", false),
        ("FT.ALTER i SCHEMA ADD u TAG", "~other*", true),
        ("FT.ALIASADD a i", "~other*", true),
    ] {
        assert_eq!(is_denied(batch(line), &format!("+@all {rules}")), expected, "{line} {rules}");
    }
}

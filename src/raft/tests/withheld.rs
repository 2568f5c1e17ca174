//! Withheld commits: no message lets a follower commit more than the caller allows.

use raftkv_raft::{Message, Options};

use crate::server::{leader, voters};

/// A follower commits up to a read index. A lower index would serve a stale read, so the leader
/// refuses the request instead.
#[test]
fn read_index_above_the_limit_becomes_a_refusal() {
    let raft = leader(Options::default(), voters(3));
    for (index, expected) in [(4, 4), (5, 5), (6, 0)] {
        let mut message = Message::RequestReadIndexResponse { nonce: 7, index };
        raft.lower_commit(&mut message, |index| index.min(5));
        assert_eq!(message, Message::RequestReadIndexResponse { nonce: 7, index: expected });
    }
}

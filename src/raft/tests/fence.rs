//! The fence after a disk loss: a server acknowledges nothing until it knows the current term.

use raftkv_raft::{Envelope, Message, Options, Raft, Recovered};
use raftkv_test_raft::id;

use crate::server::{
    acknowledge, disk, heartbeat, leader, pre_vote_response, propose, receive, receive_in, run,
    sent_to, start, voters,
};

fn fenced() -> Raft {
    start(Recovered { is_recovering: true, ..disk() }).with_disk_loss_detection()
}

fn answers_heartbeat(raft: &mut Raft) -> bool {
    sent_to("n2", &receive(raft, "n2", heartbeat())).contains("HeartbeatResponse")
}

#[test]
fn fence_lifts_once_every_founder_has_shown_its_term() {
    let mut raft = fenced();
    receive_in(&mut raft, "n2", 5, pre_vote_response(false));
    // Neither an abstention nor the grant of an old pre-vote shows the sender's term.
    receive_in(&mut raft, "n3", 0, pre_vote_response(false));
    receive_in(&mut raft, "n3", 9, pre_vote_response(true));
    assert!(!answers_heartbeat(&mut raft));
    raft.set_reconfigured(true);
    receive_in(&mut raft, "n3", 7, pre_vote_response(false));
    assert_eq!(raft.term(), 7);
    assert!(!answers_heartbeat(&mut raft), "the founders may no longer be the members");
    raft.set_reconfigured(false);
    assert!(answers_heartbeat(&mut raft));
}

#[test]
fn fence_lifts_by_read_index_after_the_maximum_election_timeout() {
    let mut raft = fenced();
    let sent = receive(&mut raft, "n2", heartbeat());
    let Message::RequestRecovery { nonce, .. } = sent[0].message else { panic!("{sent:?}") };
    receive(&mut raft, "n2", Message::RequestRecoveryResponse { nonce, last: 0 });
    assert!(raft.is_recovering(), "a leader that may be deposed cannot end the recovery");
    for _ in 0..80 {
        assert!(!sent_to("n2", &run(&mut raft, 1, &[])).contains("RequestReadIndex"));
        assert!(!answers_heartbeat(&mut raft));
    }
    let sent = run(&mut raft, 1, &[]);
    let Message::RequestReadIndex { nonce } = sent[0].message else { panic!("{sent:?}") };
    for (nonce, is_lifted) in [(!nonce, false), (nonce, true)] {
        receive(&mut raft, "n2", Message::RequestReadIndexResponse { nonce, index: 9 });
        assert_eq!(answers_heartbeat(&mut raft), is_lifted);
    }
}

#[test]
fn leader_reports_a_loss_once_and_appends_one_noop_if_there_are_five_voters() {
    for (count, last) in [(3, 10), (4, 10), (5, 11)] {
        let mut raft = leader(Options::default(), voters(count));
        for lost_peer in [Some(id("n3")), None] {
            receive(&mut raft, "n3", Message::RequestRecovery { nonce: 1, last: 0 });
            assert_eq!((raft.take_lost_peer(), raft.last().index), (lost_peer, last));
        }
    }
}

#[test]
fn two_processes_with_one_id_cause_a_bounded_number_of_recoveries_per_tick() {
    let mut raft = leader(Options::default(), voters(5));
    for _ in 0..2 {
        let last = raft.last().index;
        for nonce in [1, 2].repeat(50) {
            receive(&mut raft, "n2", Message::RequestRecovery { nonce, last: 0 });
        }
        assert_eq!(raft.last().index - last, 4, "each recovery appends one no-op");
        run(&mut raft, 1, &[]);
    }
}

#[test]
fn leader_answers_a_fenced_follower_that_seems_to_receive_entries() {
    for has_lost_messages in [false, true] {
        let mut raft = leader(Options::default(), voters(3));
        propose(&mut raft);
        propose(&mut raft);
        acknowledge(&mut raft, "n2", 12);
        let sent = run(&mut raft, Options::default().heartbeat_ticks, &["n2"]);
        let Message::Heartbeat { round, .. } = sent[0].message else { panic!("{sent:?}") };
        receive(&mut raft, "n3", Message::HeartbeatResponse { round, last: 11, pledge_us: 0 });
        if has_lost_messages {
            raft.report_unreachable(id("n3"));
        }
        // From here on n3 is fenced, and answers neither heartbeats nor entries.
        let sent = receive(&mut raft, "n3", Message::RequestReadIndex { nonce: 7 });
        let Message::Heartbeat { round, .. } = sent[0].message else { panic!("{sent:?}") };
        let confirmation = Message::HeartbeatResponse { round, last: 12, pledge_us: 0 };
        let refusal = Message::RequestReadIndexResponse { nonce: 7, index: 0 };
        let refuses = |sent: Vec<Envelope>| sent.iter().any(|it| it.message == refusal);
        assert!(!refuses(receive(&mut raft, "n2", confirmation)));
        assert!(refuses(run(&mut raft, Options::default().election_ticks.start, &["n2"])));
    }
}

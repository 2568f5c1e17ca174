//! Cluster bootstrap: the conditions for founding a cluster, and crashes during its first election.

use raftkv_raft::{Founding, Raft, Recovered, Role};
use raftkv_test_raft::{Cluster, id};
use raftkv_types::Term;

use crate::server::{
    at, disk, heartbeat, pre_vote, pre_vote_response, receive, receive_in, run, start,
};

/// Plays the first election of the first `running` of `size` servers, one sync, message or tick at
/// a time, for `steps` steps from the first candidacy. `None` if all have applied entries by then.
fn first_election(size: usize, running: usize, steps: usize) -> Option<Cluster> {
    let mut cluster = Cluster::voters(size);
    (cluster.sync_at_once, cluster.traced) = (false, false);
    let ids: Vec<_> = cluster.nodes.keys().copied().collect();
    let (ids, absent) = ids.split_at(running);
    ids.iter().for_each(|id| cluster.detect_disk_loss(*id));
    absent.iter().for_each(|id| cluster.crash(*id));
    let mut taken = 0;
    while taken <= steps {
        let writing = ids.iter().find(|id| !cluster.node(**id).disk.pending.is_empty());
        match writing {
            Some(id) => cluster.sync(*id),
            None if !cluster.network.is_empty() => cluster.deliver(0),
            None => ids.iter().for_each(|id| cluster.tick(*id)),
        }
        taken += usize::from(ids.iter().any(|id| cluster.term(*id) > 0));
    }
    cluster.sync_at_once = true;
    ids.iter().any(|id| cluster.node(*id).applied == 0).then_some(cluster)
}

fn assert_forms(mut cluster: Cluster, case: &str) {
    cluster.network.clear();
    cluster.run(500);
    assert_eq!(cluster.leaders().len(), 1, "{case}");
    for raft in cluster.nodes.values().filter_map(|node| node.raft.as_ref()) {
        assert!(raft.applied() > 0 && !raft.is_recovering(), "{case}: {:?}", raft.status());
    }
}

#[test]
fn restarts_at_any_step_of_the_first_election_do_not_block_it() {
    for (size, running) in [(2, 2), (3, 2), (3, 3), (5, 3)] {
        for victims in 1..1_u32 << running {
            let cases = (0..).map_while(|steps| first_election(size, running, steps));
            for (steps, mut cluster) in cases.enumerate() {
                for at in (0..running).filter(|at| victims >> at & 1 == 1) {
                    cluster.restart(id(&format!("n{}", at + 1)));
                }
                assert_forms(cluster, &format!("{running} of {size}, {victims:b}, step {steps}"));
            }
        }
    }
}

#[test]
fn loss_of_one_founder_at_any_step_of_the_first_election_does_not_block_it() {
    for victim in ["n1", "n2", "n3"] {
        for (steps, mut cluster) in (0..).map_while(|steps| first_election(3, 3, steps)).enumerate()
        {
            cluster.crash(id(victim));
            assert_forms(cluster, &format!("{victim}, step {steps}"));
        }
    }
}

const PROBE_TERM: Term = Term::MAX;
const NEEDS_ALL: Founding = Founding { needs_all: true, is_held: false };
const HELD: Founding = Founding { needs_all: false, is_held: true };

fn blank(founding: Founding) -> Raft {
    let mut raft = start(Recovered::default()).with_disk_loss_detection();
    raft.set_founding(founding);
    raft
}

fn report_empty(raft: &mut Raft, peer: &str) {
    receive_in(raft, peer, PROBE_TERM, pre_vote_response(true));
}

fn campaigns_within(raft: &mut Raft, ticks: u32) -> bool {
    run(raft, ticks, &[]);
    raft.role() == Role::PreCandidate
}

#[test]
fn empty_majority_founds_a_cluster_after_the_grace_period() {
    let mut raft = blank(Founding::default());
    assert!(!campaigns_within(&mut raft.clone(), 500));
    report_empty(&mut raft, "n2");
    assert_eq!(raft.awaited_founders(), []);
    assert!(!campaigns_within(&mut raft, 160));
    assert!(campaigns_within(&mut raft, 80));
}

#[test]
fn founder_that_needs_all_voters_probes_the_silent_one_until_it_answers() {
    let mut raft = blank(NEEDS_ALL);
    report_empty(&mut raft, "n2");
    assert_eq!(raft.awaited_founders(), [id("n3")]);
    let probed = Vec::from_iter(run(&mut raft, 400, &[]).iter().map(|it| (it.to, it.term)));
    assert_eq!(probed, [(id("n3"), PROBE_TERM); 20], "two probes per election timeout");
    report_empty(&mut raft, "n3");
    assert!(campaigns_within(&mut raft, 80));
}

#[test]
fn held_founder_stays_silent_until_it_is_released() {
    let mut raft = blank(HELD);
    report_empty(&mut raft, "n2");
    report_empty(&mut raft, "n3");
    assert_eq!(run(&mut raft, 400, &[]), []);
    raft.set_founding(Founding::default());
    assert!(campaigns_within(&mut raft, 81));
}

#[test]
fn news_of_an_established_cluster_makes_only_a_blank_server_recover() {
    for (mut raft, is_blank) in [(blank(HELD), true), (start(disk()), false)] {
        assert_eq!(raft.is_blank(), is_blank);
        raft.note_established();
        assert_eq!((raft.is_blank(), raft.is_recovering()), (false, is_blank));
    }
}

#[test]
fn refused_probe_proves_a_cluster_unless_its_sender_was_empty() {
    let mut raft = blank(NEEDS_ALL);
    report_empty(&mut raft, "n2");
    receive_in(&mut raft, "n2", 3, pre_vote_response(false));
    // The grant of a pre-vote from before the disk loss proves nothing either way.
    receive_in(&mut raft, "n3", 3, pre_vote_response(true));
    assert!(raft.is_blank());
    assert_eq!(raft.awaited_founders(), [id("n3")]);
    receive_in(&mut raft, "n3", 3, pre_vote_response(false));
    assert_eq!((raft.term(), raft.is_recovering()), (3, true));
}

#[test]
fn founder_gives_up_its_vote_in_the_terms_that_an_empty_peer_has_reached() {
    let mut raft = blank(NEEDS_ALL);
    receive_in(&mut raft, "n2", 4, pre_vote(at(0, 0)));
    report_empty(&mut raft, "n3");
    assert_eq!((raft.term(), raft.status().vote), (3, Some(id("n1"))));
}

/// A refusal in term zero is an abstention. In any other term, it proves that a cluster exists.
#[test]
fn answer_to_an_empty_peer_shows_a_term_only_if_the_cluster_exists() {
    let with_log = start(disk()).with_disk_loss_detection();
    let with_term = start(Recovered { entries: Vec::new(), ..disk() }).with_disk_loss_detection();
    let mut with_leader = with_term.clone();
    receive(&mut with_leader, "n3", heartbeat());
    for (mut raft, term, answer_term, granted) in [
        (blank(NEEDS_ALL), PROBE_TERM, PROBE_TERM, true),
        (blank(NEEDS_ALL), 1, 0, false),
        (blank(HELD), PROBE_TERM, 0, false),
        (with_term.clone(), PROBE_TERM, 0, false),
        (with_term, 1, 0, false),
        (with_leader, PROBE_TERM, 5, false),
        (with_log, PROBE_TERM, 5, false),
    ] {
        let answer = receive_in(&mut raft, "n2", term, pre_vote(at(0, 0))).remove(0);
        assert_eq!((answer.term, answer.message), (answer_term, pre_vote_response(granted)));
    }
}

//! The verdict of the console and of `cluster status`, in partitions and outages.

use std::net::SocketAddr;

use raftkv_frontends::ClusterStatus;
use raftkv_frontends::verdict::{Cause, Verdict};
use raftkv_storage::health::Problem;
use raftkv_storage::members::Seconds;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, End, Node, Port, assert_says, wait_for,
};
use serde_json::json;

/// Returns a view of A, B and C. Each is `ok`, `down`, or has this reason against readiness.
fn view(node: &str, leader: Option<&str>, states: [&str; 3]) -> ClusterStatus {
    let members = ["A", "B", "C"].iter().zip(states).map(|(id, state)| {
        let reason = json!({"code": state, "message": "no quorum"});
        json!({
            "id": id, "role": "follower", "voter": true, "awaits_promotion": false, "lag": 9,
            "health": if state == "down" { "unreachable" } else { "healthy" },
            "not_ready": (!["ok", "down"].contains(&state)).then_some(reason),
            "grpc": "", "http": "", "resp": "",
        })
    });
    let view = json!({
        "cluster": "1", "reported_by": node, "leader": leader, "commit_index": 9,
        "term": if leader.is_some() { 1 } else { 2 }, "feature_level": 7,
        "change_in_progress": false, "quorum": leader.is_some(), "failures_tolerated": 0,
        "members": members.collect::<Vec<_>>(),
    });
    serde_json::from_value(view).unwrap()
}

#[test]
fn only_a_proven_loss_of_data_leads_to_recover() {
    let leader = view("A", Some("A"), ["ok", "ok", "down"]);
    let cut_off = view("C", None, ["down", "down", "no_leader"]);
    let of_a = |states| view("A", None, states);
    let mut foreign = leader.clone();
    foreign.cluster = Some("2".to_owned());
    for (views, title, advice) in [
        (vec![cut_off.clone(), leader.clone()], "Serving.", "Node C is not ready: it is cut off"),
        (vec![leader, cut_off.clone()], "Serving.", "Node C is not ready: it is cut off"),
        (vec![cut_off.clone()], "Not serving on node C.", "may still be serving"),
        (vec![cut_off.clone(), foreign], "Not serving on node C.", "may still be serving"),
        (vec![cut_off, of_a(["no_leader", "down", "down"])], "Not serving.", "A majority runs"),
        (vec![of_a(["no_leader", "recovering", "down"])], "Not serving.", "Node B"),
        (vec![of_a(["no_leader", "recovering", "recovering"])], "Not serving.", "raftkv recover"),
        (
            vec![of_a(["superseded", "recovering", "recovering"])],
            "Superseded.",
            "stop the replaced nodes",
        ),
        (vec![of_a(["superseded", "down", "down"])], "Superseded.", "stop the replaced nodes"),
    ] {
        let verdict = Verdict::of(views).unwrap();
        let all = json!(verdict).to_string();
        assert_eq!(verdict.title, title);
        assert_says(&verdict.advice, advice);
        assert_eq!(all.contains("raftkv recover"), advice == "raftkv recover", "{all}");
        assert!(!all.contains("start it"), "{all}");
        assert_eq!(verdict.cluster.members[2].lag, None);
        assert!(!title.contains("on node") || verdict.cluster.failures_tolerated.is_none());
    }
}

#[test]
fn detail_decides_and_the_message_does_not() {
    let problem = |code: &str, detail: Option<&str>, message: &str| -> Problem {
        serde_json::from_value(json!({"code": code, "detail": detail, "message": message})).unwrap()
    };
    let cases =
        |detail, text| [(Some(detail), "", true), (Some(""), text, false), (None, text, false)];
    for (detail, text, serves) in cases(Problem::OWNER_UNKNOWN, "this node knows no owner of") {
        let mut view = view("A", Some("A"), ["ok"; 3]);
        view.members[0].not_ready = Some(problem("awaiting_shards", detail, text));
        assert_eq!(Verdict::of(vec![view]).unwrap().is_outage(), !serves, "{detail:?}");
    }
    for (detail, text, is_leftover) in cases(Problem::OTHER_SERVES, "this cluster has no quorum") {
        let mut view = view("A", None, ["no_leader", "down", "down"]);
        view.members[0].alarms.push(problem("split_cluster", detail, text));
        let advice = Verdict::of(vec![view]).unwrap().advice;
        assert_eq!(advice.contains("there is a second cluster"), is_leftover, "{detail:?}");
    }
}

#[test]
fn advice_names_the_lag_of_a_standby_site_or_its_promotion() {
    let advice = |node, leader, states| {
        let mut view = view(node, leader, states);
        let standby = &mut view.members[2];
        (standby.voter, standby.standby, standby.site) = (false, true, Some("west".into()));
        standby.lag_seconds = Some(Seconds { ms: 40 });
        Verdict::of(vec![view]).unwrap().advice
    };
    assert_says(&advice("A", Some("A"), ["ok"; 3]), "west lags by less than 1 s.");
    assert_says(&advice("C", None, ["down", "down", "no_leader"]), "promote-site");
}

#[test]
fn each_cause_is_listed_once_and_the_worst_first() {
    let headings = |states, alarms: &[(usize, &str, Option<&str>, &str)]| {
        let mut view = view("A", Some("A"), states);
        for (at, code, peer, message) in alarms {
            let alarm = json!({"code": code, "peer": peer, "message": message});
            view.members[*at].alarms.push(serde_json::from_value(alarm).unwrap());
        }
        let verdict = Verdict::of(vec![view]).unwrap();
        let conclusion = verdict.conclusion();
        assert!(!conclusion.contains(&verdict.causes[0].problem.message), "{conclusion}");
        Vec::from_iter(verdict.causes.iter().map(Cause::heading))
    };
    let alarms = [
        (0, "clock_skew", Some("C"), "C is 5002 ms ahead"),
        (0, "backup_failed", None, "failed 9 times"),
        (1, "backup_failed", None, "failed 10 times"),
        (1, "clock_skew", Some("C"), "C is 5003 ms ahead"),
        (2, "clock_skew", Some("A"), "A is 5004 ms behind"),
        (2, "clock_skew", Some("B"), "B is 5005 ms behind"),
        (2, "disk_full", None, "the disk is full"),
    ];
    let expected = [
        "node C is not ready (disk_full)",
        "nodes A and B have an alarm (backup_failed)",
        "nodes A and B have an alarm (clock_skew)",
    ];
    assert_eq!(headings(["ok", "ok", "disk_full"], &alarms), expected);
    let states = ["commit_stalled", "leader_not_ready", "leader_not_ready"];
    assert_eq!(headings(states, &[]), ["node A is not ready (commit_stalled)"]);
    // The advice for a silent node, to start it, would be wrong for a node of another cluster.
    let split = [(0, "split_cluster", Some("C"), "C waits")];
    assert_eq!(headings(["ok", "ok", "down"], &split), ["node A has an alarm (split_cluster)"]);
}

#[test]
fn peer_of_too_old_a_release_is_not_reported_as_down() {
    for (leader, states) in
        [(Some("A"), ["ok", "ok", "down"]), (None, ["no_leader", "down", "down"])]
    {
        let mut view = view("A", leader, states);
        let alarm = json!({"code": "version_too_old", "peer": "C", "message": "C runs 0.1.3"});
        view.members[0].alarms.push(serde_json::from_value(alarm).unwrap());
        let verdict = Verdict::of(vec![view]).unwrap();
        assert_eq!(verdict.causes[0].heading(), "node A has an alarm (version_too_old)");
        assert!(verdict.causes.iter().all(|it| it.problem.code != "unreachable"));
        assert_says(&verdict.advice, "C runs 0.1.3");
    }
}

#[test]
fn next_step_follows_the_detail_and_the_answers_of_other_clusters() {
    let mut leader = view("A", Some("A"), ["ok", "ok", "down"]);
    let alarm = json!({"code": "slow_network", "detail": Problem::DISTANT, "message": "far"});
    leader.members[1].alarms.push(serde_json::from_value(alarm).unwrap());
    let mut foreign = view("C", Some("C"), ["ok"; 3]);
    foreign.cluster = Some("2".to_owned());
    let causes = Verdict::of(vec![leader, foreign]).unwrap().causes;
    assert_says(&causes[0].problem.message, "the data of another cluster");
    assert_says(&causes[1].next_command(), "lower its --priority");
}

#[needs("slow-tests")]
#[test]
fn status_through_a_node_that_is_cut_off_blames_that_node() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    cluster.settle();
    cluster.kill_all();
    let addresses: Vec<_> = cluster.nodes.iter().map(Node::addresses).collect();
    cluster.connect(&[], |from, to, port| match (from, to, port, addresses[to][port as usize]) {
        (End::Node(2), 0 | 1, Port::Grpc, at) | (End::Node(0 | 1), 2, Port::Grpc, at) => {
            SocketAddr::from(([127, 0, 0, 2], at.port()))
        }
        (.., address) => address,
    });
    cluster.start_all();
    for node in &cluster.nodes {
        let text = wait_for("the verdict", || {
            let text = node.cli(&["cluster", "status"]).ok()?;
            let is_blamed = text.contains("Serving. Node C is not ready: see above");
            (is_blamed && text.matches("it is cut off").count() == 1).then_some(text)
        });
        assert!(!text.contains("recover") && !text.contains("repair"), "{text}");
    }
}

#[test]
fn empty_learner_reports_that_it_awaits_a_join() {
    let mut cluster = Cluster::stopped(2, &[]);
    let [node, seed] = &mut cluster.nodes[..] else { unreachable!() };
    node.set_flags(&["--learner", "--join", &seed.endpoint()]);
    node.start();
    wait_for("the field", || {
        let body = http_get(node.http, "/livez").ok()?.1;
        String::from_utf8_lossy(&body).contains(r#""awaits_join":true"#).then_some(())
    });
}

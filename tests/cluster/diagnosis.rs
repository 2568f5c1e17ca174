//! In forward mode and through the proxy, SLOWLOG, CLIENT LIST and MONITOR cover every node.

use std::collections::BTreeSet;
use std::fs;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp, Value};
use raftkv_test_support::process::{
    Cluster, FORWARD, Node, Port, TIMEOUT, assert_says, wait_for, wait_until,
};

/// Returns the IDs and the words of the ECHO commands in the slow log, newest first.
fn echoes(client: &mut Resp) -> Vec<(i64, String)> {
    let Value::Array(entries) = client.run("SLOWLOG GET -1") else { panic!("no slow log") };
    let echo = |entry: &Value| {
        let Value::Array(fields) = entry else { panic!("{entry:?}") };
        let [Value::Integer(id), _, _, Value::Array(words), _, _] = &fields[..] else {
            panic!("{entry:?}")
        };
        (words[0].text() == Some("ECHO")).then(|| (*id, words[1].to_string()))
    };
    entries.iter().filter_map(echo).collect()
}

fn words(echoes: &[(i64, String)]) -> String {
    Vec::from_iter(echoes.iter().map(|(_, word)| word.as_str())).join(" ")
}

/// Sets a parameter, and waits until every node has it.
fn configure(cluster: &Cluster, name: &str, value: &str) {
    assert_eq!(cluster.nodes[0].say(&format!("CONFIG SET {name} {value}")), "OK");
    let expected = format!("[{name} {value}]");
    for node in &cluster.nodes {
        wait_until("the setting", || node.say(&format!("CONFIG GET {name}")) == expected);
    }
}

fn named_client(node: &Node) -> Resp {
    let mut client = node.resp();
    assert_eq!(client.say(&format!("CLIENT SETNAME on-{}", node.id)), "OK");
    client
}

/// Returns the lines up to the first that contains `text`, which is the last.
fn read_until(monitor: &mut Resp, text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    while !lines.last().is_some_and(|line| line.contains(text)) {
        lines.push(monitor.receive().unwrap().to_string());
    }
    lines
}

fn change_leader(cluster: &Cluster) {
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    leader.admin("transfer-leader", &follower.id);
}

#[needs("slow-tests")]
#[test]
fn slow_log_is_merged_by_time_with_the_same_ids_on_every_node() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    configure(&cluster, "slowlog-max-len", "10000");
    configure(&cluster, "slowlog-log-slower-than", "0");
    for (word, node) in (0..5).zip(cluster.nodes.iter().cycle()) {
        node.run(&format!("ECHO {word}"));
    }
    cluster.nodes[1].run("AUTH nobody s3cret");
    let mut admin = cluster.nodes[0].resp();
    let log = echoes(&mut admin);
    assert_eq!(words(&log), "4 3 2 1 0");
    assert!(log.is_sorted_by(|newer, older| newer.0 > older.0), "{log:?}");
    change_leader(&cluster);
    cluster.nodes.iter().for_each(|node| assert_eq!(echoes(&mut node.resp()), log));
    let text = admin.say("SLOWLOG GET -1");
    assert!(text.contains("AUTH (redacted) (redacted)") && !text.contains("s3cret"), "{text}");

    configure(&cluster, "slowlog-log-slower-than", "-1");
    configure(&cluster, "slowlog-max-len", "2");
    assert_eq!(admin.say("SLOWLOG LEN"), "2");
    assert!(matches!(admin.run("SLOWLOG GET -1"), Value::Array(entries) if entries.len() == 2));
    assert_eq!(admin.say("SLOWLOG RESET"), "OK");
    cluster.nodes.iter().for_each(|node| assert_eq!(node.say("SLOWLOG LEN"), "0"));
}

#[needs("slow-tests")]
#[test]
fn slow_log_ids_rise_although_one_clock_is_behind() {
    let mut cluster = Cluster::stopped(3, &[FORWARD]);
    let shim = cluster.add_shim();
    cluster.start_all();
    let behind = cluster.follower();
    configure(&cluster, "slowlog-max-len", "10000");
    configure(&cluster, "slowlog-log-slower-than", "0");
    shim.set_clock(behind, -3_600_000);
    // The agent reads from another node each time, and keeps only the entries with new IDs.
    let mut last_id = 0;
    for round in 0..9 {
        cluster.nodes[round % 3].run(&format!("ECHO {round}"));
        let mut log = echoes(&mut cluster.nodes[round / 3].resp());
        log.retain(|(id, _)| *id > last_id);
        assert_eq!(words(&log), round.to_string());
        last_id = log[0].0;
    }
}

#[test]
fn client_list_filters_the_clients_of_every_node() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(named_client));
    let ids = Vec::from_iter(clients.iter_mut().map(|client| client.say("CLIENT ID")));
    clients[2].run("SUBSCRIBE news");
    let mut listed = |filters: &str| {
        let list = clients[0].say(&format!("CLIENT LIST{filters}"));
        let is_listed = |at: &usize| {
            let id = &cluster.nodes[*at].id;
            let (name, end) = (format!(" name=on-{id} "), format!(" node={id}"));
            list.lines().any(|line| line.contains(&name) && line.ends_with(&end))
        };
        Vec::from_iter((0..3).filter(is_listed))
    };
    assert_eq!(listed(""), [0, 1, 2]);
    assert_eq!(listed(" TYPE pubsub"), [2]);
    assert_eq!(listed(" SKIPME yes USER default"), [1, 2]);
    assert_eq!(listed(&format!(" ID {} {}", ids[0], ids[1])), [0, 1]);
    assert_says(&clients[0].say("CLIENT LIST TYPE other"), "Unknown client type");

    // The node token vouches for its own node only.
    let node = &cluster.nodes[0];
    let token = fs::read_to_string(node.data_dir.join("TOKEN")).unwrap();
    let header = format!("Raftkv-Node-Token: {}", token.trim());
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
    let (_, list) = http.call("POST", "/command", &[&header], br#"["CLIENT","LIST"]"#).unwrap();
    assert_eq!(String::from_utf8(list).unwrap().matches("name=on-").count(), 1);
}

#[needs("slow-tests")]
#[test]
fn redirect_mode_covers_one_node_except_through_the_proxy() {
    let cluster = Cluster::ready(3, &[]);
    let proxy = cluster.proxy(&[]);
    configure(&cluster, "slowlog-max-len", "10000");
    configure(&cluster, "slowlog-log-slower-than", "0");
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(named_client));
    let (mut whole, mut single, mut admin) = (proxy.resp(), cluster.nodes[0].resp(), proxy.resp());
    assert_eq!([whole.say("MONITOR"), single.say("MONITOR")], ["OK", "OK"]);
    for at in [2, 1] {
        clients[at].run(&format!("ECHO first-{at}"));
        read_until(&mut whole, &format!("first-{at}"));
    }
    clients[0].run("ECHO own");
    assert!(!read_until(&mut single, "own").concat().contains("first"));
    assert_eq!(words(&echoes(&mut clients[0])), "own");
    assert_eq!(clients[0].say("CLIENT LIST").matches("name=on-").count(), 1);

    change_leader(&cluster);
    assert_eq!(words(&echoes(&mut admin)), "own first-1 first-2");
    assert_eq!(admin.say("CLIENT LIST").matches("name=on-").count(), 3);
    assert_eq!(admin.say("SET after 1"), "OK");
    read_until(&mut whole, "after");
}

#[needs("slow-tests")]
#[test]
fn monitors_show_each_command_once_across_a_change_of_leader() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let mut monitors = Vec::from_iter(cluster.nodes.iter().map(Node::resp));
    monitors.iter_mut().for_each(|monitor| assert_eq!(monitor.say("MONITOR"), "OK"));
    let mut expected = BTreeSet::new();
    for round in 0..3 {
        for node in &cluster.nodes {
            let key = format!("key-{round}-{}", node.id);
            assert_eq!(node.say(&format!("SET {key} 1")), "OK");
            expected.insert(format!(r#""SET" "{key}" "1""#));
        }
        if round == 0 {
            change_leader(&cluster);
        }
    }
    cluster.nodes[cluster.follower()].run("EVAL redis.call('GET','inner') 0");
    expected.insert(r#""EVAL" "redis.call('GET','inner')" "0""#.to_owned());
    expected.insert(r#""GET" "inner""#.to_owned());
    for monitor in &mut monitors {
        let mut missing = expected.clone();
        while !missing.is_empty() {
            let line = monitor.receive().unwrap().to_string();
            let is_probe = line.contains("leader?");
            assert!(is_probe || missing.remove(line.split_once("] ").unwrap().1), "{line}");
        }
    }
}

#[needs("slow-tests")]
#[test]
fn member_that_hangs_is_omitted_and_named_until_it_is_back() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let clients = Vec::from_iter(cluster.nodes.iter().map(named_client));
    let [mut admin, mut monitor] = [(); 2].map(|()| cluster.nodes[leader].resp());
    let id = cluster.nodes[follower].id.clone();
    configure(&cluster, "slowlog-log-slower-than", "1900000");
    cluster.nodes[follower].pause();
    assert_eq!(admin.say("SLOWLOG RESET"), "OK");
    assert_eq!(admin.say("SLOWLOG LEN"), "0", "the wait for a member is no slow command");
    assert_eq!(admin.say("CLIENT LIST").matches("name=on-").count(), clients.len() - 1);
    assert_says(&admin.say("INFO raftkv"), &format!("unanswered_members:{id}\r\n"));
    cluster.nodes[leader].wait_for_log("omit members that do not answer");
    // The reply may wait for the member, and commands in that time are shown after it.
    monitor.send_line("MONITOR");
    wait_until("the monitor", || admin.say("CLIENT LIST").contains("flags=O"));
    admin.run("ECHO early");
    assert_eq!(monitor.receive().unwrap().to_string(), "OK");
    let mut lines = read_until(&mut monitor, "early").concat();
    while !lines.contains(&format!("node {id} does not answer")) {
        lines = monitor.receive().unwrap().to_string();
    }

    cluster.nodes[follower].restart();
    read_until(&mut monitor, &format!("node {id} answers"));
    wait_for("the restarted node", || cluster.nodes[follower].try_resp()).run("ECHO back");
    read_until(&mut monitor, "back");
    admin.run("CLIENT LIST");
    assert!(!admin.say("INFO raftkv").contains("unanswered_members"));
}

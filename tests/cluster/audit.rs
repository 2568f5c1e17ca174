//! The log lines of destructive and administrative commands.

use std::net::TcpStream;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, http};
use raftkv_test_support::process::{
    Cluster, FORWARD, Node, ONE_LEADER, Port, assert_says, wait_for,
};

const MESSAGE: &str = "administrative command applied ";

/// Returns the fields of this run's audit lines.
fn lines(node: &Node) -> Vec<String> {
    let log = node.log_of_this_run();
    log.lines().filter_map(|line| Some(line.split_once(MESSAGE)?.1.to_owned())).collect()
}

/// Waits for the line of a command, and returns all lines.
fn lines_up_to(node: &Node, command: &str) -> Vec<String> {
    wait_for(command, || Some(lines(node)).filter(|all| all.iter().any(|it| it.contains(command))))
}

fn number(line: &str, field: &str) -> Option<u64> {
    line.split(' ').find_map(|word| word.strip_prefix(field)?.parse().ok())
}

/// Sends commands that are separated by semicolons. Returns the last reply.
fn run(client: &mut Resp, commands: &str) -> Value {
    let call = |line: &str| client.call(&line.split_whitespace().collect::<Vec<_>>()).unwrap();
    commands.split(';').map(call).collect::<Vec<_>>().pop().unwrap()
}

#[needs("slow-tests")]
#[test]
fn destructive_commands_are_logged_with_user_and_index_however_they_arrive() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let mut client = follower.resp();
    run(&mut client, "ACL SETUSER alice on >secret ~* +@all; AUTH alice secret");
    run(&mut client, "FLUSHALL; SELECT 3; MULTI; SET k v; FLUSHDB; EXEC");
    run(&mut client, "EVAL return(redis.call('swapdb',1,2)) 0; FUNCTION FLUSH");
    // Neither a refused command nor an aborted transaction is logged.
    assert!(matches!(run(&mut client, "SWAPDB 0 99"), Value::Error(_)));
    assert_eq!(run(&mut client, "WATCH k; SET k w; MULTI; FLUSHALL; EXEC"), Value::Null);
    run(&mut client, "CONFIG SET maxmemory 1gb");
    let body = br#"["SCRIPT", "FLUSH"]"#;
    assert_eq!(http(follower.address(Port::Http), "POST", "/command", body).unwrap().0, 200);

    let logged = lines_up_to(leader, "SCRIPT FLUSH");
    let fields: Vec<_> = logged.iter().map(|line| line.split_once(" index=").unwrap().0).collect();
    let expected = [
        r#"command="FLUSHALL" user=alice"#,
        r#"command="FLUSHDB" db=3 user=alice"#,
        r#"command="SWAPDB" arguments="1 2" user=alice"#,
        r#"command="FUNCTION FLUSH" user=alice"#,
        r#"command="CONFIG SET" arguments="maxmemory 1073741824" user=alice"#,
        r#"command="SCRIPT FLUSH" user=default"#,
    ];
    assert_eq!(fields, expected);
    let indexes = |lines: &[String]| -> Vec<_> {
        lines.iter().map(|line| number(line, "index=").unwrap()).collect()
    };
    assert!(indexes(&logged).is_sorted_by(|a, b| a < b));
    assert_eq!(indexes(&lines_up_to(follower, "SCRIPT FLUSH")), indexes(&logged));
}

#[test]
fn flush_is_logged_with_the_clients_address_behind_a_follower_and_a_proxy() {
    let cluster = Cluster::ready(3, &[FORWARD, ONE_LEADER]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let (proxy, mut expected) = (cluster.proxy(&[]), Vec::new());
    for address in [leader.address(Port::Resp), follower.address(Port::Resp), proxy.address] {
        let stream = TcpStream::connect(address).unwrap();
        let (own, mut client) = (stream.local_addr().unwrap(), Resp::over(stream));
        for requests in [
            "FLUSHDB",
            "GET k\r\nSET k v\r\nFLUSHDB\r\nGET k",
            "MULTI\r\nSET k v\r\nFLUSHDB\r\nEXEC",
            "SET k v\r\nMULTI\r\nSET k w\r\nEXEC\r\nFLUSHDB",
            "EVAL return(redis.call([[flushdb]])) 0",
        ] {
            client.send_raw(format!("{requests}\r\n").as_bytes()).unwrap();
            requests.lines().for_each(|_| assert!(!client.receive().unwrap().is_error()));
            expected.push(Some(own.to_string()));
        }
    }
    let body = br#"["FLUSHALL"]"#;
    assert_eq!(http(follower.address(Port::Http), "POST", "/command", body).unwrap().0, 200);
    let client = |line: &String| Some(line.split_once(" client=")?.1.to_owned());
    let mut clients = Vec::from_iter(lines_up_to(leader, "FLUSHALL").iter().map(client));
    assert_says(&clients.pop().flatten().unwrap(), "127.0.0.1:");
    assert_eq!(clients, expected);
}

#[needs("slow-tests")]
#[test]
fn flushes_in_a_loop_are_merged_and_a_replay_is_silent() {
    const FLUSHES: u64 = 300;
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut client = cluster.nodes[leader].resp();
    let swap = |number: u64| format!("SWAPDB {} {}\r\n", number % 16, number / 16 % 16);
    let pipeline: String = (0..FLUSHES).map(|number| swap(number) + "FLUSHALL\r\n").collect();
    client.send_raw((pipeline + "FUNCTION FLUSH\r\n").as_bytes()).unwrap();
    (0..=2 * FLUSHES).for_each(|_| assert_eq!(client.receive().unwrap().text(), Some("OK")));
    let logged = wait_for("every flush to be counted", || {
        let logged = lines(&cluster.nodes[leader]);
        let calls: u64 = logged.iter().map(|line| number(line, "calls=").unwrap_or(1)).sum();
        (calls == 2 * FLUSHES + 1).then_some(logged)
    });
    assert!((logged.len() as u64) < FLUSHES, "{} lines", logged.len());

    for restart in [Node::restart, Node::wipe] {
        cluster.assert_converged();
        restart(&mut cluster.nodes[follower]);
        cluster.start_all();
        cluster.nodes[follower].wait_until_joined();
        cluster.assert_converged();
        run(&mut client, "FLUSHDB");
        assert_eq!(lines_up_to(&cluster.nodes[follower], "FLUSHDB").len(), 1);
    }
}

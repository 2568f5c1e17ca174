//! Each way into the store: HTTP, scripts, transactions, and connections without a login.

use std::time::{Duration, Instant};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, encode};
use raftkv_test_support::process::{Cluster, FORWARD, Port, TIMEOUT, wait_for};

use super::{PASSWORD, REQUIREPASS, basic, converse, leader, log_in, request};

#[test]
fn key_patterns_hold_on_every_path_through_a_follower() {
    let cluster = Cluster::start(2, &[REQUIREPASS, FORWARD]);
    let node = &cluster.nodes[1 - leader(&cluster, PASSWORD)];
    let mut admin = log_in(node, PASSWORD);
    converse(
        &mut admin,
        "ACL SETUSER app on >pass:word ~app:* %R~shared:* %W~drop:* &news +@all -@admin => OK
         MSET app:1 1 app:2 2 drop:1 3 secret 4 shared:1 5 => OK
         RPUSH app:list secret => 1",
    );
    converse(
        &mut log_in(node, "app pass:word"),
        "ACL WHOAMI => app
         SET drop:1 x => OK
         SET drop:1 x GET => NOPERM
         COPY shared:1 app:3 => 1
         COPY app:3 shared:2 => NOPERM
         BLPOP app:none secret 1 => NOPERM
         WATCH secret => NOPERM
         SORT app:list BY nosort GET * => ERR GET option of SORT denied
         EVAL return(redis.call('get','shared:1')) 0 => 5
         EVAL return(redis.call('get','secret')) 0 => ERR ACL failure in script: No permissions
         EVAL return(redis.call('sort','app:list','by','*')) 0 => ERR BY option of SORT denied
         EVAL return(redis.call('publish','other','x')) 0 => ERR ACL failure in script
         EVAL return({redis.acl_check_cmd('get','app:1')}) 0 => [1]
         EVAL return({redis.acl_check_cmd('del','x')}) 0 => [nil]
         MULTI => OK
         DEL app:3 => QUEUED
         DEL secret => NOPERM
         EXEC => EXECABORT
         DEL app:3 app:list => 2
         PSUBSCRIBE new* => NOPERM
         RESET => RESET
         GET app:1 => NOAUTH",
    );

    for authorization in [&basic("app:pass:word"), "Bearer pass:word", "bearer app:pass:word"] {
        let status = |line| request(node, authorization, line).0;
        assert_eq!(
            ["GET /kv/shared:1", "GET /kv/drop:1", "DELETE /kv/shared:1"].map(status),
            [200, 403, 403]
        );
    }
    let (_, page) = request(node, &basic("app:pass:word"), "GET /kv?limit=2");
    assert!(page.contains("app:2") && page.contains("after=app%3A2"), "{page}");
    let (_, page) = request(node, &basic("app:pass:word"), "GET /kv?after=app:2&limit=1");
    assert!(page.contains("shared:1") && !page.contains("after="), "{page}");
    assert_eq!(request(node, &format!("Bearer {PASSWORD}"), "GET /kv/secret").0, 200);
    for authorization in [&basic("app:wrong"), &basic("app"), "Bearer wrong", "Basic !", "Digest x"]
    {
        assert_eq!(request(node, authorization, "GET /kv/app:1").0, 401, "{authorization}");
    }
    converse(&mut admin, "ACL SETUSER app -select +select|2 => OK");
    for (db, expected) in [(0, 200), (1, 403), (2, 200)] {
        for line in [format!("GET /kv?db={db}"), format!("DELETE /kv/app:none?db={db}")] {
            assert_eq!(request(node, &basic("app:pass:word"), &line).0, expected, "{line}");
        }
    }
    assert!(admin.say("ACL LOG 100").contains("object shared:1 username app"));

    let transfer = request(node, &basic(&format!(":{PASSWORD}")), "POST /cluster/transfer-leader");
    assert_eq!(transfer.0, 200, "{transfer:?}");
    let is_audit = |line: &str| line.contains("user=default") && line.contains("transfer-leader");
    wait_for("the audit line", || node.log().lines().find(|line| is_audit(line)).map(drop));
}

#[test]
fn wrong_token_is_refused_although_default_needs_no_password() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    converse(
        &mut node.resp(),
        "ACL SETUSER root on >r00t ~* +@all => OK
         SET k v => OK
         ACL SETUSER default -@all +get => OK",
    );
    let status = |authorization| request(node, authorization, "GET /kv/k").0;
    assert_eq!(["", "Bearer r00t"].map(status), [200, 200]);
    assert_eq!(["Bearer wrong", "Bearer x:wrong", "Bearer root:wrong"].map(status), [401; 3]);
}

#[needs("slow-tests")]
#[test]
fn clients_without_a_login_are_limited_in_size_time_and_attempts() {
    let mut cluster = Cluster::stopped(1, &[REQUIREPASS]);
    let sentinel = cluster.nodes[0].add_sentinel();
    cluster.start_all();
    let node = &cluster.nodes[leader(&cluster, PASSWORD)];
    let mut patient = log_in(node, PASSWORD);
    let ports = [node.address(Port::Resp).port(), sentinel, node.address(Port::Http).port()];
    let idle = ports.map(|port| Resp::connect_within(port, TIMEOUT).unwrap());

    for (request, error) in [("*11\r\n", "multibulk length"), ("*1\r\n$16385\r\n", "bulk length")] {
        let mut resp = node.resp();
        resp.send_raw(request.as_bytes()).unwrap();
        assert_eq!(
            resp.receive().unwrap().to_string(),
            format!("ERR Protocol error: unauthenticated {error}")
        );
    }
    let (mut resp, mut pipeline) = (node.resp(), Vec::new());
    encode(&["AUTH", PASSWORD], &mut pipeline);
    encode(&["SET", "k", &"v".repeat(100_000)], &mut pipeline);
    resp.send_raw(&pipeline).unwrap();
    assert_eq!([(); 2].map(|()| resp.receive().unwrap().to_string()), ["OK", "OK"]);
    for mut resp in [node.resp(), Resp::connect(sentinel).unwrap()] {
        let refused = (0..1_000).take_while(|_| resp.say("PING").starts_with("NOAUTH"));
        assert_eq!(refused.count(), 256);
    }

    let started = Instant::now();
    for guess in 0..10 {
        converse(&mut node.resp(), &format!("AUTH guess{guess} => WRONGPASS"));
        assert_eq!(request(node, &basic(&format!("default:other{guess}")), "GET /status").0, 401);
    }
    assert!(
        started.elapsed() >= Duration::from_secs(1),
        "ten attempts are free, then ten a second"
    );
    // Clients that repeat an outdated password do not lock the others out.
    let attempts = [("outdated", 60), (PASSWORD, 60)].map(|(password, clients)| {
        let connect = |_| {
            let mut resp = node.resp();
            resp.send(&["AUTH", password]).unwrap();
            resp
        };
        (0..clients).map(connect).collect::<Vec<_>>()
    });
    let accepted = |mut resp: Resp| resp.receive().unwrap().to_string() == "OK";
    assert_eq!(attempts.map(|all| all.into_iter().map(accepted).filter(|it| *it).count()), [0, 60]);
    converse(
        &mut patient,
        "ACL SETUSER x >open sesame => ERR Error in ACL SETUSER modifier '...'
         HELLO 2 AUTH x open sesame => ERR Syntax error in HELLO option '...'",
    );

    for mut connection in idle {
        let end = std::iter::repeat_with(|| connection.receive()).find_map(Result::err).unwrap();
        assert_ne!(end.kind(), std::io::ErrorKind::WouldBlock, "the server closes them");
    }
    converse(&mut patient, "PING => PONG");
}

//! The state of connections through the failure of their node, and through a restore.

use std::time::{Duration, Instant};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, ONE_LEADER, assert_says, wait_for, wait_until,
};
use rustix::process::Signal;

use super::{check, receive};

const LOGIN: &str = "AUTH app secret -> OK";

fn log_in(proxy: &Proxy) -> Resp {
    let mut client = proxy.resp();
    check(&mut client, LOGIN);
    client
}

/// The nodes are in redirect mode, and the proxy is given only one of them.
#[test]
fn sessions_continue_after_their_node_is_killed_and_after_the_next_hangs() {
    let mut cluster = Cluster::ready(3, &[]);
    cluster.run("ACL SETUSER app on >secret ~* &* +@all");
    let proxy = cluster.proxy(&[]);
    for (round, hangs) in [(1, false), (2, true)] {
        let leader = cluster.settle();
        let [mut kept, mut changed, mut worker, mut reader, mut cache, mut subscriber, mut other] =
            [(); 7].map(|()| log_in(&proxy));
        check(&mut kept, "SELECT 1 -> OK; CLIENT SETNAME kept -> OK; WATCH a -> OK; MULTI -> OK");
        check(&mut kept, "INCR a -> QUEUED");
        check(&mut changed, "WATCH b -> OK");
        other.run("INCR b");
        cache.run("HELLO 3");
        check(&mut cache, "CLIENT TRACKING ON -> OK; GET c -> nil");
        check(&mut subscriber, "SUBSCRIBE news -> [subscribe news 1]");
        worker.send_line("BLPOP jobs 0");
        reader.send_line("XREAD BLOCK 0 STREAMS events $");
        cluster.nodes[leader].wait_for_blocked_clients(2);

        if hangs {
            cluster.nodes[leader].pause()
        } else {
            cluster.nodes[leader].kill()
        }
        // In the pause, this write waits in the old leader's socket until that node resumes.
        other.send_line("INCR count");
        let writes = format!("XADD events {round}-0 f v\nPUBLISH news hello\nRPUSH jobs job\n");
        other.send_raw(writes.as_bytes()).unwrap();
        assert_eq!(receive(&mut other), round.to_string());
        assert_eq!(receive(&mut worker), "[jobs job]");
        assert_eq!(receive(&mut reader), format!("[[events [[{round}-0 [f v]]]]]"));
        assert_eq!(receive(&mut subscriber), "[message news hello]");
        assert_eq!(receive(&mut cache), "[invalidate [c]]");
        check(&mut kept, &format!("EXEC -> [{round}]; CLIENT GETNAME -> kept; ACL WHOAMI -> app"));
        check(&mut changed, "MULTI -> OK; INCR b -> QUEUED; EXEC -> nil");

        if hangs {
            cluster.nodes[leader].resume()
        } else {
            cluster.nodes[leader].start()
        }
        cluster.assert_converged();
        check(&mut changed, &format!("GET count -> {round}; LLEN jobs -> 0"));
        check(&mut subscriber, "PING -> [pong ]");
    }
    assert_eq!(proxy.metric("disconnected_total"), 0);
    let mut client = proxy.resp();
    assert_eq!(client.info("cluster_enabled"), 0);
    check(&mut client, "CONFIG GET cluster-enabled -> [cluster-enabled no]");
    assert!(client.say("CLUSTER SLOTS").contains("cluster support disabled"));
}

#[test]
fn subscriber_that_has_left_a_hung_node_is_counted_once() {
    let cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let proxy = cluster.proxy(&[]);
    let [mut subscriber, mut client] = [(); 2].map(|()| proxy.resp());
    check(&mut subscriber, "SUBSCRIBE news -> [subscribe news 1]");
    let port = client.info("tcp_port");
    cluster.nodes.iter().find(|node| i64::from(node.resp) == port).unwrap().pause();
    check(&mut client, "PUBSUB NUMSUB news -> [news 1]");
}

#[test]
fn blocked_command_waits_only_for_the_rest_of_its_timeout() {
    let mut cluster = Cluster::ready(1, &[]);
    let (proxy, node) = (cluster.proxy(&[]), &mut cluster.nodes[0]);
    let (mut worker, sent) = (proxy.resp(), Instant::now());
    worker.send_line("BLPOP jobs 2");
    node.wait_for_blocked_clients(1);
    node.kill();
    std::thread::sleep(Duration::from_secs(2).saturating_sub(sent.elapsed()));
    node.start();
    proxy.wait_for_readiness(true);
    let ready = Instant::now();
    assert_eq!(receive(&mut worker), "nil");
    assert!(ready.elapsed() < Duration::from_secs(2));
}

#[test]
fn client_of_the_cluster_before_a_restore_is_disconnected() {
    let mut cluster = Cluster::ready(1, &[]);
    let (proxy, backup) = (cluster.proxy(&["--timeout=60s"]), cluster.dir().join("backup"));
    let (mut client, node) = (proxy.resp(), &mut cluster.nodes[0]);
    check(&mut client, "INCR n -> 1");
    node.cli(&["backup", backup.to_str().unwrap()]).unwrap();
    node.pause();
    client.send_line("INCR n");
    node.wipe();
    node.restore(&backup).unwrap();
    node.start();
    assert_eq!(receive(&mut client), "closed");
    assert_eq!(wait_for("a new client", || proxy.resp().call(&["GET", "n"]).ok()).to_string(), "1");
    wait_until("the warning", || proxy.log().contains("disconnecting a client"));
    assert_says(&proxy.log(), "the cluster has been restored or replaced");
}

#[test]
fn sigterm_finishes_the_requests_in_flight() {
    let cluster = Cluster::ready(1, &[ONE_LEADER]);
    let (mut proxy, node) = (cluster.proxy(&[]), &cluster.nodes[0]);
    let [mut writer, mut worker, mut idle] = [(); 3].map(|()| proxy.resp());
    worker.send_line("BLPOP jobs 0");
    node.wait_for_blocked_clients(1);
    check(&mut idle, "PING -> PONG");
    node.pause();
    writer.send_line("INCR n");
    wait_until("the proxy to read the write", || proxy.metric("commands_total") == 3);
    proxy.signal(Signal::TERM);
    assert_eq!(receive(&mut idle), "closed");
    node.resume();
    assert_eq!(
        [receive(&mut writer), receive(&mut writer), receive(&mut worker)],
        ["1", "closed", "closed"]
    );
    drop((writer, worker, idle));
    assert!(proxy.stop().success());
    assert_eq!(node.say("RPUSH jobs job"), "1");
    assert_eq!(node.say("LLEN jobs"), "1");
}

#[needs("slow-tests")]
#[test]
fn paused_proxy_keeps_its_clients_and_gets_no_job_for_a_worker_that_has_left() {
    let cluster = Cluster::ready(1, &[]);
    let (proxy, node) = (cluster.proxy(&[]), &cluster.nodes[0]);
    let [mut idle, mut gone, mut worker] = [(); 3].map(|()| proxy.resp());
    gone.send_line("BLPOP jobs 0");
    node.wait_for_blocked_clients(1);
    worker.send_line("BLPOP jobs 0");
    node.wait_for_blocked_clients(2);
    let id = idle.say("CLIENT ID");
    proxy.signal(Signal::STOP);
    drop(gone);
    node.wait_for_blocked_clients(0);
    assert_eq!(node.say("RPUSH jobs job"), "1");
    proxy.signal(Signal::CONT);
    assert_eq!(receive(&mut worker), "[jobs job]");
    assert_eq!(idle.say("CLIENT ID"), id, "a move would change the ID");
}

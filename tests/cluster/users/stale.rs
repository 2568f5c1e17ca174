//! A node that has missed a change to the users, and has no quorum to tell it so.

use std::os::unix::fs::PermissionsExt;
use std::{fs, thread};

use raftkv_frontends::http;
use raftkv_storage::keyspace::command::Spec;
use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Http, Resp};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, Port, TIMEOUT, wait_for, wait_until,
};

use super::coverage::calls;
use super::{basic, converse, log_in, request};

/// The commands that need no quorum, beside HELP. None shows data or changes the node.
const DIAGNOSTIC: &str = "acl|cat acl|genpass acl|whoami asking client|caching client|capa \
    client|getname client|getredir client|id client|info client|no-evict client|no-touch \
    client|reply client|setinfo client|setname client|tracking client|trackinginfo cluster|info \
    cluster|keyslot cluster|links cluster|myid cluster|myshardid cluster|nodes cluster|replicas \
    cluster|shards cluster|slaves cluster|slots command config|get config|rewrite discard echo \
    exec info lastsave latency|doctor latency|graph latency|histogram latency|history \
    latency|latest lolwut module|list multi ping psync pubsub|numpat pubsub|numsub \
    pubsub|shardnumsub punsubscribe readonly readwrite replconf role select slowlog|len \
    sunsubscribe time unsubscribe unwatch wait waitaof";

/// The routes that may succeed without a quorum.
const DIAGNOSTIC_ROUTES: &str = "/ /openapi.json /status /metrics /livez /cluster/status \
    /cluster/activity /cluster/site /shards /ui/api/session /ui/api/node /ui/api/activity";

fn is_diagnostic(spec: &Spec) -> bool {
    let mut names = DIAGNOSTIC.split(' ');
    spec.short_name() == "help"
        || spec.name.starts_with("command|")
        || names.any(|name| name == spec.name)
}

/// Makes a change while `stale` is down, and then leaves that node running alone.
fn miss_change(cluster: &mut Cluster, stale: usize, admin: &mut Resp, change: &str) {
    cluster.nodes[stale].kill();
    converse(admin, change);
    cluster.kill_all();
    // Requests to the node then wait less long for a leader.
    cluster.nodes[stale].add_flag(DEFAULT_TIMEOUT);
    cluster.nodes[stale].start();
}

/// Starts a cluster with a secret, and returns it with its leader and a follower.
fn start(users: &str) -> (Cluster, usize, usize) {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    converse(&mut cluster.nodes[leader].resp(), &format!("{users}\n SET secret-key secret => OK"));
    cluster.assert_converged();
    let stale = (leader + 1) % 3;
    // After a restart, a node applies its log only once it has a leader.
    converse(&mut cluster.nodes[stale].resp(), "SAVE => OK");
    (cluster, leader, stale)
}

/// Tries every command and route. They run at once, because each may wait for a leader.
fn assert_only_diagnosis_works(node: &Node, credentials: &str) {
    let connect = || match credentials {
        "" => node.resp(),
        _ => log_in(node, &credentials.replace(':', " ")),
    };
    let authorization = &if credentials.is_empty() { String::new() } else { basic(credentials) };
    drop(connect());
    wait_until("a loaded node", || request(node, authorization, "GET /status").0 == 200);
    let is_session = |spec: &Spec| {
        let container = spec.name.split('|').next().unwrap();
        raftkv_storage::keyspace::command::lookup(container.as_bytes()).unwrap().is_session()
    };
    let guarded = calls().filter(|(spec, _)| is_session(spec) && !is_diagnostic(spec));
    let guarded = guarded.filter(|(spec, _)| !(spec.stops_node() && credentials.is_empty()));
    let guarded = guarded.map(|(spec, call)| match spec.name {
        "cluster|slot-stats" => (spec, "CLUSTER SLOT-STATS SLOTSRANGE 0 1".to_owned()),
        _ => (spec, call),
    });
    thread::scope(|scope| {
        for (spec, call) in guarded {
            let (mut direct, mut queued, line) = (connect(), connect(), call.clone());
            scope.spawn(move || converse(&mut direct, &format!("{line} => CLUSTERDOWN")));
            if spec.needs_current_users() && !spec.is_refused_in_multi() {
                let script = format!("MULTI => OK\n {call} => QUEUED\n EXEC => CLUSTERDOWN");
                scope.spawn(move || converse(&mut queued, &script));
            }
        }
        for path in http::paths().chain(["/kv/secret-key", "/backup?stale=true"]) {
            let lines = [format!("GET {path}"), format!(r#"POST {path} ["SLOWLOG","GET"]"#)];
            for line in lines {
                scope.spawn(move || {
                    let (status, body) = request(node, authorization, &line);
                    let is_open = DIAGNOSTIC_ROUTES.split(' ').any(|open| open == path);
                    assert_eq!(status == 200, is_open && line.starts_with("GET"), "{line}: {body}");
                    assert!(!body.contains("secret") || status != 200, "{line}: {body}");
                });
            }
        }
    });
    converse(
        &mut connect(),
        "PING => PONG\n INFO server => # Server\n ROLE => [\n CONFIG GET port => [port
         LATENCY LATEST => [\n CLUSTER INFO => cluster_state:fail",
    );
}

#[needs("slow-tests")]
#[test]
fn deleted_user_can_only_diagnose_a_node_that_missed_the_deletion() {
    let (mut cluster, leader, stale) = start("ACL SETUSER ops on >o ~* &* +@all => OK");
    let mut admin = cluster.nodes[leader].resp();
    miss_change(&mut cluster, stale, &mut admin, "ACL DELUSER ops => 1");
    assert_only_diagnosis_works(&cluster.nodes[stale], "ops:o");
}

#[needs("slow-tests")]
#[test]
fn node_that_missed_the_first_password_needs_its_token_for_more_than_diagnosis() {
    let (mut cluster, leader, stale) = start("");
    let mut admin = cluster.nodes[leader].resp();
    miss_change(&mut cluster, stale, &mut admin, "CONFIG SET requirepass first => OK");
    let node = &cluster.nodes[stale];
    assert_only_diagnosis_works(node, "");

    let [own, other] = [stale, leader].map(|at| cluster.nodes[at].data_dir.join("TOKEN"));
    assert_eq!(fs::metadata(&own).unwrap().permissions().mode() & 0o777, 0o600);
    for (file, expected) in [(&own, 200), (&other, 403)] {
        let header = format!("Raftkv-Node-Token: {}", fs::read_to_string(file).unwrap().trim());
        let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
        let (status, _) =
            http.call("POST", "/command", &[&header], br#"["CLIENT","LIST"]"#).unwrap();
        assert_eq!(status, expected);
    }
    let backup = cluster.dir().join("backup");
    let back_up = |flags: &[&str]| {
        node.cli(&[&["backup", backup.to_str().unwrap(), "--stale"], flags].concat())
    };
    assert!(back_up(&[]).unwrap().contains("backed up 2 keys"));
    let copy = cluster.dir().join("copy");
    fs::rename(&own, &copy).unwrap();
    back_up(&["--token-file", copy.to_str().unwrap()]).unwrap();
    assert!(back_up(&["--token-file", other.to_str().unwrap()]).unwrap_err().contains("is wrong"));
}

#[needs("slow-tests")]
#[test]
fn open_connections_get_nothing_from_a_node_without_a_quorum() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let leader = cluster.leader();
    converse(&mut cluster.nodes[leader].resp(), "ACL SETUSER ops on >o ~* &* +@all => OK");
    let [mut monitor, mut idle, mut queued, mut other] =
        [(); 4].map(|()| log_in(&cluster.nodes[leader], "ops o"));
    converse(&mut queued, "MULTI => OK\n CLIENT PAUSE 1 => QUEUED");
    converse(&mut monitor, "MONITOR => OK");
    converse(&mut other, "ECHO before => before");
    assert!(monitor.receive().unwrap().to_string().contains("before"));
    // The node still believes that it leads.
    (1..3).for_each(|step| cluster.nodes[(leader + step) % 3].kill());
    converse(&mut other, "ECHO secret => secret");
    thread::scope(|scope| {
        scope.spawn(|| idle.call(&["CONFIG", "SET", "slowlog-max-len", "1"]).unwrap_err());
        scope.spawn(|| queued.call(&["EXEC"]).unwrap_err());
        assert!(monitor.receive().is_err(), "the monitor is closed without a further line");
    });
}

#[test]
fn connection_to_a_deposed_leader_does_not_outlive_the_first_password() {
    let cluster = Cluster::ready(3, &[FORWARD, DEFAULT_TIMEOUT]);
    let old = cluster.leader();
    cluster.nodes[old].pause();
    let mut others = [1, 2].map(|step| &cluster.nodes[(old + step) % 3]).into_iter().cycle();
    let new = wait_for("a new leader", || others.next().filter(|node| node.leads()));
    converse(&mut new.resp(), "CONFIG SET requirepass first => OK");
    let others = [1, 2].map(|step| &cluster.nodes[(old + step) % 3]);
    others.into_iter().for_each(Node::pause);
    let mut anonymous = cluster.nodes[old].resp();
    cluster.nodes[old].resume();
    anonymous.say("PING");
    others.into_iter().for_each(Node::resume);
    let is_closed = || cluster.nodes[old].say("PING").starts_with("NOAUTH");
    wait_until("the password on the old leader", is_closed);
    converse(&mut anonymous, "PING => NOAUTH");
}

#[test]
fn last_node_without_users_obeys_shutdown() {
    let mut cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let _ = cluster.nodes[0].resp().call(&["SHUTDOWN"]);
    assert!(cluster.nodes[0].end().success());
}

#[needs("slow-tests")]
#[test]
fn follower_with_a_slow_disk_admits_only_the_current_password() {
    let mut cluster = Cluster::stopped(3, &[FORWARD]);
    let sentinels: Vec<_> = cluster.nodes.iter_mut().map(Node::add_sentinel).collect();
    let shim = cluster.add_shim();
    cluster.start_all();
    let leader = cluster.settle();
    let slow = (leader + 1) % 3;
    let (node, mut admin) = (&cluster.nodes[slow], cluster.nodes[leader].resp());
    converse(&mut admin, "ACL SETUSER app on >old ~* &* +@all => OK");
    drop(log_in(node, "app old"));
    let sentinel = wait_for("the Sentinel port", || Resp::connect(sentinels[slow]).ok());

    shim.set_sync(slow, TIMEOUT);
    converse(&mut admin, "ACL SETUSER app resetpass >new => OK");
    for mut client in [node.resp(), sentinel] {
        converse(&mut client, "AUTH app old => WRONGPASS\n HELLO 2 AUTH app new => [server");
    }
    assert_eq!(request(node, &basic("app:old"), "GET /status").0, 401);

    // These writes fill the leader's window, so the follower can pass no further read barrier.
    for key in 0..10 {
        admin.call(&["SET", &key.to_string(), &"v".repeat(1 << 20)]).unwrap();
    }
    converse(&mut node.resp(), "AUTH app new => OK");
}

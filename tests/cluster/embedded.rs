//! Nodes inside the test's own process: `raftkv::Node`, its store handle, and the examples.

#[path = "../../docs/examples/counter.rs"]
mod counter;
#[path = "../../docs/examples/three_nodes.rs"]
mod three_nodes;

use std::fs;
use std::path::Path;
use std::time::Duration;

use raftkv::config::ConfigBuilder;
use raftkv::{CommandError, Config, Node, NodeError, Reply};
use raftkv_frontends::{Error, Routing, Unavailable};
use raftkv_storage::keyspace::DbIndex;
use raftkv_test_support::needs;
use raftkv_test_support::process::program;
use tempfile::tempdir;

fn config(id: &str, dir: &Path) -> ConfigBuilder {
    // The long timeout keeps a leader in place on a loaded machine.
    let builder = Config::builder(id, dir.join(id)).election_timeout(Duration::from_secs(2));
    builder.node_memory(256 << 20).set("max-value-bytes", "1048576")
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("timed out")
}

async fn start(config: ConfigBuilder) -> Node {
    let node = soon(Node::start(config.build().unwrap())).await.unwrap();
    soon(node.wait_until_ready()).await.unwrap();
    node
}

async fn wait_until(is_done: impl AsyncFn() -> bool) {
    soon(async {
        while !is_done().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

async fn run(node: &Node, command: &str) -> Result<Reply, CommandError> {
    soon(node.store().command(command.split(' '))).await
}

async fn wait_for_blocked_clients(node: &Node, count: usize) {
    let line = format!("blocked_clients:{count}\\r");
    wait_until(async || format!("{:?}", run(node, "INFO clients").await).contains(&line)).await;
}

fn bulk(text: &'static str) -> Reply {
    Reply::Bulk(text.into())
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, impl ToString>, expected: &str) {
    let error = result.map_err(|error| error.to_string()).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[needs("slow-tests")]
#[tokio::test]
async fn directory_starts_again_after_stop_and_after_drop() {
    let dir = tempdir().unwrap();
    let config = config("A", dir.path());
    let node = start(config.clone()).await;
    assert_eq!(run(&node, "INCR n").await, Ok(Reply::Integer(1)));

    assert_fails(Node::start(config.clone().build().unwrap()).await, "in use");
    let other = Config::builder("B", dir.path().join("B")).resp_port(node.resp_address().port());
    assert_fails(Node::start(other.build().unwrap()).await, "--resp-port");

    let store = node.store().clone();
    soon(node.stop()).await.unwrap();
    let stopping = Error::Unavailable(Unavailable::Stopping);
    assert_eq!(store.command(["INCR", "n"]).await, Err(stopping.into()));

    let node = start(config.clone()).await;
    assert_eq!(run(&node, "INCR n").await, Ok(Reply::Integer(2)));
    drop(node);
    assert_eq!(run(&start(config).await, "INCR n").await, Ok(Reply::Integer(3)));
}

#[tokio::test]
async fn store_runs_transactions_scripts_and_blocking_commands() {
    let dir = tempdir().unwrap();
    let node = start(config("A", dir.path())).await;
    let store = node.store();
    let transaction = ["MULTI", "SET k v", "GET k", "EXEC", "INCR k"];
    let mut results = store.pipeline(transaction.map(|command| command.split(' '))).await;
    assert_fails(results.pop().unwrap(), "ERR value is not an integer");
    assert_eq!(results.pop(), Some(Ok(Reply::Array(vec![Reply::Ok, bulk("v")]))));
    assert_eq!(store.command(["EVAL", "return redis.call('GET', 'k')", "0"]).await, Ok(bulk("v")));
    let other = store.with_database(DbIndex::new(1).unwrap());
    assert_eq!(other.command(["GET", "k"]).await, Ok(Reply::Null));
    assert_eq!(store.pipeline([["PING"]; 0]).await, []);

    let pop = || {
        let store = store.clone();
        tokio::spawn(async move { store.command(["BLPOP", "list", "0"]).await })
    };
    let cancelled = pop();
    wait_for_blocked_clients(&node, 1).await;
    cancelled.abort();
    wait_for_blocked_clients(&node, 0).await;
    let served = pop();
    run(&node, "RPUSH list x").await.unwrap();
    assert_eq!(soon(served).await.unwrap(), Ok(Reply::Array(vec![bulk("list"), bulk("x")])));

    let interrupted = pop();
    wait_for_blocked_clients(&node, 1).await;
    soon(tokio::spawn(node.stop())).await.unwrap().unwrap();
    assert!(soon(interrupted).await.unwrap().is_err());
}

#[tokio::test]
async fn store_checks_commands_and_permissions() {
    let dir = tempdir().unwrap();
    let node = start(config("A", dir.path()).set("requirepass", "secret")).await;
    assert_fails(run(&node, "NOSUCH").await, "unknown command");
    assert_fails(run(&node, "GET").await, "wrong number of arguments");
    assert_fails(run(&node, "SUBSCRIBE news").await, "lasting connection");
    assert_fails(node.store().command([""; 0]).await, "empty");
    let large = "x".repeat((1 << 20) + 1);
    let mut results = node.store().pipeline([["SET", "k", "v"], ["SET", "k", &large]]).await;
    assert_fails(results.pop().unwrap(), "--max-value-bytes");
    assert_eq!(results, [Err(CommandError::NotRun)]);

    run(&node, "ACL SETUSER reader on >p ~* +get").await.unwrap();
    let reader = node.store().with_user("reader");
    assert_eq!(reader.command(["GET", "k"]).await, Ok(Reply::Null));
    assert_fails(reader.command(["SET", "k", "v"]).await, "NOPERM");
    run(&node, "ACL SETUSER reader off").await.unwrap();
    assert_fails(reader.command(["GET", "k"]).await, "NOAUTH");
}

#[tokio::test]
async fn disk_failure_is_reported_and_no_write_is_acknowledged() {
    let dir = tempdir().unwrap();
    let node = start(config("A", dir.path())).await;
    run(&node, "SET k 1").await.unwrap();
    fs::remove_dir_all(dir.path().join("A/wal")).unwrap();
    assert!(matches!(run(&node, "SET k 2").await, Err(CommandError::Store(_))));
    assert_fails(Err::<(), _>(soon(node.failure()).await), "may be lost");
    assert!(matches!(node.wait_until_ready().await, Err(NodeError::Failed(_))));
    assert!(matches!(soon(node.stop()).await, Err(NodeError::Failed(_))));
}

#[tokio::test]
async fn shutdown_and_divergence_are_reported() {
    let dir = tempdir().unwrap();
    let node = start(config("A", dir.path())).await;
    let _ = run(&node, "SHUTDOWN").await;
    assert!(matches!(soon(node.failure()).await, NodeError::ShutDown));
    drop(node);

    fs::write(dir.path().join("A/DIVERGED"), "1").unwrap();
    let node = soon(Node::start(config("A", dir.path()).build().unwrap())).await.unwrap();
    assert!(matches!(soon(node.wait_until_ready()).await, Err(NodeError::Diverged)));
    assert!(matches!(soon(node.stop()).await, Err(NodeError::Diverged)));
}

#[needs("slow-tests")]
#[tokio::test]
async fn follower_redirects_or_forwards_and_its_removal_is_reported() {
    let dir = tempdir().unwrap();
    let leader = start(config("A", dir.path())).await;
    let join = |id| config(id, dir.path()).join(leader.http_address()).enable("learner");
    let (follower, forwarder) =
        tokio::join!(start(join("B")), start(join("C").routing(Routing::Forward)));
    assert_eq!(
        run(&follower, "SET k v").await,
        Err(Error::NotLeader { leader: leader.id() }.into())
    );
    assert_eq!(run(&forwarder, "SET k v").await, Ok(Reply::Ok));
    assert_eq!(run(&leader, "GET k").await, Ok(bulk("v")));
    let cluster = follower.store().cluster();
    let advertised = cluster.member(leader.id()).unwrap();
    assert_eq!(advertised.resp_port, leader.resp_address().port());
    assert_eq!(advertised.http_url, format!("http://{}", leader.http_address()));

    let endpoint = advertised.http_url.clone();
    let remove = move || run_tool(&["cluster", "remove", "B", "--endpoint", &endpoint]);
    tokio::task::spawn_blocking(remove).await.unwrap();
    assert!(matches!(soon(follower.failure()).await, NodeError::Removed));
}

fn run_tool(args: &[&str]) {
    let output = std::process::Command::new(program()).args(args).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn builder_applies_the_checks_of_the_flags() {
    let builder = || Config::builder("A", "data");
    let founder = builder().peer("B", "b:1").peer("C", "c:1");
    assert_eq!(founder.clone().grpc_port(1).build().unwrap().peers.len(), 2);
    assert_fails(founder.build(), "--grpc-port: must not be 0");
    assert_fails(Config::builder("a/b", "data").build(), "--node-id");
    assert_fails(builder().set("max-memory", "1gb").build(), "--max-memory");
    assert_fails(builder().election_timeout(Duration::ZERO).build(), "--election-timeout-ms");
    assert_fails(builder().http_port(1).resp_port(1).build(), "must differ");
    assert_fails(builder().set("host", "0.0.0.0").build(), "not a loopback address");
}

/// Runs in a child process, where no other test starts threads or opens files.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn node_leaves_the_process_as_it_found_it() {
    use std::os::unix::net::UnixDatagram;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    const CHILD: &str = "EMBEDDED_TEST_CHILD";
    let dir = tempdir().unwrap();
    if std::env::var_os(CHILD).is_none() {
        let socket = dir.path().join("notify");
        let manager = UnixDatagram::bind(&socket).unwrap();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "embedded::node_leaves_the_process_as_it_found_it"]);
        child.env(CHILD, "1").env("NOTIFY_SOCKET", socket).env("RAFTKV_PRIORITY", "invalid");
        let output = child.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
        manager.set_nonblocking(true).unwrap();
        assert!(manager.recv(&mut [0]).is_err(), "the node notified the service manager");
        return;
    }
    let state = || {
        let count = |path| fs::read_dir(path).unwrap().count();
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let handlers = status.lines().find(|line| line.starts_with("SigCgt")).map(str::to_owned);
        (count("/proc/self/fd"), handlers, getrlimit(Resource::Nofile), count("/proc/self/task"))
    };
    let certs = dir.path().join("certs");
    run_tool(&["certs", "--out", certs.to_str().unwrap(), "A=localhost"]);
    let config = config("A", dir.path())
        .set("io-threads", "2")
        .set("tls-cert-file", certs.join("A.pem"))
        .set("tls-key-file", certs.join("A.key"))
        .set("tls-ca-cert-file", certs.join("ca.pem"));
    let limit = Rlimit { current: Some(1024), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    // libc installs a handler of its own with the first thread.
    std::thread::spawn(|| {}).join().unwrap();
    let before = state();
    for is_dropped in [false, true] {
        let node = start(config.clone()).await;
        for command in ["SET k v", "EVAL return(1) 0", "SAVE"] {
            run(&node, command).await.unwrap();
        }
        let _kept = node.store().clone();
        match is_dropped {
            true => drop(node),
            false => soon(node.stop()).await.unwrap(),
        }
        let after = state();
        assert_eq!((after.0, &after.1, after.2), (before.0, &before.1, before.2));
        // The kernel lists a thread for a moment after its end.
        wait_until(async || state().3 <= before.3).await;
    }
}

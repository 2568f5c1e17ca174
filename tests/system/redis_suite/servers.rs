//! The clusters of one test file: one from the start, and one for each request of `servers.tcl`.
//!
//! A request is a connection to the control port with one line: the path of an ACL file, or
//! nothing. The reply is a line with the RESP port to test.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread::JoinHandle;

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, DEFAULT_TIMEOUT, FORWARD, Node, wait_for};

/// The server to which the suite connects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Route {
    /// A single node.
    #[default]
    Node,
    /// A forwarding follower of three nodes.
    Follower,
    /// A proxy in front of a single node.
    Proxy,
}

pub(super) struct Server {
    pub(super) proxy: Option<Proxy>,
    pub(super) cluster: Cluster,
}

pub(super) struct Servers {
    /// The RESP port of the first cluster.
    pub(super) first_port: u16,
    pub(super) control_port: u16,
    clusters: JoinHandle<Vec<Server>>,
}

impl Servers {
    pub(super) fn start(route: Route) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let control_port = listener.local_addr().unwrap().port();
        let (first, first_port) = start_cluster(route, "");
        let clusters = std::thread::spawn(move || {
            let mut clusters = vec![first];
            for stream in listener.incoming().map(Result::unwrap) {
                let Some(Ok(acl_file)) = BufReader::new(&stream).lines().next() else { break };
                let (cluster, port) = start_cluster(route, &acl_file);
                clusters.push(cluster);
                writeln!(&stream, "{port}").unwrap();
            }
            clusters
        });
        Self { first_port, control_port, clusters }
    }

    /// Stops taking requests, and returns the running clusters.
    pub(super) fn finish(self) -> Vec<Server> {
        // A connection without a request ends the thread, unless it has panicked.
        let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, self.control_port));
        self.clusters.join().unwrap()
    }
}

/// Returns a new cluster, and the port to test.
fn start_cluster(route: Route, acl_file: &str) -> (Server, u16) {
    let (size, mut flags, role) = match route {
        Route::Follower => (3, vec![FORWARD], "follower"),
        Route::Node | Route::Proxy => (1, vec![DEFAULT_TIMEOUT], "leader"),
    };
    // Redis aborts no script, and one in its tests can exceed our default limit on a busy machine.
    flags.push("--script-time-limit-ms=120000");
    if !acl_file.is_empty() {
        // Redis leaves the user `default` open if the file omits it. A node refuses such a file.
        let users = std::fs::read_to_string(acl_file).unwrap();
        if !users.contains("user default ") {
            let default = "user default on nopass ~* &* +@all";
            std::fs::write(acl_file, format!("{users}\n{default}\n")).unwrap();
        }
        flags.extend(["--aclfile", acl_file]);
    }
    let cluster = Cluster::start(size, &flags);
    let port = wait_for(role, || cluster.nodes.iter().find(|node| is_ready_as(node, role))).resp;
    let proxy = (route == Route::Proxy).then(|| cluster.proxy(&[]));
    let port = proxy.as_ref().map_or(port, |proxy| proxy.address.port());
    (Server { proxy, cluster }, port)
}

/// Returns whether a node has this role and has applied the latest feature level.
fn is_ready_as(node: &Node, role: &str) -> bool {
    let Some(status) = node.status() else { return false };
    status["role"] == role && status["feature_level"] == FeatureLevel::LATEST.0
}

//! Mutual TLS between nodes: every gRPC call refuses callers that are not the peer they claim.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use raftkv_test_support::needs;
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, FORWARD, Host, Node, Port, TIMEOUT, wait_for};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use tower::{ServiceExt, service_fn};

use super::{Pki, start, write};

const PERMISSION_DENIED: &str = "7";

/// Returns the path of every rpc in `proto/`.
fn all_calls() -> Vec<String> {
    let mut paths = Vec::new();
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/proto")).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        let (mut package, mut service) = ("", "");
        for line in text.lines() {
            match line.trim().split([' ', ';', '(']).collect::<Vec<_>>()[..] {
                ["package", name, ..] => package = name,
                ["service", name, ..] => service = name,
                ["rpc", name, ..] => paths.push(format!("/{package}.{service}/{name}")),
                _ => {}
            }
        }
    }
    assert!(paths.len() >= 9, "{paths:?}");
    paths
}

/// Encodes a short protobuf field with a length.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2, u8::try_from(content.len()).unwrap()], content].concat()
}

/// Returns a message from C to A, or `None` if the call's messages name no sender.
fn message_from_c(path: &str) -> Option<Vec<u8>> {
    let header = field(1, &[field(2, b"C"), field(3, b"A")].concat());
    Some(match path.rsplit('/').next().unwrap() {
        "RequestVote" => [header, field(3, &[])].concat(),
        "AppendEntries" => [header, field(5, &[])].concat(),
        "InstallSnapshot" | "GetSnapshotOffset" | "Forward" | "Fetch" => header,
        "GetReport" | "NoteReads" => field(1, b"C"),
        "PollMap" | "Share" => field(1, &field(1, b"C")),
        "GetUsers" | "ChangeUsers" | "RefreshUsers" | "Relay" => field(1, &field(1, b"C")),
        "Administer" | "ChangeMembers" | "GetStatus" | "GetResharding" | "Inspect" => return None,
        "ControlClients" | "GetPause" | "Query" => return None,
        _ => panic!("{path} is new: check its sender with Identity, and add its message here"),
    })
}

/// Makes a call, and returns its gRPC status, or `None` if the connection is refused.
async fn call(port: u16, tls: Option<Arc<ClientConfig>>, path: &str) -> Option<String> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
    let channel = match tls.map(tokio_rustls::TlsConnector::from) {
        None => endpoint.connect_lazy(),
        Some(tls) => endpoint.connect_with_connector_lazy(service_fn(move |_| {
            let tls = tls.clone();
            async move {
                let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
                tls.connect(Ipv4Addr::LOCALHOST.into(), socket).await.map(TokioIo::new)
            }
        })),
    };
    let message = message_from_c(path).unwrap_or_default();
    let frame = [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], &message[..]].concat();
    let body = tonic::body::Body::new(Full::new(Bytes::from(frame)));
    let request = hyper::Request::post(path).header("content-type", "application/grpc").body(body);
    let response = tokio::time::timeout(TIMEOUT, channel.oneshot(request.unwrap())).await.unwrap();
    let (head, body) = response.ok()?.into_parts();
    let trailers = body.collect().await.ok().and_then(|body| body.trailers().cloned());
    let status = trailers.as_ref().unwrap_or(&head.headers).get("grpc-status");
    Some(status.map_or("", |status| status.to_str().unwrap()).to_owned())
}

#[needs("openssl", "slow-tests")]
#[tokio::test]
async fn every_rpc_refuses_strangers_clients_and_other_nodes_names() {
    let (pki, foreign) = (Pki::new("A B=C --client C"), Pki::new("C"));
    pki.issue("no-usage", "app", "ca", "basicConstraints=CA:FALSE");
    pki.issue("both-usages", "app", "ca", "extendedKeyUsage=serverAuth,clientAuth");
    pki.issue("namesake", "C", "ca", "basicConstraints=CA:FALSE");
    pki.issue("real", "C", "ca", "extendedKeyUsage=serverAuth,clientAuth");
    let mut cluster = Cluster::stopped(3, &[]);
    let node = &mut cluster.nodes[0];
    pki.configure(node);
    node.start();
    node.wait_for_log("serving");
    let client = |pki_of, name| Some(pki.client(Some((pki_of, name))));
    for path in all_calls() {
        for (caller, tls) in [
            ("plaintext", None),
            ("no certificate", Some(pki.client(None))),
            ("a foreign CA", client(&foreign, "C")),
            ("a client with a node's name", client(&pki, "C")),
            ("a client without key usages", client(&pki, "no-usage")),
            ("the same with a node's name", client(&pki, "namesake")),
            ("a client that is also a server", client(&pki, "both-usages")),
        ] {
            assert_eq!(call(node.grpc, tls, &path).await, None, "{path} by {caller}");
        }
        let as_b = call(node.grpc, client(&pki, "B"), &path).await.unwrap();
        assert_eq!(as_b == PERMISSION_DENIED, message_from_c(&path).is_some(), "{path}: {as_b}");
    }
    let path = "/raftkv.report.v1.Reports/GetReport";
    assert_eq!(call(node.grpc, client(&pki, "real"), path).await.unwrap(), "0");
    node.wait_for_log("gRPC port: plaintext was sent to a TLS port");
    node.wait_for_log("names app, not a member");

    // In the other direction: B listens at C's address.
    let port = cluster.nodes[2].grpc;
    let impostor = &mut cluster.nodes[1];
    impostor.grpc = port;
    impostor.set_flags(&[]);
    pki.configure(impostor);
    impostor.start();
    cluster.nodes[0].wait_for_log("does not name node C, but B");
}

#[needs("openssl", "slow-tests")]
#[test]
fn node_with_an_openssl_certificate_joins_by_snapshot_and_forwards() {
    let pki = Pki::new("--client app");
    for id in ["A", "B"] {
        pki.issue(id, id, "ca", "subjectAltName=IP:127.0.0.1");
    }
    let mut cluster = start(&pki, 1, &[FORWARD, "--snapshot-log-bytes=64KiB"]);
    write(&pki, &cluster.nodes[0]);
    let mut client = pki.resp(cluster.nodes[0].resp, None).unwrap();
    client.call(&["SET", "big", &"x".repeat(1 << 20)]).unwrap();
    assert_eq!(client.call(&["SAVE"]).unwrap().text(), Some("OK"));
    let joiner = cluster.add_joiner(0, &[]);
    let node = &mut cluster.nodes[joiner];
    pki.configure(node);
    node.start();
    write(&pki, node);
    wait_for("a transfer", || pki.cli(node, &["cluster", "transfer-leader", "B"]).ok());
    assert!(pki.cli(node, &["backup", &pki.path("backup")]).is_ok());
    let status = pki.cli(node, &["cluster", "status"]).unwrap();
    assert_eq!(status.matches("https://").count(), 2, "{status}");
}

#[needs("openssl", "slow-tests")]
#[test]
fn unlisted_node_with_an_openssl_certificate_and_a_password_joins_through_its_peer_list() {
    let pki = Pki::new("--client app");
    let mut cluster = Cluster::stopped(1, &[]);
    let host = Host { address: Ipv4Addr::new(127, 0, 0, 2), ..Host::default() };
    let b = cluster.add_node(host, &[]);
    // As in a container, all nodes have the same HTTP port.
    cluster.nodes[b].http = cluster.nodes[0].http;
    let peers = format!("--grpc-peers=A={}", cluster.nodes[0].address(Port::Grpc));
    for node in &mut cluster.nodes {
        pki.issue(&node.id, &node.id, "ca", &format!("subjectAltName=IP:{}", node.host.address));
        node.set_flags(&[&peers, "--auto-join", "--requirepass=secret"]);
        pki.configure(node);
        node.start();
    }
    let transfer = ["cluster", "transfer-leader", "B", "--password=secret"];
    wait_for("B to vote", || pki.cli(&cluster.nodes[0], &transfer).ok());
}

#[test]
#[ignore = "long"]
fn promoted_site_without_node_uris_logs_in_to_fence_a_rebuilt_site() {
    let pki = Pki::new("--client app");
    let run = |node: &Node, words: &str| {
        let words = format!("cluster {words} --password=secret");
        wait_for(&words, || pki.cli(node, &Vec::from_iter(words.split(' '))).ok())
    };
    let mut cluster = Cluster::stopped(1, &["--requirepass=secret"]);
    cluster.nodes[0].add_flag("--site=east");
    for _ in 0..3 {
        cluster.add_joiner(0, &["--site=west", "--learner"]);
    }
    for node in &mut cluster.nodes {
        pki.issue(&node.id, &node.id, "ca", "subjectAltName=IP:127.0.0.1");
        pki.configure(node);
        node.start();
        run(node, "status");
    }
    let [east, west @ ..] = &mut cluster.nodes[..] else { unreachable!() };
    east.wipe();
    run(&west[0], "promote-site west --yes");
    west.iter_mut().for_each(Node::kill);
    east.start();
    run(east, "status");
    west.iter_mut().for_each(Node::start);
    east.wait_for_log("has replaced this cluster");
    // A fenced node has no quorum, and must still accept the login.
    east.restart();
    run(&west[0], "rejoin-site east --yes");
}

#[needs("openssl")]
#[test]
fn new_group_without_node_uris_logs_in_to_replace_a_shard() {
    let (pki, password) = (Pki::new("--client app"), "--requirepass=secret");
    let cluster = &mut Sharded::stopped(2, 1, &[password]).all;
    let first = format!("--shard-peers=0:A=127.0.0.1:{}", cluster.nodes[0].grpc);
    let flags = ["--shards=2", "--shard=1", &first, "--replace-shard", password];
    cluster.add_node(Host::default(), &flags);
    for node in &mut cluster.nodes {
        pki.issue(&node.id, &node.id, "ca", "subjectAltName=IP:127.0.0.1");
        pki.configure(node);
    }
    let [a, old, new] = &mut cluster.nodes[..] else { unreachable!() };
    a.start();
    old.start();
    old.wait_for_log("this group owns");
    old.kill();
    new.start();
    new.wait_for_log("this group owns");
}

#[needs("openssl")]
#[tokio::test]
async fn only_an_administrator_can_log_in_as_a_node() {
    let pki = Pki::new("A");
    pki.issue("both", "C", "ca", "extendedKeyUsage=serverAuth,clientAuth");
    pki.issue("server", "C", "ca", "extendedKeyUsage=serverAuth");
    pki.write("users", "user default on >secret +@all\nuser app on >its +@all -@admin\n");
    let users = format!("--aclfile={}", pki.path("users"));
    let cluster = start(&pki, 1, &[&users, "--tls-auth-clients=yes"]);
    let node = &cluster.nodes[0];
    node.wait_for_log("serving");
    for (name, credentials, is_accepted) in [
        ("both", "", false),
        ("both", "default:wrong", false),
        ("both", "app:its", false),
        ("server", "default:secret", false),
        ("both", "default:secret", true),
        // Another certificate with the same name has not logged in.
        ("server", "", false),
    ] {
        let mut stream = pki.connect(node.grpc, Some((&pki, name))).unwrap();
        write!(stream, "raftkv node login, v1\r\n\0{credentials}").unwrap();
        stream.conn.send_close_notify();
        // The node closes the connection once it has decided.
        let _ = stream.read(&mut [0]);
        let tls = Some(pki.client(Some((&pki, name))));
        let status = call(node.grpc, tls, "/raftkv.report.v1.Reports/GetReport").await;
        assert_eq!(status.is_some(), is_accepted, "{name} with {credentials}");
    }
    let mut admin = pki.resp(node.resp, Some((&pki, "both"))).unwrap();
    admin.call(&["AUTH", "secret"]).unwrap();
    admin.call(&["ACL", "SETUSER", "default", "resetpass", ">new"]).unwrap();
    let tls = Some(pki.client(Some((&pki, "both"))));
    assert_eq!(call(node.grpc, tls, "/raftkv.report.v1.Reports/GetReport").await, None);
}

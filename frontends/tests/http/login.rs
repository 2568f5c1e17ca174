//! Credentials on a node that has not applied the cluster's first user.

use std::sync::Arc;

use raftkv_frontends::access::{Access, Settings};
use raftkv_frontends::backend::Store;
use raftkv_frontends::http::Options;
use raftkv_frontends::{Error, Role, Routing};
use raftkv_storage::keyspace::acl::{Change, Operation, Rules, Users};

use crate::common::{sent, status_of};
use crate::http_support::{Memory, Server, node, request};

/// `app:a`.
const CREDENTIALS: &str = "authorization: Basic YXBwOmE=";
const REQUESTS: [(&str, &str, &str); 4] = [
    ("PUT", "/kv/a", r#"{"value":"v"}"#),
    ("POST", "/txn", r#"{"success":[{"op":"put","key":"a","value":"v"}]}"#),
    ("POST", "/command", r#"["SET","a","v"]"#),
    ("POST", "/upstash", r#"["SET","a","v"]"#),
];

async fn node_without_users(role: Role) -> Server {
    let kv = Memory::new();
    kv.upgrade().await;
    kv.set_access(Access::new(Settings::default(), Arc::default()).unwrap());
    kv.set_routing(Routing::Forward);
    kv.change(|cluster| {
        (cluster.role, cluster.leader) = (role, (role == Role::Leader).then_some(cluster.node));
    });
    Server::on(kv, Options::default()).await
}

#[tokio::test]
async fn follower_checks_credentials_against_users_that_arrive_during_the_read_barrier() {
    assert_checks_late_users(Role::Follower).await;
}

#[tokio::test]
async fn new_leader_checks_credentials_against_users_from_an_earlier_term() {
    assert_checks_late_users(Role::Leader).await;
}

async fn assert_checks_late_users(role: Role) {
    for (method, target, body) in REQUESTS {
        let server = node_without_users(role).await;
        let _commands = server.kv.serve_commands();
        server.kv.hold(true);
        let mut client = sent(&server, request(method, target, &[CREDENTIALS], body)).await;
        // The upgrade was the first call.
        server.kv.called(2).await;
        let user = Change::seed(Operation::Set(b"app".to_vec(), Rules::only_password(b"other")));
        server.kv.access().set_applied(Arc::new(Users::default().with(&user).unwrap().0));
        server.kv.change(|cluster| cluster.leader = cluster.leader.or(Some(node("B"))));
        server.kv.hold(false);
        assert_eq!(&client.response().await[9..12], "401", "{target}");
    }
}

#[tokio::test]
async fn established_leader_ignores_credentials_without_a_read_barrier() {
    let server = node_without_users(Role::Leader).await;
    server.kv.access().set_applied_term(server.kv.cluster().borrow().term);
    server.kv.fail_after(1, Error::NoLeader);
    let (method, target, body) = REQUESTS[0];
    let response = server.ask(request(method, target, &[CREDENTIALS], body)).await;
    assert_eq!(status_of(&response), "200");
}

#[tokio::test]
async fn credentials_do_not_change_the_errors_of_a_cluster_without_users() {
    for (error, status) in
        [(Error::NotLeader { leader: node("B") }, "409"), (Error::NoLeader, "503")]
    {
        let server = node_without_users(Role::Follower).await;
        server.kv.set_routing(Routing::Redirect);
        server.kv.answer(Err(error));
        for (method, target, body, expected) in [
            ("PUT", "/kv/a", r#"{"value":"v"}"#, status),
            ("GET", "/kv?prefix=a", "", status),
            ("PUT", "/kv/a", "{", "400"),
            ("GET", "/kv?limit=0", "", "400"),
        ] {
            let response = server.ask(request(method, target, &[CREDENTIALS], body)).await;
            assert_eq!(status_of(&response), expected, "{method} {target} {body}");
        }
    }
}

#[tokio::test]
async fn request_does_not_run_as_default_after_its_read_barrier_failed() {
    let server = node_without_users(Role::Follower).await;
    server.kv.set_routing(Routing::Redirect);
    server.kv.answer(Err(Error::NoLeader));
    let (method, target, body) = REQUESTS[0];
    let request = request(method, target, &[CREDENTIALS], body);
    let (start, last_byte) = request.split_at(request.len() - 1);
    let mut client = sent(&server, start).await;
    server.kv.called(2).await;
    // The store recovers before the body is complete.
    server.kv.fail_after(1, Error::NoLeader);
    client.send(last_byte).await;
    assert_eq!(&client.response().await[9..12], "503");
}

#[tokio::test]
async fn status_needs_no_leader_despite_credentials() {
    let server = node_without_users(Role::Follower).await;
    assert_eq!(&server.get("/status", &[CREDENTIALS]).await[9..12], "200");
}

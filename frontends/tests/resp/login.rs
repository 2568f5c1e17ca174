//! Logins without a password: while the cluster's first one is applied, and from another host.

use std::sync::Arc;

use raftkv_frontends::access::{Access, Settings};
use raftkv_frontends::backend::Store;
use raftkv_storage::keyspace::acl::{Change, DEFAULT_USER, Operation, Rules, Users};
use raftkv_test_mock::http::{Memory, patiently};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use crate::conversation::connect;

/// Connects, applies a password for `default`, and returns the reply to the next command.
async fn reply_after_first_password(has_applied_own_term: bool) -> String {
    let kv = Memory::new();
    kv.set_access(Access::new(Settings::default(), Arc::default()).unwrap());
    let term = kv.cluster().borrow().term;
    kv.access().set_applied_term(if has_applied_own_term { term } else { term - 1 });
    let mut client = BufReader::new(connect(&kv.serve_commands(), 4096).0);
    let mut ping = async || {
        let mut reply = String::new();
        client.write_all(b"PING\r\n").await.unwrap();
        patiently(client.read_line(&mut reply)).await.unwrap();
        reply
    };
    assert_eq!(ping().await, "+PONG\r\n");
    let password = Change::seed(Operation::Set(DEFAULT_USER.to_vec(), Rules::only_password(b"x")));
    kv.access().set_applied(Arc::new(Users::default().with(&password).unwrap().0));
    ping().await
}

#[tokio::test]
async fn connection_to_an_established_leader_outlives_the_first_password() {
    assert_eq!(reply_after_first_password(true).await, "+PONG\r\n");
}

#[tokio::test]
async fn new_leader_requires_a_password_from_an_earlier_term() {
    let reply = reply_after_first_password(false).await;
    assert!(reply.starts_with("-NOAUTH"), "{reply}");
}

#[tokio::test]
async fn proxys_client_on_another_host_cannot_log_in_as_a_default_user_without_a_password() {
    for (is_remote, expected) in [(0, "@ready\r\n+OK"), (1, "WRONGPASS")] {
        let (kv, settings) =
            (Memory::new(), Settings { is_protected: true, ..Settings::default() });
        kv.set_access(Access::new(settings, Arc::default()).unwrap());
        let (mut client, mut output) = (connect(&kv.serve_commands(), 4096).0, String::new());
        let auth = "RUN 1 0\r\n*3\r\n$4\r\nAUTH\r\n$7\r\ndefault\r\n$3\r\nany\r\n";
        let quit = "RUN 1 0\r\n*1\r\n$4\r\nQUIT\r\n";
        let input = format!("RAFTKV.PROXY 1 - {is_remote} 0\r\n{auth}{quit}");
        client.write_all(input.as_bytes()).await.unwrap();
        patiently(client.read_to_string(&mut output)).await.unwrap();
        assert!(output.contains(expected), "{output}");
    }
}

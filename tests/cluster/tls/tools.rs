//! Credentials of the command-line tools, and `raftkv dev --tls`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, Permit, assert_says, cli, program, run_to_end};

use super::{Pki, start, write};
use crate::export::{clients, contents, fetch};

/// Answers requests with 401, up to the first for `path`. Returns the server's URL, and its thread,
/// which returns the head of that request.
fn refusing_server(path: &'static str) -> (String, std::thread::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let refuse = move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let body = r#"{"error":"unauthorized","message":"no"}"#;
        write!(stream, "HTTP/1.1 401 No\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
        head.join("\n")
    };
    let serve = move || std::iter::repeat_with(refuse).find(|head| head.contains(path)).unwrap();
    (url, std::thread::spawn(serve))
}

#[test]
fn tools_and_join_send_basic_credentials_and_fail_fast() {
    let (url, server) = refusing_server("/shards");
    let error = cli(&["--user", "u", "cluster", "status", "--password=p", "--endpoint", &url]);
    assert_says(&error.unwrap_err(), "check --user");
    assert_says(&server.join().unwrap(), "authorization: Basic dTpw");

    let (url, server) = refusing_server("/cluster/join");
    let cluster = Cluster::stopped(1, &["--join", &url, "--requirepass=p"]);
    let output = run_to_end(cluster.nodes[0].command());
    assert_says(&String::from_utf8_lossy(&output.stderr), "refused this node");
    assert_says(&server.join().unwrap(), "authorization: Basic ZGVmYXVsdDpw");
}

#[test]
fn errors_and_help_never_show_a_password() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = format!("serve --config={}", file.path().display());
    for (args, toml) in [
        ("serve --help", ""),
        ("cluster status --help", ""),
        ("dev --requirepass my hunter2", ""),
        ("cluster --password my hunter2 status", ""),
        ("cluster status --endpoint=https://u:hunter2@a", ""),
        (&config, "requirepass = hunter2"),
        (&config, "requirepass = '''\nhunter2"),
        (&config, "requirepass = \"hunter2\\n\""),
        (&config, "join = 'u:hunter2@a'"),
    ] {
        std::fs::write(&file, toml).unwrap();
        let mut command = Command::new(program());
        command.envs([("RAFTKV_REQUIREPASS", "hunter2"), ("RAFTKV_PASSWORD", "hunter2")]);
        let output = run_to_end(command.args(args.split(' ')));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!text.is_empty() && !text.contains("hunter2"), "{args} {toml}: {text}");
    }
}

#[needs("curl")]
#[test]
fn dev_creates_certificates_and_says_how_to_connect() {
    let (_permit, dir) = (Permit::shared(), tempfile::tempdir().unwrap());
    let ports =
        ["grpc", "http", "resp"].map(|kind| format!("--{kind}-port={}", crate::dev::port_range()));
    // The time limit ends the output if the cluster never gets ready.
    let mut command = Command::new("timeout");
    command.args(["60", &program(), "dev", "--tls", "--nodes=1", "--requirepass=hunter2"]);
    let mut dev = command.args(ports).current_dir(&dir).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(dev.stdout.take().unwrap()).lines().map(Result::unwrap);
    let lines: Vec<_> = lines.take_while(|line| !line.starts_with("ready")).collect();
    let curl = lines.iter().find_map(|line| line.strip_prefix("  curl ")).map(|args| {
        let args = args.replace("default", "default:hunter2");
        run_to_end(Command::new("curl").arg("-f").args(args.split(' ')).current_dir(&dir))
    });
    let pid = lines.iter().find(|line| line.starts_with("A ")).and_then(|it| it.rsplit(' ').next());
    let node_args = std::fs::read_to_string(format!("/proc/{}/cmdline", pid.unwrap_or_default()));
    let pid = rustix::process::Pid::from_child(&dev);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    dev.wait().unwrap();
    assert!(curl.is_some_and(|output| output.status.success()), "{lines:?}");
    assert!(!node_args.unwrap().contains("hunter2") && !lines.concat().contains("hunter2"));
}

#[test]
fn certs_refuses_a_second_ca_and_a_client_in_place_of_a_node() {
    let pki = Pki::new("A");
    assert_says(&pki.certs("--renew --client A").unwrap_err(), "belongs to a node");
    for file in ["ca.pem", "ca.key"] {
        std::fs::remove_file(pki.path(file)).unwrap();
    }
    assert_says(&pki.certs("B").unwrap_err(), "but no ca.pem");
}

#[needs("redis-cli", "redis-8.8", "valkey-9.1")]
#[test]
fn export_and_redis_cli_fetch_an_rdb_file_over_tls() {
    let pki = Pki::new("A");
    let cluster = start(&pki, 1, &[]);
    let (node, file) = (&cluster.nodes[0], pki.path("dump.rdb"));
    write(&pki, node);
    pki.resp(node.resp, None).unwrap().call(&["SET", "large", &"x".repeat(1 << 20)]).unwrap();
    pki.cli(node, &["export", &file]).unwrap();
    assert_eq!(contents(&std::fs::read(&file).unwrap()).0, ["k", "large"]);
    for client in clients() {
        let help = Command::new(&client).arg("--help").output().unwrap();
        if String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("--tls") {
            let file = fetch(&client, node, &["--tls", "--cacert", &pki.path("ca.pem"), "--rdb"]);
            assert_eq!(contents(&file.unwrap()).0, ["k", "large"]);
        }
    }
}

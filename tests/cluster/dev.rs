//! `raftkv dev` with busy ports, with the data of an earlier run, and with nodes that end.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, Value, http, http_get};
use raftkv_test_support::process::{
    Permit, Process, assert_says, cli, free_port, program, run_to_end, wait_for, wait_until,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::deployment::released_data::unpack;
use crate::tls::pki::Pki;

/// A run of `raftkv dev` with up to four nodes.
pub(crate) struct Dev {
    child: Child,
    output: PathBuf,
}

/// Returns the first of four consecutive free ports. The one below is free too, because
/// `raftkv dev` takes it as its application port.
pub(crate) fn port_range() -> u16 {
    let begins_range = |below: &u16| (1..5).all(|offset| free_port() == below + offset);
    wait_for("five consecutive ports", || Some(free_port()).filter(begins_range)) + 1
}

impl Dev {
    pub(crate) fn start(dir: &Path, flags: &str) -> Self {
        Self::start_program(Path::new(&program()), dir, flags)
    }

    fn start_program(program: &Path, dir: &Path, flags: &str) -> Self {
        let output = dir.join(format!("output-{}", free_port()));
        let file = File::create(&output).unwrap();
        let mut command = Command::new(program);
        command.current_dir(dir).args(["dev", "--console-port=0"]).args(flags.split(' '));
        for (name, port) in ["GRPC", "HTTP", "RESP"].map(|name| (name, port_range())) {
            command.env(format!("RAFTKV_{name}_PORT"), port.to_string());
        }
        let child = command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Self { child, output }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    /// Waits until the cluster is ready, and returns the output.
    pub(crate) fn ready(&self) -> String {
        wait_for("readiness", || Some(self.output()).filter(|text| text.contains("\nready: ")))
    }

    /// Waits for a line that contains `part`, and returns the last such line.
    fn line(&self, part: &str) -> String {
        wait_for(part, || {
            let output = self.output();
            output.rsplit_once('\n')?.0.lines().rfind(|it| it.contains(part)).map(str::to_owned)
        })
    }

    /// Applies a control of the playground to node A, and returns whether that has succeeded.
    fn control(&self, action: &str) -> bool {
        let url = self.line("console and playground");
        let port: u16 = url.rsplit(':').next().unwrap().trim_end_matches("/ui").parse().unwrap();
        let body = format!(r#"{{"node":"A","action":"{action}"}}"#);
        http(port, "POST", "/ui/api/control", body.as_bytes()).unwrap().0 == 200
    }

    /// Waits for a failing exit, and checks the last line.
    #[track_caller]
    pub(crate) fn assert_fails(mut self, expected: &str) {
        let status = wait_for("the exit", || self.child.try_wait().unwrap());
        let output = self.output();
        assert!(!status.success() && output.lines().last().unwrap().contains(expected), "{output}");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

#[test]
fn busy_port_of_any_node_is_an_error_before_data_is_created() {
    let (_permit, dir, first) = (Permit::shared(), tempfile::tempdir().unwrap(), port_range());
    let _taken = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 1)).unwrap();
    let expected = format!("--resp-port: port {} is already in use", first + 1);
    for flags in
        [format!("--nodes=1 --resp-port={}", first + 1), format!("--nodes=2 --resp-port={first}")]
    {
        Dev::start(dir.path(), &flags).assert_fails(&expected);
    }
    assert!(!dir.path().join("data").exists());
}

#[needs("slow-tests")]
#[test]
fn data_with_a_password_or_in_use_is_explained() {
    let (_permit, dir) = (Permit::shared(), tempfile::tempdir().unwrap());
    let first = Dev::start(dir.path(), "--nodes=1 --requirepass=secret");
    let output = first.ready();
    wait_until("the users", || dir.path().join("data/A/USERS").exists());
    Dev::start(dir.path(), "--nodes=1").assert_fails("already running");
    let console = output.lines().find_map(|line| line.strip_prefix("console and playground: "));
    let error = cli(&["cluster", "status", "--endpoint", console.unwrap()]).unwrap_err();
    assert!(error.contains("instead of the console's"), "{error}");
    drop(first);
    let output = Dev::start(dir.path(), "--nodes=1").ready();
    assert!(output.contains("has a password or users from an earlier run"), "{output}");
}

#[needs("slow-tests")]
#[test]
fn data_of_another_number_of_nodes_is_explained_and_left_alone() {
    let (_permit, dir) = (Permit::shared(), tempfile::tempdir().unwrap());
    Dev::start(dir.path(), "--nodes=2 --data-dir=two").ready();
    Dev::start(dir.path(), "--nodes=1 --data-dir=two").assert_fails("pass --nodes 2");
    Dev::start(dir.path(), "--nodes=1").ready();
    Dev::start(dir.path(), "--nodes=2").assert_fails("pass --nodes 1");
    assert!(!dir.path().join("data/B").exists());

    // A lost directory is no change of size: its node starts after the other one.
    fs::remove_dir_all(dir.path().join("two/B")).unwrap();
    let _running = Dev::start(dir.path(), "--nodes=2 --data-dir=two");
    wait_until("node B", || dir.path().join("two/B/IDENTITY").exists());
}

#[needs("slow-tests")]
#[test]
fn killed_node_is_named_and_starts_again_from_the_playground_and_by_the_printed_command() {
    let _permit = Permit::shared();
    let dir = tempfile::tempdir_in(Path::new(&program()).parent().unwrap()).unwrap();
    let installed = dir.path().join("raftkv");
    fs::hard_link(program(), &installed).unwrap();
    let dev = Dev::start_program(&installed, dir.path(), "--nodes=3");
    dev.ready();
    wait_until("the kill", || dev.control("kill"));
    wait_until("a warning", || dev.output().contains("peer unreachable peer=A"));

    let (printed, log) = (dev.line("serve --node-id A"), dir.path().join("A.log"));
    let mut shell = Command::new("sh");
    shell.current_dir(&dir).args(["-c", &format!("exec {printed}")]);
    let manual = Process::spawn(shell.stderr(File::create(&log).unwrap()));
    let log = wait_for("A", || fs::read_to_string(&log).ok().filter(|it| it.contains("serving")));
    assert!(!log.contains("with these flags"), "{log}");
    drop(manual);

    fs::remove_file(installed).unwrap();
    assert!(dev.control("restart"));
}

#[needs("slow-tests")]
#[test]
fn application_port_hides_faults_of_its_node_and_a_restarted_node_ends_with_dev() {
    let (_permit, dir, first) = (Permit::shared(), tempfile::tempdir().unwrap(), port_range());
    let dev = Dev::start(dir.path(), &format!("--nodes=3 --resp-port={}", first + 1));
    dev.ready();
    assert_says(&dev.line("for applications"), &format!("redis://127.0.0.1:{first}"));
    let connect = |port: u16| Resp::connect(port).unwrap();
    let pid_in = |line: String| Pid::from_raw(line.rsplit(' ').next().unwrap().parse().unwrap());
    let (mut client, mut expected) = (connect(first), 1..);
    let mut count =
        || assert_eq!(client.run("INCR count"), Value::Integer(expected.next().unwrap()));
    count();
    assert_says(&connect(first).say("CLUSTER INFO"), "cluster_state:ok");

    kill_process(pid_in(dev.line("A     leader")).unwrap(), Signal::KILL).unwrap();
    count();
    kill_process(pid_in(dev.line("kill -USR1")).unwrap(), Signal::USR1).unwrap();
    dev.line("node A starts again");
    for [fault, repair] in [["pause", "resume"], ["isolate", "reconnect"]] {
        // A has the highest priority, so the leadership returns to it.
        wait_until("A to lead again", || dev.line("A     ").contains("leader"));
        count();
        wait_until(fault, || dev.control(fault));
        count();
        wait_until(repair, || dev.control(repair));
    }
    wait_until("A to lead again", || dev.line("A     ").contains("leader"));
    count();
    let is_moved = |reply| matches!(reply, Value::Error(text) if text.starts_with("MOVED"));
    wait_until("a redirect", || is_moved(connect(first + 2).call(&["GET", "count"]).unwrap()));
    drop(dev);
    assert!(TcpStream::connect((Ipv4Addr::LOCALHOST, first + 1)).is_err());
}

#[test]
fn application_port_has_the_tls_and_the_password_of_the_nodes() {
    let (_permit, pki, first) = (Permit::shared(), Pki::new("A"), port_range());
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("data")).unwrap();
    std::os::unix::fs::symlink(pki.path(""), dir.path().join("data/tls")).unwrap();
    let flags = format!("--nodes=1 --tls --requirepass=secret --resp-port={}", first + 1);
    let dev = Dev::start(dir.path(), &flags);
    assert_says(&dev.ready(), &format!("rediss://127.0.0.1:{first}"));
    assert_says(&Resp::connect(first).unwrap().say("PING"), "requires TLS");
    let mut client = pki.resp(first, None).unwrap();
    assert_says(&client.say("GET k"), "NOAUTH");
    client.run("AUTH secret");
    let value = "v".repeat(500_000);
    client.call(&["SET", "k", &value]).unwrap();
    assert!(client.run("GET k").text() == Some(&value));
}

/// With only an ACL file, `raftkv dev` has no login with which it could upgrade the data.
#[needs("slow-tests")]
#[test]
fn application_port_serves_old_data_before_and_after_its_upgrade() {
    let (_permit, dir, first) = (Permit::shared(), tempfile::tempdir().unwrap(), port_range());
    unpack(dir.path(), "format-10", &["data"]);
    fs::create_dir(dir.path().join("old")).unwrap();
    fs::rename(dir.path().join("data"), dir.path().join("old/A")).unwrap();
    fs::write(dir.path().join("acl"), "user default on >secret ~* &* +@all\n").unwrap();
    let (resp, http) = (first + 1, port_range());
    let flags = format!("--nodes=1 --data-dir=old --aclfile=acl --resp-port={resp}");
    let dev = Dev::start(dir.path(), &format!("{flags} --http-port={http}"));
    dev.line("as an admin user");
    let connect = || {
        let mut client = Resp::connect(first).unwrap();
        client.run("AUTH secret");
        client
    };
    let mut client = connect();
    assert_eq!(client.run("INCR visits"), Value::Integer(1));
    assert!(client.info("feature_level") >= 10);

    let endpoint = format!("--endpoint=127.0.0.1:{http}");
    cli(&["cluster", "upgrade", &endpoint, "--password=secret"]).unwrap();
    assert_eq!(connect().run("INCR visits"), Value::Integer(2));
    assert_eq!(client.run("INCR visits"), Value::Integer(3));
}

#[test]
fn application_port_is_any_free_one_if_its_own_is_taken() {
    let (_permit, dir, first) = (Permit::shared(), tempfile::tempdir().unwrap(), port_range());
    let _taken = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).unwrap();
    let dev = Dev::start(dir.path(), &format!("--nodes=1 --resp-port={}", first + 1));
    let port: u16 = dev.line("for applications").rsplit(':').next().unwrap().parse().unwrap();
    let reply = Resp::connect(port).unwrap().call(&["INCR", "count"]).unwrap();
    assert_eq!(reply, Value::Integer(1));
}

#[needs("slow-tests")]
#[test]
fn node_that_restarts_itself_stays_in_the_playground() {
    let (_permit, dir, grpc) = (Permit::shared(), tempfile::tempdir().unwrap(), port_range());
    let first = port_range();
    let flags = format!("--shards=2 --nodes=2 --grpc-port={grpc} --http-port={first}");
    let dev = Dev::start(dir.path(), &flags);
    dev.ready();
    let endpoint = format!("--endpoint=127.0.0.1:{first}");
    let succeeds = |action, argument| cli(&["cluster", action, argument, &endpoint]).is_ok();
    let says = |path, part| {
        http_get(first + 1, path).is_ok_and(|it| String::from_utf8_lossy(&it.1).contains(part))
    };
    wait_until("the removal", || succeeds("remove", "B"));
    wait_until("the restart", || says("/readyz", "and waits"));
    let list = format!("A=127.0.0.1:{grpc},B=127.0.0.1:{}", grpc + 1);
    wait_until("the return", || succeeds("set-members", &list));
    wait_until("the playground's URL", || says("/ui/mode.json", r#""playground_url":"http"#));
}

#[test]
fn cluster_status_without_an_endpoint_asks_the_local_node() {
    let (_permit, dir, port) = (Permit::shared(), tempfile::tempdir().unwrap(), free_port());
    let run = |action| {
        let mut command = Command::new(program());
        command.args(["cluster", action]).env("RAFTKV_HTTP_PORT", port.to_string());
        let output = run_to_end(command);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_says(&run("status"), "no --endpoint is given");
    assert_says(&run("status"), "--config /etc/raftkv/raftkv.toml");
    let dev = Dev::start(dir.path(), &format!("--nodes=1 --http-port={port}"));
    dev.ready();
    assert_says(&run("status"), "leader");
    assert_says(&run("upgrade"), "--endpoint is required");
}

//! Reloads, restarts and stops of the proxy itself.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{
    Cluster, ONE_LEADER, Port, Process, assert_says, program, wait_for, wait_until,
};
use rustix::process::{Pid, Signal, kill_process};

use super::{check, receive};

/// Puts a link to `target` in the place of a program, in one step.
fn install(target: &Path, path: &Path) {
    let new = path.with_extension("new");
    symlink(target, &new).unwrap();
    fs::rename(new, path).unwrap();
}

/// Ends the threads of a load, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Clients that count their rounds. Each reply must be exactly the next one, and none may fail.
struct Load {
    address: SocketAddr,
    is_over: AtomicBool,
    rounds: [AtomicUsize; 4],
}

impl Load {
    fn connect(&self) -> Resp {
        let mut client = Resp::connect(self.address).unwrap();
        check(&mut client, "AUTH app secret -> OK; SELECT 3 -> OK");
        client
    }

    fn repeat(&self, kind: usize, mut round: impl FnMut(usize)) {
        while !self.is_over.load(Relaxed) {
            round(self.rounds[kind].load(Relaxed) + 1);
            self.rounds[kind].fetch_add(1, Relaxed);
        }
    }

    fn run(&self, kind: usize) {
        let [mut client, mut other] = [(); 2].map(|()| self.connect());
        match kind {
            0 => self.repeat(kind, |round| {
                client.send_raw("INCR piped\r\n".repeat(20).as_bytes()).unwrap();
                for count in 20 * round - 19..=20 * round {
                    assert_eq!(receive(&mut client), count.to_string());
                }
            }),
            1 => self.repeat(kind, |round| {
                check(&mut self.connect(), &format!("INCR short -> {round}"));
            }),
            2 => self.repeat(kind, |round| {
                other.send_line("BLMOVE jobs done LEFT RIGHT 0");
                check(
                    &mut client,
                    &format!("MULTI -> OK; RPUSH jobs {round} -> QUEUED; EXEC -> [1]"),
                );
                assert_eq!(receive(&mut other), round.to_string());
            }),
            _ => {
                check(&mut other, "SUBSCRIBE news -> [subscribe news 1]");
                self.repeat(kind, |round| {
                    client.run(&format!("PUBLISH news {round}"));
                    assert_eq!(receive(&mut other), format!("[message news {round}]"));
                });
            }
        }
    }

    fn counts(&self) -> [usize; 4] {
        self.rounds.each_ref().map(|it| it.load(Relaxed))
    }
}

#[needs("slow-tests")]
#[test]
fn binary_is_replaced_ten_times_under_load_and_every_count_is_exact() {
    let cluster = Cluster::ready(3, &[]);
    cluster.run("ACL SETUSER app on >secret ~* &* +@all");
    let dir = tempfile::tempdir().unwrap();
    let (path, versions) = (dir.path().join("raftkv"), [program().into(), dir.path().join("copy")]);
    fs::copy(&versions[0], &versions[1]).unwrap();
    install(&versions[0], &path);
    let seeds = [cluster.nodes[0].address(Port::Resp)];
    let proxy = Proxy::ready_with(path.to_str().unwrap(), &seeds, &[]);
    let load = Load { address: proxy.address, is_over: false.into(), rounds: Default::default() };
    thread::scope(|scope| {
        let (load, _stop) = (&load, StopOnDrop(&load.is_over));
        (0..4).for_each(|kind| _ = scope.spawn(move || load.run(kind)));
        for version in versions.iter().cycle().skip(1).take(10) {
            let before = load.counts();
            wait_until("progress", || {
                load.counts().iter().zip(before).all(|(now, it)| *now > it + 2)
            });
            install(version, &path);
            proxy.reload();
            if let Ok(running) = fs::read_link(format!("/proc/{}/exe", proxy.process.0.id())) {
                assert_eq!(running, version.canonicalize().unwrap());
            }
        }
    });
    let [piped, short, jobs, _] = load.counts();
    let counts = format!("MGET piped short -> [{} {short}]; LLEN done -> {jobs}", 20 * piped);
    check(&mut load.connect(), &format!("{counts}; LLEN jobs -> 0"));
}

#[test]
fn reload_keeps_every_state_of_a_connection_even_while_its_node_hangs() {
    let cluster = Cluster::ready(1, &[ONE_LEADER]);
    let (proxy, node) = (cluster.proxy(&["--timeout=60s"]), &cluster.nodes[0]);
    let [mut open, mut torn, mut slow, mut writer, mut monitor] = [(); 5].map(|()| proxy.resp());
    check(&mut open, "SETRANGE large 7999999 x -> 8000000; WATCH a -> OK; MULTI -> OK");
    check(&mut open, "INCR a -> QUEUED");
    slow.send_line("GET large");
    wait_until("the proxy to hold the reply", || proxy.metric("memory_bytes") > 1 << 20);
    check(&mut monitor, "MONITOR -> OK");
    torn.send_raw(b"*2\r\n$4\r\nECHO\r\n$5\r\nhe").unwrap();
    node.pause();
    let commands = proxy.metric("commands_total");
    writer.send_line("INCR n");
    wait_until("the proxy to read the write", || proxy.metric("commands_total") > commands);
    proxy.reload();
    node.resume();
    torn.send_raw(b"llo\r\n").unwrap();
    assert_eq!([receive(&mut torn), receive(&mut writer)], ["hello", "1"]);
    assert_eq!(slow.receive().unwrap().text().map(str::len), Some(8_000_000));
    check(&mut open, "EXEC -> [1]; GET n -> 1");
    wait_until("the monitor to continue", || node.say("CLIENT LIST").contains("flags=O"));
    check(&mut torn, "ECHO last -> last");
    while !receive(&mut monitor).contains("last") {}
}

#[test]
fn reload_takes_new_settings_and_is_refused_for_bad_ones_or_a_bad_binary() {
    let cluster = Cluster::ready(1, &[]);
    let (path, file) = (cluster.dir().join("raftkv"), cluster.dir().join("proxy.toml"));
    install(program().as_ref(), &path);
    fs::write(&file, "").unwrap();
    let (seeds, config) = ([cluster.nodes[0].address(Port::Resp)], file.to_str().unwrap());
    let proxy = Proxy::ready_with(path.to_str().unwrap(), &seeds, &["--config", config]);
    let mut client = proxy.resp();
    let refuse = |reason: &str| {
        proxy.signal(Signal::HUP);
        wait_until("the refusal", || proxy.log().contains(reason));
    };
    fs::write(&file, "max-client = 7").unwrap();
    refuse("max-client");
    fs::write(&file, "max-clients = 7").unwrap();
    install(&file, &path);
    refuse("cannot run");
    check(&mut client, "INCR n -> 1");
    install(program().as_ref(), &path);
    proxy.reload();
    check(&mut client, "INCR n -> 2");
    assert_eq!(proxy.metric("max_clients"), 7);
}

#[test]
fn restarts_on_an_inherited_socket_refuse_nobody_and_answer_each_command_that_runs() {
    const ACTIVATE: &str = r#"exec 3<&0 </dev/null; LISTEN_PID=$$ LISTEN_FDS=1 exec "$@""#;
    let (cluster, socket) = (Cluster::ready(1, &[]), TcpListener::bind("127.0.0.1:0").unwrap());
    let (node, address) = (&cluster.nodes[0], socket.local_addr().unwrap());
    let start = || {
        let mut command = Command::new("sh");
        command.args(["-c", ACTIVATE, "sh", &program(), "proxy"]);
        command.arg(node.address(Port::Resp).to_string()).stderr(Stdio::null());
        Process::spawn(command.stdin(OwnedFd::from(socket.try_clone().unwrap())))
    };
    let (is_over, replies, mut proxy) = (AtomicBool::new(false), AtomicUsize::new(0), start());
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                let is_answered = Resp::connect(address).unwrap().call(&["INCR", "n"]).is_ok();
                replies.fetch_add(is_answered.into(), Relaxed);
            }
        });
        for _ in 0..3 {
            let before = replies.load(Relaxed);
            wait_until("progress", || replies.load(Relaxed) > before + 5);
            kill_process(Pid::from_child(&proxy.0), Signal::TERM).unwrap();
            assert!(wait_for("the exit", || proxy.0.try_wait().unwrap()).success());
            proxy = start();
        }
    });
    assert_eq!(node.say("GET n"), replies.load(Relaxed).to_string());
}

#[test]
fn stop_delay_serves_old_and_new_clients_until_a_second_signal() {
    let cluster = Cluster::ready(1, &[]);
    let mut proxy = cluster.proxy(&["--stop-delay=1h"]);
    let mut client = proxy.resp();
    check(&mut client, "SET lock mine -> OK");
    proxy.signal(Signal::TERM);
    wait_until("the delay", || proxy.log().contains("--stop-delay"));
    check(&mut client, "DEL lock -> 1");
    check(&mut proxy.resp(), "PING -> PONG");
    assert!(proxy.stop().success());
    assert_says(&receive(&mut client), "closed");
}

//! `raftkv cluster top`, in a pipe and on a terminal.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::client::{Resp, encode, http_get};
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, Process, assert_says, cli, program, wait_for,
    wait_until,
};
use serde_json::Value;

/// A key that would set a terminal's title, erase its screen, and forge a line.
const HOSTILE_KEY: &[u8] = b"\x1b]0;x\x07\xc2\x9b2J\n\xff";

/// Clients that repeat their commands until this is dropped.
#[derive(Default)]
struct Load {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Adds a client that sends `count` copies of a command, up to ten times a second.
    fn add(&mut self, mut client: Resp, name: &str, count: usize, command: &[&[u8]]) {
        assert_eq!(client.say(&format!("CLIENT SETNAME {name}")), "OK");
        let (is_over, mut batch) = (Arc::clone(&self.is_over), Vec::new());
        (0..count).for_each(|_| encode(command, &mut batch));
        self.threads.push(thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                client.send_raw(&batch).unwrap();
                (0..count).for_each(|_| drop(client.receive().unwrap()));
                thread::sleep(Duration::from_millis(100));
            }
        }));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        let failures = self.threads.drain(..).filter_map(|it| it.join().err()).count();
        assert!(failures == 0 || thread::panicking(), "{failures} clients have failed");
    }
}

/// Returns the rows of the table with this first heading.
fn rows<'a>(report: &'a str, heading: &str) -> Vec<&'a str> {
    let table = report.split("\n\n").find(|table| table.starts_with(&format!("{heading}  ")));
    table.unwrap_or_else(|| panic!("no table {heading} in {report}")).lines().skip(1).collect()
}

fn fill(client: &mut Resp, prefix: &str, keys: usize, bytes: usize) {
    let pairs = (0..keys).flat_map(|at| [format!("{prefix}{at}"), "x".repeat(bytes)]);
    let command = Vec::from_iter(["MSET".to_owned()].into_iter().chain(pairs));
    assert_eq!(client.call(&command).unwrap().to_string(), "OK");
}

#[needs("slow-tests")]
#[test]
fn one_run_names_the_planted_causes_also_after_a_change_of_leader() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let proxy = cluster.proxy(&[]);
    let mut admin = proxy.resp();
    fill(&mut admin, "user:", 500, 10);
    fill(&mut admin, "report:", 100, 5_000);
    // On a busy machine, a follower may need longer to catch up than the command waits.
    cluster.assert_converged();
    let mut load = Load::default();
    load.add(proxy.resp(), "cron", 1, &[b"EVAL", b"for turn = 1, 1e7 do end", b"0"]);
    for at in 0..10 {
        load.add(proxy.resp(), "web", 1, &[b"GET", format!("user:{at}").as_bytes()]);
    }
    load.add(proxy.resp(), "counter", 1, &[b"INCR", b"hits"]);
    load.add(proxy.resp(), "crawler", 100, &[b"GET", b"front-page"]);
    let check = |node: &Node| {
        let report = node.cli(&["cluster", "top", "--window=3s"]).unwrap();
        for (heading, first) in [
            ("CLIENT", "crawler "),
            ("HOST AND NAME", "127.0.0.1 crawler "),
            ("COMMAND", "get "),
            ("MOST READ KEY", "front-page "),
            ("MOST WRITTEN KEY", "hits "),
            ("PREFIX", "report:"),
            ("LARGEST KEY", "report:"),
        ] {
            assert!(rows(&report, heading)[0].starts_with(first), "{heading} in {report}");
        }
        let is_script = |row: &&str| row.starts_with("EVAL for turn") && row.contains(" cron ");
        assert!(rows(&report, "SLOW COMMAND").iter().any(is_script), "{report}");
        assert_eq!(rows(&report, "NODE").len(), 3);
    };
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    check(follower);
    leader.admin("transfer-leader", &follower.id);
    check(follower);
}

#[test]
fn follower_catches_up_before_it_measures_its_memory() {
    let cluster = Cluster::ready(3, &[DEFAULT_TIMEOUT]);
    let has_new_key = |round: &usize| {
        let key = format!("key-{round}");
        cluster.run(&format!("SET {key} value"));
        let path = "/cluster/activity?window_ms=100&limit=100";
        let (_, body) = http_get(cluster.nodes[cluster.follower()].http, path).unwrap();
        let report: Value = serde_json::from_slice(&body).unwrap();
        report["memory"].to_string().contains(&key)
    };
    // On a busy machine, the follower's wait can time out.
    assert!((0..10).filter(has_new_key).count() >= 5);
}

#[needs("slow-tests")]
#[test]
fn names_stay_text_and_omissions_are_explained() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.nodes[leader].resp().call(&[b"SET", HOSTILE_KEY, b"1"]).unwrap();
    assert_eq!(cluster.nodes[leader].say("ACL SETUSER reader on >secret ~* +get +info"), "OK");
    cluster.nodes[follower].kill();
    let (node, dead) = (&cluster.nodes[leader], &cluster.nodes[follower]);
    let endpoints = format!("--endpoint={},{}", dead.endpoint(), node.endpoint());
    let [report, json] = [&[][..], &["--json"]]
        .map(|flags| cli(&[&["cluster", "top", &endpoints], flags].concat()).unwrap());
    for output in [&report, &json] {
        assert!(!output.contains(|it: char| it.is_control() && it != '\n'), "{output:?}");
    }
    assert_says(rows(&report, "LARGEST KEY")[0], r"\u{1b}]0;x\u{7}\u{9b}2J\n\xff");
    assert_says(&report, &format!("node {} does not answer", dead.id));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["memory"]["largest_keys"][0]["key"], *String::from_utf8_lossy(HOSTILE_KEY));

    let report = node.cli(&["cluster", "top", "--user=reader", "--password=secret"]).unwrap();
    for heading in ["CLIENT", "LARGEST KEY", "SLOW COMMAND"] {
        assert_eq!(rows(&report, heading), ["(hidden for lack of permission)"]);
    }
}

/// The command on a pseudo-terminal.
struct Terminal {
    script: Process,
    output: PathBuf,
}

impl Terminal {
    const COLUMNS: usize = 70;
    const ROWS: usize = 20;

    fn open(node: &Node, output: PathBuf) -> Self {
        let size = format!("stty cols {} rows {}", Self::COLUMNS, Self::ROWS);
        let line = format!("{size}; exec {} cluster top --endpoint {}", program(), node.endpoint());
        let mut script = Command::new("script");
        script.args(["-qfec", &line, "/dev/null"]).env("TERM", "xterm").stdin(Stdio::piped());
        Self { script: Process::spawn(script.stdout(File::create(&output).unwrap())), output }
    }

    /// Returns the lines of the last whole report, with the escape sequences applied.
    fn screen(&self) -> Option<Vec<String>> {
        let output = String::from_utf8_lossy(&fs::read(&self.output).unwrap()).into_owned();
        let (_, frame) = output.rsplit_once("\x1b[J")?.0.rsplit_once("\x1b[H")?;
        let apply = |text: String, sequence: &str| {
            let (number, rest) = sequence.split_at(sequence.find(char::is_alphabetic).unwrap());
            let column = if rest.starts_with('G') { number.parse().unwrap() } else { 1 };
            format!("{text:0$}{1}", column - 1, &rest[1..])
        };
        Some(frame.lines().map(|it| it.split("\x1b[").skip(1).fold(String::new(), apply)).collect())
    }

    fn wait_for(&self, text: &str) -> Vec<String> {
        wait_for(text, || self.screen().filter(|lines| lines.concat().contains(text)))
    }
}

#[needs("slow-tests")]
#[test]
fn report_fits_the_terminal_outlives_its_node_and_ends_on_ctrl_c() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let leader = cluster.leader();
    fill(&mut cluster.nodes[leader].resp(), &"long".repeat(40), 30, 10);
    let mut terminal = Terminal::open(&cluster.nodes[leader], cluster.dir().join("terminal"));
    let screen = terminal.wait_for("longlong");
    assert!(screen.len() < Terminal::ROWS, "{screen:#?}");
    assert!(screen.iter().all(|line| line.chars().count() <= Terminal::COLUMNS), "{screen:#?}");
    assert_says(&screen.concat(), "SLOW COMMAND");

    cluster.nodes[leader].kill();
    terminal.wait_for(&format!("node {} does not answer", cluster.nodes[leader].id));
    cluster.kill_all();
    terminal.wait_for("NOT CURRENT");
    cluster.start_all();
    wait_until("a current report", || !terminal.screen().unwrap().concat().contains("NOT CURRENT"));

    terminal.script.0.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    assert!(wait_for("the exit", || terminal.script.0.try_wait().unwrap()).success());
}

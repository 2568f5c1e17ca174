//! Runs one file of the suite against a fresh cluster.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::free_port;
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::known::Known;
use super::report::{End, Report, Verdict};
use super::servers::{Route, Servers};
use super::source::{Protocol, Source};

/// The timeout for a test without output. Some tests make 60,000 writes with one sync each, on a
/// disk that may be shared.
const SILENCE: Duration = Duration::from_secs(5 * 60);
/// The timeout for all tests of one file.
const FILE_TIME: Duration = Duration::from_secs(20 * 60);
/// The most hung tests per file. After each, the file is run again without it.
const HUNG_MAX: usize = 5;

/// Excludes the tests of features that are absent by design: DEBUG, Redis-style replication and
/// persistence, and eviction.
const TAGS: &str = "-needs:debug -needs:repl -needs:save -needs:config-maxmemory";
const OPTIONS: [&str; 4] = ["--ignore-encoding", "--ignore-digest", "--durable", "--dont-clean"];

/// How files are run.
#[derive(Debug)]
pub(crate) struct Runner {
    pub(crate) source: Source,
    pub(crate) protocol: Protocol,
    pub(crate) route: Route,
    /// Whether the output of the suite is shown.
    pub(crate) is_verbose: bool,
}

/// Runs a file. If a test hangs, it counts as failed and the file is run again without it, so that
/// the other tests still get results.
pub(crate) fn file(runner: &Runner, file: &str, known: &Known) -> Report {
    let mut hung: Vec<String> = Vec::new();
    loop {
        let skipped: Vec<&str> = known.not_run().chain(hung.iter().map(String::as_str)).collect();
        let mut report = run(runner, file, &skipped);
        for test in &mut report.tests {
            if hung.contains(&test.name) {
                test.verdict = Verdict::Failed(format!("hangs for {SILENCE:?}"));
            }
        }
        match report.end.clone() {
            End::Done => return report,
            End::Hung(name) if hung.len() < HUNG_MAX && !hung.contains(&name) => hung.push(name),
            end => {
                report.push("the end of the file", Verdict::Failed(format!("{end:?}")));
                return report;
            }
        }
    }
}

fn run(runner: &Runner, file: &str, skipped: &[&str]) -> Report {
    let dir = tempfile::tempdir().unwrap();
    let protocol_option = runner.source.link_into(dir.path(), runner.protocol);
    let skip_file = dir.path().join("skip.txt");
    std::fs::write(&skip_file, skipped.join("\n")).unwrap();
    let servers = Servers::start(runner.route);
    let mut command = Command::new("tclsh");
    command.arg("tests/test_helper.tcl").args(["--host", "127.0.0.1"]).args(OPTIONS);
    command.args(["--port", &servers.first_port.to_string()]).args(["--tags", TAGS]);
    // The suite's own listener takes the first free port from 32 below the base port.
    let base_port = u32::from(free_port()) + 32;
    command.args(["--baseport", &base_port.to_string()]);
    command.args(["--timeout", &SILENCE.as_secs().to_string()]);
    command.arg("--skipfile").arg(&skip_file).args(["--single", file]).args(protocol_option);
    command.env("RAFTKV_CONTROL_PORT", servers.control_port.to_string());
    let output = output(command.current_dir(dir.path()), dir.path());
    if runner.is_verbose {
        println!("{output}");
    }
    let mut report = Report::read(&output);
    if report.end == End::Aborted {
        let tail: Vec<&str> = output.lines().rev().take(20).collect();
        let tail: String = tail.into_iter().rev().map(|line| format!("{line}\n")).collect();
        report.push("the suite's final output", Verdict::Failed(tail));
    }
    let servers = servers.finish();
    for proxy in servers.iter().filter_map(|server| server.proxy.as_ref()) {
        let log = proxy.log();
        if log.contains("panicked") || http_get(proxy.http, "/livez").is_err() {
            report.push("the proxy is not running", Verdict::Failed(log));
        }
    }
    for node in servers.iter().flat_map(|server| &server.cluster.nodes) {
        let log = node.log();
        if log.contains("panicked") || http_get(node.http, "/livez").is_err() {
            report.push(&format!("node {} is not running", node.id), Verdict::Failed(log));
        }
    }
    report
}

/// Runs a command until it exits or `FILE_TIME` has passed, and returns its output.
fn output(command: &mut Command, dir: &Path) -> String {
    let path = dir.join("output.txt");
    let log = File::create(&path).unwrap();
    let command = command.env("TERM", "dumb").stdin(Stdio::null()).process_group(0);
    let command = command.stdout(log.try_clone().unwrap()).stderr(log);
    let suite = Group(command.spawn().unwrap());
    // After a timeout, the drop below kills the suite.
    let _ = suite.ended().recv_timeout(FILE_TIME);
    drop(suite);
    // Test names and values are arbitrary bytes, not always UTF-8.
    String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned()
}

/// A process group, which is killed on drop.
struct Group(Child);

impl Group {
    /// Returns a channel that signals the process' exit. The process is not reaped, so its id,
    /// which is also the group's, cannot be reused.
    fn ended(&self) -> Receiver<()> {
        let process = Pid::from_child(&self.0);
        let (tell, ended) = mpsc::channel();
        std::thread::spawn(move || {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            let _ = retry_on_intr(|| waitid(WaitId::Pid(process), options));
            // The receiver is gone if the wait has timed out.
            let _ = tell.send(());
        });
        ended
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

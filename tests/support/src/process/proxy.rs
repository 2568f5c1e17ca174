//! Launcher for `raftkv proxy`, as a process beside a test cluster.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::process::{Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use super::client::{Resp, http_get};
use super::{Cluster, Host, Port, Process, free_port, program, wait_for, wait_until};

/// A running proxy. It is killed on drop.
#[derive(Debug)]
pub struct Proxy {
    pub process: Process,
    /// The address for Redis clients.
    pub address: SocketAddr,
    /// The address of `/livez`, `/readyz` and `/metrics`.
    pub http: SocketAddr,
    /// The file that receives its standard error.
    log: NamedTempFile,
}

impl Cluster {
    /// Starts a proxy that is given only the first running node, and waits until it is ready.
    pub fn proxy(&self, extra: &[&str]) -> Proxy {
        let node = self.nodes.iter().find(|node| node.is_running()).expect("a node runs");
        Proxy::ready(&[node.address(Port::Resp)], extra)
    }
}

impl Proxy {
    /// Starts a proxy on loopback, and waits until a node serves it.
    pub fn ready(nodes: &[impl ToString], extra: &[&str]) -> Self {
        let proxy = Self::start(nodes, extra);
        proxy.wait_for_readiness(true);
        proxy
    }

    /// Starts a proxy on loopback, and waits until it listens. `nodes` are addresses or URLs.
    pub fn start(nodes: &[impl ToString], extra: &[&str]) -> Self {
        Self::start_on(&Host::default(), nodes, extra)
    }

    /// Like [`Proxy::start`], with the address, command prefix and variables of `host`.
    pub fn start_on(host: &Host, nodes: &[impl ToString], extra: &[&str]) -> Self {
        let [address, http] = [(); 2].map(|()| SocketAddr::from((host.address, free_port())));
        let log = NamedTempFile::new().unwrap();
        let words = [host.enter.as_slice(), &[program()]].concat();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg("proxy").args(nodes.iter().map(ToString::to_string));
        command.args([format!("--listen={address}"), format!("--http-listen={http}")]).args(extra);
        if !host.address.is_loopback() || nodes.iter().any(|it| !it.to_string().contains("127.")) {
            // An older program, as the benchmarks may run, would refuse the flag.
            command.env("RAFTKV_PROXY_INSECURE_LISTEN", "true");
        }
        command.envs(host.variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.reopen().unwrap());
        let mut proxy = Self { process: Process::spawn(&mut command), address, http, log };
        wait_until("the proxy to listen", || {
            assert_eq!(proxy.process.0.try_wait().unwrap(), None, "the proxy has exited");
            http_get(http, "/livez").is_ok()
        });
        proxy
    }

    /// Like [`Proxy::ready`], with another program than the one under test.
    pub fn ready_with(program: &str, nodes: &[impl ToString], extra: &[&str]) -> Self {
        let enter = ["sh", "-c", r#"shift; exec "$0" "$@""#, program].map(String::from).to_vec();
        let proxy = Self::start_on(&Host { enter, ..Host::default() }, nodes, extra);
        proxy.wait_for_readiness(true);
        proxy
    }

    /// Sends SIGHUP, and waits until the next program runs.
    pub fn reload(&self) {
        let reloads = || self.log().matches("the proxy has reloaded").count();
        let before = reloads();
        self.signal(Signal::HUP);
        wait_until("the reload", || reloads() > before);
    }

    /// Connects a Redis client.
    pub fn resp(&self) -> Resp {
        Resp::connect(self.address).unwrap()
    }

    /// Waits until `/readyz` answers 200 or, if not `is_ready`, 503.
    pub fn wait_for_readiness(&self, is_ready: bool) {
        let expected = if is_ready { 200 } else { 503 };
        wait_until(&format!("the readiness of the proxy to be {is_ready}"), || {
            http_get(self.http, "/readyz").is_ok_and(|(status, _)| status == expected)
        });
    }

    /// Returns a metric by its name without the prefix `raftkv_proxy_`, such as `moves_total`.
    pub fn metric(&self, name: &str) -> u64 {
        let (_, body) = wait_for("the proxy's metrics", || http_get(self.http, "/metrics").ok());
        let (text, prefix) = (String::from_utf8(body).unwrap(), format!("raftkv_proxy_{name} "));
        let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
        value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }

    /// Asks the process to stop, and waits until it has.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        wait_for("the end of the proxy", || self.process.0.try_wait().unwrap())
    }

    /// Returns what the proxy has logged.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(log) = std::fs::read_to_string(&self.log)
        {
            let tail = log.lines().rev().take(30).collect::<Vec<_>>().join("\n");
            let _ = writeln!(io::stderr(), "--- the proxy's last lines, newest first:\n{tail}");
        }
    }
}

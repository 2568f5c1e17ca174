//! Network namespaces with packet filters: one per node, and one for all clients.
//!
//! ```text
//!   node A ── eth0 ┐              ┌ eth0 ── node C        10.77.0.1 …
//!   node B ── eth0 ┴── switch ────┴ eth0 ── clients       10.77.0.100
//! ```
//!
//! The switch is a bridge in its own namespace, so the host's network is unaffected. Rules match
//! incoming packets by source, so each direction is controlled separately. The kernel may lack
//! netem, so a slow link is made by limiting bandwidth.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use raftkv_test_support::process::{End, Host, Port};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::{Impairment, Links, Map};

/// How the names of all namespaces begin; the process id follows.
const PREFIX: &str = "raftkv-";
/// The `tc` parameters of a slow link: its bandwidth, and the longest queueing delay.
const NARROW: [&str; 7] = ["tbf", "rate", "400kbit", "burst", "4kb", "latency", "300ms"];

/// The namespaces of one run. They are gone when this is dropped.
pub(crate) struct Netns {
    nodes: usize,
    addresses: Vec<[SocketAddr; 3]>,
    /// For each end, the filter rules that were last applied, and whether its bandwidth is limited.
    told: Vec<(String, bool)>,
}

fn name(part: &str) -> String {
    format!("{PREFIX}{}-{part}", std::process::id())
}

fn name_of(end: End) -> String {
    match end {
        End::Node(at) => name(&format!("n{at}")),
        End::Clients => name("clients"),
    }
}

fn address_of(end: End) -> Ipv4Addr {
    match end {
        End::Node(at) => Ipv4Addr::new(10, 77, 0, u8::try_from(at + 1).unwrap()),
        End::Clients => Ipv4Addr::new(10, 77, 0, 100),
    }
}

/// Runs a program with this input. Returns its standard output, or its standard error if it fails.
fn run(words: &[&str], input: &str) -> Result<String, String> {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("{}: {error}", words[0]))?;
    let written = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    let error = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() || written.is_err() {
        return Err(format!("{}: {}", words.join(" "), error.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `ip` with words that are separated by spaces.
fn ip(words: &str) -> Result<String, String> {
    run(&["ip"].into_iter().chain(words.split(' ')).collect::<Vec<_>>(), "")
}

/// Deletes the namespaces that crashed runs have left behind.
fn clean_up() -> Result<(), String> {
    for line in ip("netns list")?.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        let pid = rest.split('-').next().unwrap_or_default();
        if !Path::new("/proc").join(pid).exists() {
            let _ = ip(&format!("netns del {name}"));
        }
    }
    Ok(())
}

impl Netns {
    /// Creates the namespaces, and moves this process into that of the clients. No other thread may
    /// have been started.
    pub(crate) fn new(nodes: usize) -> Result<Self, String> {
        clean_up()?;
        // From here on, dropping `this` deletes the namespaces, also after an error.
        let this = Self { nodes, addresses: Vec::new(), told: vec![Default::default(); nodes + 1] };
        let switch = name("switch");
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add switch type bridge"))?;
        ip(&format!("-n {switch} link set switch up"))?;
        for (at, end) in this.ends().enumerate() {
            let space = name_of(end);
            ip(&format!("netns add {space}"))?;
            ip(&format!("-n {switch} link add port{at} type veth peer name eth0 netns {space}"))?;
            ip(&format!("-n {switch} link set port{at} master switch up"))?;
            ip(&format!("-n {space} address add {}/24 dev eth0", address_of(end)))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!("-n {space} link set lo up"))?;
            filter(end, "")?;
        }
        let clients = Path::new("/var/run/netns").join(name_of(End::Clients));
        let file = std::fs::File::open(&clients).map_err(|error| error.to_string())?;
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| format!("setns: {error}"))?;
        Ok(this)
    }

    /// Returns the machine of a node.
    pub(crate) fn host(&self, at: usize, variables: Vec<(String, String)>) -> Host {
        let end = End::Node(at);
        let enter = ["ip", "netns", "exec", &name_of(end)].map(ToOwned::to_owned).to_vec();
        Host { address: address_of(end), enter, variables }
    }

    /// Sets the addresses at which the nodes listen.
    pub(crate) fn leading_to(mut self, addresses: Vec<[SocketAddr; 3]>) -> Self {
        self.addresses = addresses;
        self
    }

    fn ends(&self) -> impl Iterator<Item = End> + use<> {
        (0..self.nodes).map(End::Node).chain([End::Clients])
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        for end in self.ends() {
            let _ = ip(&format!("netns del {}", name_of(end)));
        }
        let _ = ip(&format!("netns del {}", name("switch")));
    }
}

/// Replaces the filter rules for the incoming packets of an end.
fn filter(at: End, rules: &str) -> Result<(), String> {
    let ruleset = format!(
        "table inet weather\ndelete table inet weather\ntable inet weather {{\n chain arriving {{\n  \
         type filter hook input priority 0;\n{rules} }}\n}}\n"
    );
    run(&["ip", "netns", "exec", &name_of(at), "nft", "-f", "-"], &ruleset).map(drop)
}

fn rules(from: End, impairment: &Impairment) -> String {
    let from = address_of(from);
    let mut rules = String::new();
    if impairment.is_cut {
        rules += &format!("  ip saddr {from} drop;\n");
    }
    if impairment.is_reset {
        rules += &format!("  ip saddr {from} meta l4proto tcp reject with tcp reset;\n");
    }
    if impairment.loss > 0 {
        rules += &format!("  ip saddr {from} numgen random mod 100 < {} drop;\n", impairment.loss);
    }
    rules
}

/// Adds or removes the bandwidth limit on an end's outgoing traffic.
fn narrow(from: End, is_narrow: bool) -> Result<(), String> {
    let space = name_of(from);
    let verb = if is_narrow { "replace" } else { "del" };
    let mut words = vec!["tc", "-n", &space, "qdisc", verb, "dev", "eth0", "root"];
    words.extend(NARROW.iter().filter(|_| is_narrow));
    run(&words, "").map(drop)
}

impl Links for Netns {
    fn describe(&self) -> &'static str {
        "network namespaces and a packet filter"
    }

    fn route(&self, to: usize, port: Port) -> SocketAddr {
        self.addresses[to][port as usize]
    }

    fn set(&mut self, impairment: &Map) {
        for (place, end) in self.ends().enumerate() {
            let arriving = impairment.iter().filter(|((_, to), _)| *to == end);
            let rules: String =
                arriving.map(|((from, _), impairment)| rules(*from, impairment)).collect();
            let is_slow =
                impairment.iter().any(|((from, _), w)| *from == end && !w.delay.is_zero());
            let told = &mut self.told[place];
            if told.0 != rules {
                filter(end, &rules).unwrap();
                told.0 = rules;
            }
            if told.1 != is_slow {
                narrow(end, is_slow).unwrap();
                told.1 = is_slow;
            }
        }
    }
}

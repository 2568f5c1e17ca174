//! Command-line options of the nemesis suite.

use std::time::Duration;

use raftkv_test_support::command_line::{self, Parser};

use super::links::Wanted;
use super::plan::Fault;

const USAGE: &str = "\
usage: cargo test --test system -- nemesis [OPTIONS]

  --nodes N             cluster size, 3 to 9 (default 3)
  --shards N            number of shards, each of --nodes nodes (default 1)
  --minutes N           duration in minutes
  --seconds N           duration in seconds (default 8)
  --operations N        run up to three times as long until N operations have succeeded
  --seed N              seed of the fault schedule (default 1)
  --network KIND        netns (needs root), proxy or auto
  --faults NAME,...     inject only these faults
  --forward             start the nodes with --routing forward
  --scripts             send a third of the RESP operations as Lua scripts
  --membership          also add, promote and remove nodes, and transfer leadership
  --proxy               connect through raftkv proxy, which must hide every fault
  --verbose             print every step
";

/// The default duration, which a plain `cargo test` uses.
const SHORT: Duration = Duration::from_secs(8);

/// The parsed command line.
#[derive(Clone, Debug)]
pub(crate) struct Arguments {
    pub(crate) nodes: usize,
    pub(crate) shards: u16,
    pub(crate) time: Duration,
    /// The minimum number of successful operations.
    pub(crate) operations: u64,
    pub(crate) seed: u64,
    pub(crate) network: Wanted,
    pub(crate) faults: Vec<Fault>,
    /// Whether followers forward requests to the leader.
    pub(crate) forwards: bool,
    /// Whether RESP clients also use Lua scripts.
    pub(crate) uses_scripts: bool,
    /// Whether the members change during the faults.
    pub(crate) changes_members: bool,
    /// Whether RESP clients connect through `raftkv proxy`.
    pub(crate) uses_proxies: bool,
    /// Whether every step is printed.
    pub(crate) is_verbose: bool,
}

impl Arguments {
    /// Returns the command that replays this fault schedule, which depends on both the seed and the
    /// set of enabled faults.
    pub(crate) fn command(&self) -> String {
        let network = format!("{:?}", self.network).to_lowercase();
        let (nodes, seconds, seed) = (self.nodes, self.time.as_secs(), self.seed);
        let mut words =
            format!("--nodes {nodes} --seconds {seconds} --network {network} --seed {seed}");
        if self.shards > 1 {
            words += &format!(" --shards {}", self.shards);
        }
        if self.operations > 0 {
            words += &format!(" --operations {}", self.operations);
        }
        if self.faults != default_faults(self.uses_proxies) {
            words += &format!(" --faults {}", names(&self.faults, ","));
        }
        if self.forwards {
            words += " --forward";
        }
        if self.uses_scripts {
            words += " --scripts";
        }
        if self.changes_members {
            words += " --membership";
        }
        if self.uses_proxies {
            words += " --proxy";
        }
        command_line::replay_command("nemesis", &words)
    }

    fn check(&self) -> Result<(), &'static str> {
        if !(3..=9).contains(&self.nodes) {
            return Err("--nodes must be between 3 and 9");
        }
        // Clients identify a node by one letter.
        if !(1..=26).contains(&(usize::from(self.shards) * self.nodes)) {
            return Err("--shards must be at least 1, with at most 26 nodes in all");
        }
        if self.shards > 1 && (self.forwards || self.changes_members || self.uses_proxies) {
            return Err("--shards excludes --forward, --membership and --proxy");
        }
        Ok(())
    }
}

fn default_faults(uses_proxies: bool) -> Vec<Fault> {
    Fault::ALL.into_iter().filter(|fault| !(uses_proxies && fault.is_of_majority())).collect()
}

fn names(faults: &[Fault], separator: &str) -> String {
    faults.iter().map(|fault| fault.name()).collect::<Vec<_>>().join(separator)
}

/// Parses the command line. Returns `None` if the suite should not run.
pub(crate) fn parse() -> Result<Option<Arguments>, String> {
    let mut arguments = Arguments {
        nodes: 3,
        shards: 1,
        time: SHORT,
        operations: 0,
        seed: 1,
        network: Wanted::Auto,
        faults: Vec::new(),
        forwards: false,
        uses_scripts: false,
        changes_members: false,
        uses_proxies: false,
        is_verbose: false,
    };
    // Without options, the suite runs beside other tests and possibly without root, so it defaults
    // to the proxy network.
    let mut network = None;
    let mut is_asked = false;
    let mut words =
        Parser::new("nemesis", format!("{USAGE}\nfaults: {}", names(&Fault::ALL, ", ")));
    while let Some(word) = words.next() {
        match word.as_str() {
            "--nodes" => arguments.nodes = usize::try_from(words.number(&word)?).unwrap_or(0),
            "--shards" => arguments.shards = u16::try_from(words.number(&word)?).unwrap_or(0),
            "--minutes" => arguments.time = Duration::from_secs(60 * words.number(&word)?),
            "--seconds" => arguments.time = Duration::from_secs(words.number(&word)?),
            "--operations" => arguments.operations = words.number(&word)?,
            "--seed" => arguments.seed = words.number(&word)?,
            "--network" => {
                network = Some(match words.value(&word)?.as_str() {
                    "netns" => Wanted::Netns,
                    "proxy" => Wanted::Proxy,
                    "auto" => Wanted::Auto,
                    other => return Err(words.error(&format!("unknown network {other}"))),
                });
            }
            "--faults" => {
                arguments.faults.clear();
                for name in words.value(&word)?.split(',') {
                    let fault = Fault::ALL.into_iter().find(|fault| fault.name() == name);
                    let unknown = || words.error(&format!("unknown fault {name}"));
                    arguments.faults.push(fault.ok_or_else(unknown)?);
                }
            }
            "--forward" => arguments.forwards = true,
            "--scripts" => arguments.uses_scripts = true,
            "--membership" => arguments.changes_members = true,
            "--proxy" => arguments.uses_proxies = true,
            "--verbose" => arguments.is_verbose = true,
            word if !words.libtest_argument(word)? => return Ok(None),
            _ => continue,
        }
        is_asked = true;
    }
    arguments.check().map_err(|reason| words.error(reason))?;
    if arguments.faults.is_empty() {
        arguments.faults = default_faults(arguments.uses_proxies);
    }
    arguments.network = network.unwrap_or(if is_asked { Wanted::Auto } else { Wanted::Proxy });
    Ok(Some(arguments))
}

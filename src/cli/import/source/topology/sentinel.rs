//! Asks Sentinels for the current master. The answer with the highest configuration epoch wins.

use anyhow::{Context, bail};
use raftkv_api_client::printable;

use super::layout::{Layout, Shard};
use super::probes::{Probes, SERVERS_MAX};
use crate::import::source::connection::{Refused, is_permanent};
use crate::import::source::server::Address;

pub(super) struct Sentinels {
    probes: Probes,
    /// The Sentinels in the URL, and those that they know.
    given: Vec<Address>,
    discovered: Vec<Address>,
    name: Option<String>,
}

struct SentinelAnswer {
    epoch: u64,
    master: Address,
    is_failing_over: bool,
    sentinels: Vec<Address>,
}

impl Sentinels {
    pub(super) fn new(probes: Probes, given: Vec<Address>, name: Option<String>) -> Self {
        Self { probes, given, discovered: Vec::new(), name }
    }

    pub(super) fn locate(&mut self, servers: &mut Probes) -> anyhow::Result<Layout> {
        let (mut answers, mut first_error) = (Vec::new(), None);
        for sentinel in [self.given.clone(), self.discovered.clone()].concat() {
            let is_failing = self.probes.unless_failing(&sentinel).is_err();
            // Such a Sentinel is asked only while no other has answered.
            match (!is_failing || answers.is_empty()).then(|| self.ask(&sentinel)) {
                Some(Ok(answer)) => answers.push(answer),
                // A refusal says more than a Sentinel that is down.
                Some(Err(error)) if is_permanent(&error) && self.discovered.is_empty() => {
                    first_error = Some(error)
                }
                Some(Err(error)) => _ = first_error.get_or_insert(error),
                None => {}
            }
        }
        let Some(newest) = answers.iter().max_by_key(|answer| answer.epoch) else {
            return Err(first_error.context("there is no Sentinel")?);
        };
        let others = newest.sentinels.iter().chain(&self.discovered);
        let mut others: Vec<_> = others.filter(|it| !self.given.contains(it)).cloned().collect();
        others.sort();
        others.dedup();
        others.truncate(SERVERS_MAX);
        self.discovered = others;
        let master = &newest.master;
        let info = servers.info(master).context("the Sentinels' master does not answer")?;
        let doubt = if answers.iter().any(|answer| answer.is_failing_over) {
            Some("the Sentinels are replacing the master".to_owned())
        } else {
            info.is_replica().then(|| format!("{master} is no longer the master"))
        };
        let name = crc32fast::hash(self.name.as_deref().unwrap_or_default().as_bytes());
        let import_id = self.given[0].import_id() ^ u64::from(name) << 24;
        Ok(Layout::of(Shard::new(master.clone(), info), doubt, import_id))
    }

    fn ask(&mut self, sentinel: &Address) -> anyhow::Result<SentinelAnswer> {
        let name = match self.name.clone() {
            Some(name) => name,
            None => self.only_master(sentinel)?,
        };
        let mut call = |subcommand: &str| {
            self.probes.call(sentinel, &[b"SENTINEL", subcommand.as_bytes(), name.as_bytes()])
        };
        let state = call("MASTER").with_context(|| format!("cannot find the master {name:?}"))?;
        // This names the promoted replica before the failover has ended.
        let master = match call("GET-MASTER-ADDR-BY-NAME")?.items() {
            [host, port] => sentinel.reported(host.text(), port.text()),
            _ => None,
        };
        let others = call("SENTINELS").ok();
        let others = others.iter().flat_map(|others| others.items());
        let others = others.filter(|other| !other.field("flags").contains("down"));
        let is_failover_flag = |flag| matches!(flag, "o_down" | "failover_in_progress");
        let answer = SentinelAnswer {
            epoch: state.field("config-epoch").parse().unwrap_or(0),
            master: master.with_context(|| format!("the Sentinel {sentinel} names no master"))?,
            is_failing_over: state.field("flags").split(',').any(is_failover_flag),
            sentinels: others
                .filter_map(|it| sentinel.reported(it.field("ip"), it.field("port")))
                .collect(),
        };
        self.name = Some(name);
        Ok(answer)
    }

    fn only_master(&mut self, sentinel: &Address) -> anyhow::Result<String> {
        let masters = self.probes.call(sentinel, &[b"SENTINEL", b"MASTERS"])?;
        let mut names: Vec<_> = masters.items().iter().map(|master| master.field("name")).collect();
        names.sort_unstable();
        match names[..] {
            [name] => Ok(name.to_owned()),
            [] => bail!(Refused(format!("the Sentinel {sentinel} monitors no master"))),
            _ => bail!(Refused(format!(
                "the Sentinel {sentinel} monitors several masters ({:.1000}); choose one with \
                 --source-sentinel-master",
                printable(&names.join(", "))
            ))),
        }
    }
}

//! Three passes through the phases, and their table: raftkv through its proxy, raftkv without it,
//! and Redis.

use std::fs;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use raftkv_test_support::process::proxy::Proxy;

use super::client::{Discovery, Route};
use super::machines::{BASE, Machines, SERVERS};
use super::phases::{Operator, Phase, Servers};
use super::plot;
use super::raftkv::Raftkv;
use super::record::{COLUMNS, Record, Samples};
use super::redis::{QUORUM, Redis, SENTINEL_SETTINGS, SETTINGS};
use super::workload::{Settings, Workload};
use crate::Options;
use crate::common::Fallible;
use crate::common::machine::{describe, redis_server, version_of};
use crate::common::report::{ROOT, publish, rounded};

const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
const WARM_UP: Duration = Duration::from_secs(2);

/// How the clients of a pass reach the servers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entry {
    Proxy(SocketAddr),
    Sentinel,
    RandomServer,
}

/// The results of one system.
pub(crate) struct Pass {
    pub(crate) name: String,
    pub(crate) record: Record,
    pub(crate) end: Instant,
}

impl Pass {
    fn without_violations(self) -> Fallible<Self> {
        match self.record.violations {
            0 => Ok(self),
            count => Err(format!("{count} violations of an invariant").into()),
        }
    }
}

pub(crate) fn run(options: &Options) -> Fallible<()> {
    let redis_name = format!("Redis {} with Sentinel", version_of(&redis_server())?);
    let (rate, keys) = (options.rate(), options.keys());
    let settings = Settings { rate, keys, session_bytes: 200, reconnects: None };
    let machines = Machines::new()?;

    let mut raftkv = Raftkv::launch(&machines)?;
    let proxy = Proxy::ready(&raftkv.addresses().servers, &[]);
    let entry = Entry::Proxy(proxy.address);
    let proxied =
        measure("raftkv with its proxy", &mut raftkv, &machines, settings, options, entry);
    println!("The proxy's log:\n{}", proxy.log());
    let proxied = raftkv.keep_on_error(proxied.and_then(Pass::without_violations))?;
    drop((proxy, raftkv));

    let mut raftkv = Raftkv::launch(&machines)?;
    let (name, entry) = match options.spread {
        true => ("raftkv with clients on all nodes", Entry::RandomServer),
        false => ("raftkv with Sentinel discovery", Entry::Sentinel),
    };
    let direct = measure(name, &mut raftkv, &machines, settings, options, entry);
    let direct = raftkv.keep_on_error(direct.and_then(Pass::without_violations))?;
    drop(raftkv);

    let mut redis = Redis::launch(&machines)?;
    let theirs = measure(&redis_name, &mut redis, &machines, settings, options, Entry::Sentinel)?;
    let passes = [proxied, direct, theirs];

    let (text, svg) = (report(&passes, settings)?, plot::svg(&passes)?);
    println!("\n{text}");
    if let Some(file) = &options.plot {
        fs::write(file, &svg)?;
    }
    if options.publish {
        fs::write(format!("{ROOT}/docs/reference/adversity.svg"), svg)?;
        let image =
            "![Latency, errors and lost writes over time, through all phases](adversity.svg)";
        publish("docs/reference/performance.md", "adversity", &format!("{text}\n{image}\n"))?;
    }
    match &passes[0].record.error_reasons {
        reasons if reasons.is_empty() => Ok(()),
        reasons => Err(format!("the proxy's clients had errors: {reasons:?}").into()),
    }
}

fn measure(
    name: &str,
    servers: &mut impl Servers,
    machines: &Machines,
    settings: Settings,
    options: &Options,
    entry: Entry,
) -> Fallible<Pass> {
    println!("\n{name}");
    let (mut leader, addresses) = (servers.await_health()?, servers.addresses());
    let route = Route {
        servers: addresses.servers,
        proxy: if let Entry::Proxy(address) = entry { Some(address) } else { None },
        discovery: (entry != Entry::RandomServer).then(|| Discovery::start(addresses, leader)),
        network_delays: machines.network_delays.clone(),
        timeout: CLIENT_TIMEOUT,
    };
    settings.preload(&route)?;
    // Otherwise the baseline could include a snapshot that the preload has caused.
    (0..SERVERS).try_for_each(|at| servers.snapshot(at))?;
    rustix::fs::sync();
    leader = servers.await_health()?;

    let mut workload = Workload::start(&route, settings);
    workload.record().samples = Some(Samples::default());
    sleep(WARM_UP);
    let mut operator =
        Operator { servers, machines, time_scale: options.time_scale(), spared: None };
    for phase in Phase::ALL {
        workload.record().begin(phase);
        let busy = operator.run(phase);
        operator.servers.check_processes()?;
        let busy = busy.map_err(|error| format!("{name}, {}: {error}", phase.name()))?;
        let before = std::mem::replace(&mut leader, operator.servers.await_health()?);
        let change = if leader == before { "the same" } else { "another" };
        println!("{}: healthy after {busy:.1?}, with {change} leader", phase.name());
    }
    let end = Instant::now();
    workload.finish()?;
    let record = workload.record().clone();
    println!("{}", record.summary());
    Ok(Pass { name: name.to_owned(), record, end })
}

fn report(passes: &[Pass; 3], settings: Settings) -> Fallible<String> {
    let mut lines = vec![format!("| Phase | System | {COLUMNS} |\n|---|---|{}", "--:|".repeat(7))];
    for phase in Phase::ALL {
        let [proxied, direct, redis] = passes.each_ref().map(|it| it.record.phases[&phase].cells());
        lines.push(format!("| {} | raftkv proxy | {proxied} |", phase.name()));
        lines.push(format!("| | raftkv | {direct} |\n| | Redis | {redis} |"));
    }
    let list = |settings: &[[&str; 2]]| {
        let item = |[name, value]: &[&str; 2]| match *value {
            "" => format!("`{name} \"\"`"),
            _ => format!("`{name} {value}`"),
        };
        settings.iter().map(item).collect::<Vec<_>>().join(", ")
    };
    Ok(format!(
        "{}\n\nMeasured on {} The figures are from one run, in which {} clients sent {} requests a \
         second. Each server held {} further keys of 1,000 bytes. Throughout, {} ms was added to \
         each sync, and {} ms to each round trip between servers.\n\n\
         {} had two replicas and the settings {}. Clients did not wait for replicas. The three \
         Sentinels had a quorum of {QUORUM}, and {}.\n",
        lines.join("\n"),
        describe()?,
        settings.clients_per_kind() * 3,
        settings.rate,
        rounded(settings.keys as f64),
        BASE.sync.as_millis(),
        BASE.round_trip.as_millis(),
        passes[2].name,
        list(&SETTINGS),
        list(&SENTINEL_SETTINGS),
    ))
}

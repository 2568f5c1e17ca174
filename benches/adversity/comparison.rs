//! One pass through the phases on raftkv and then on Redis, and its table.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::client::{Discovery, Route};
use super::machines::{BASE, Machines, SERVERS};
use super::phases::{Operator, Phase, Servers};
use super::plot;
use super::raftkv::Raftkv;
use super::record::{COLUMNS, Record};
use super::redis::{QUORUM, Redis, SENTINEL_SETTINGS, SETTINGS};
use super::workload::{Settings, Workload};
use crate::Options;
use crate::common::Fallible;
use crate::common::machine::{describe, redis_server, version_of};
use crate::common::report::{ROOT, publish, rounded};

const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
const WARM_UP: Duration = Duration::from_secs(2);

/// The results of one system.
pub(crate) struct Pass {
    pub(crate) name: String,
    pub(crate) record: Record,
    pub(crate) end: Instant,
}

pub(crate) fn run(options: &Options) -> Fallible<()> {
    let redis_name = format!("Redis {} with Sentinel", version_of(&redis_server())?);
    let (rate, keys) = (options.rate(), options.keys());
    let settings = Settings { rate, keys, session_bytes: 200, reconnects: None };
    let machines = Machines::new()?;

    let mut raftkv = Raftkv::launch(&machines)?;
    let ours = measure("raftkv", &mut raftkv, &machines, settings, options, options.spread);
    let ours = ours.and_then(|pass| match pass.record.violations {
        0 => Ok(pass),
        count => Err(format!("{count} violations of an invariant").into()),
    });
    let ours = raftkv.keep_on_error(ours)?;
    drop(raftkv);
    let mut redis = Redis::launch(&machines)?;
    let passes = [ours, measure(&redis_name, &mut redis, &machines, settings, options, false)?];

    let (text, svg) = (report(&passes, settings)?, plot::svg(&passes)?);
    println!("\n{text}");
    if let Some(file) = &options.plot {
        fs::write(file, &svg)?;
    }
    if options.publish {
        fs::write(format!("{ROOT}/docs/reference/adversity.svg"), svg)?;
        let image = "![Latency over time, through all phases](adversity.svg)";
        publish("docs/reference/performance.md", "adversity", &format!("{text}\n{image}\n"))?;
    }
    Ok(())
}

fn measure(
    name: &str,
    servers: &mut impl Servers,
    machines: &Machines,
    settings: Settings,
    options: &Options,
    spreads_clients: bool,
) -> Fallible<Pass> {
    println!("\n{name}");
    let (mut leader, addresses) = (servers.await_health()?, servers.addresses());
    let route = Route {
        servers: addresses.servers,
        discovery: (!spreads_clients).then(|| Discovery::start(addresses, leader)),
        network_delays: machines.network_delays.clone(),
        timeout: CLIENT_TIMEOUT,
    };
    settings.preload(&route)?;
    // Otherwise the baseline could include a snapshot that the preload has caused.
    (0..SERVERS).try_for_each(|at| servers.snapshot(at))?;
    rustix::fs::sync();
    leader = servers.await_health()?;

    let mut workload = Workload::start(&route, settings);
    workload.record().samples = Some(Vec::new());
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

fn report([ours, redis]: &[Pass; 2], settings: Settings) -> Fallible<String> {
    let mut lines = vec![format!("| Phase | System | {COLUMNS} |\n|---|---|{}", "--:|".repeat(7))];
    for phase in Phase::ALL {
        let [first, second] = [ours, redis].map(|pass| pass.record.phases[&phase].cells());
        lines.push(format!("| {} | raftkv | {first} |\n| | Redis | {second} |", phase.name()));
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
        redis.name,
        list(&SETTINGS),
        list(&SENTINEL_SETTINGS),
    ))
}

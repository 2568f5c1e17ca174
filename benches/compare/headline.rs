//! The manual's table and plot: three nodes against Redis and etcd under the delays of a real
//! deployment, and against Redis with two asynchronous replicas without added delays.

use std::fs;
use std::time::Duration;

use raftkv_test_support::process::FORWARD;

use super::bullmq::BullMq;
use super::options::Options;
use super::plot::{self, Curve};
use super::workloads::{BLPOP, MIXED, TRANSACTION, load_script, request_loads};
use crate::common::Fallible;
use crate::common::delays::{Delays, plain_sync_ms};
use crate::common::load::{Figures, Load, fill, measure};
use crate::common::machine::describe;
use crate::common::peers::{Peer, Setup, System, THREE_NODES, settle};
use crate::common::report::{Figure, ROOT, Row, print_head, publish, rounded};

const DELAY: Duration = Duration::from_millis(1);
const DELAYS: &str = "1 ms round trip, 1 ms per sync";
const REPLICATED: &str = "Redis with two replicas, `appendfsync always` and no `WAITAOF`";
/// The plot's loads, as shares of each system's own peak rate.
const SHARES: [f64; 5] = [0.05, 0.25, 0.5, 0.7, 0.9];
const PLOT: &str = "performance.svg";
const HEAD: &str = "| Load | raftkv | Redis | ÷ Redis | Leader's CPU ÷ Redis | etcd | ÷ etcd |\n\
                    |---|---:|---:|---:|---:|---:|---:|\n";

/// The results under delays.
struct Headline {
    lines: Vec<String>,
    curves: Vec<Curve>,
    measured_delays: String,
}

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let Headline { mut lines, curves, measured_delays } = with_delays(options)?;
    let local = without_delays(options)?;
    lines.push(section(&format!("No added delays; {REPLICATED}")));
    lines.extend(local.iter().map(rate_line));
    let scripts = local.iter().filter(|row| row.label.starts_with("Script"));
    let item = |row: &Row| format!("- {}: {:.2}\n", row.label, row.median(0, |it| it.log_entries));
    let entries: String = scripts.map(item).collect();
    let text = format!(
        "{HEAD}{}\nMeasured on {} Each figure is the median of {} rounds of {:?}.\n\n\
         The script is a rate limiter. These are raftkv's log entries per script:\n\n{entries}\n\
         {measured_delays}\n\
         ![Latency against throughput under the added delays]({PLOT})\n",
        lines.concat(),
        describe()?,
        options.rounds,
        options.load().time,
    );
    println!("\n{text}");
    let dir = match options.publish {
        true => format!("{ROOT}/docs/reference"),
        false => env!("CARGO_TARGET_TMPDIR").to_owned(),
    };
    let title = format!("SET of 100 B in an open loop; {DELAYS}");
    fs::write(format!("{dir}/{PLOT}"), plot::svg(&title, &curves)?)?;
    println!("The plot is {dir}/{PLOT}.");
    if options.publish {
        publish("docs/reference/performance.md", "compare", &text)?;
    }
    Ok(())
}

fn with_delays(options: &Options) -> Fallible<Headline> {
    let (rounds, bullmq) = (options.rounds, BullMq::install()?);
    let set = Load { connections: 1_000, value_bytes: 100, keys: 10_000, ..options.load() };
    let setup = Setup { delays: Delays { round_trip: DELAY, sync: DELAY }, ..THREE_NODES };
    let peers = Peer::start_all(&[System::Raftkv, System::RedisWaitaof, System::Etcd], setup)?;
    peers.iter().try_for_each(|peer| fill(peer, set))?;
    peers[..2].iter().try_for_each(load_script)?;
    print_head(DELAYS);
    let row = |label, load| Row::measure(label, &peers, rounds, |peer| measure(peer, load));

    let light = row("Median SET latency at 100 a second", set.at_rate(100.0))?;
    if (0..peers.len()).any(|at| light.median(at, |it| it.p50_ms) < 2e3 * DELAY.as_secs_f64()) {
        return Err("a system acknowledges writes in less than a round trip and a sync".into());
    }
    // Many connections complete in bursts, of which a short time would count too few.
    let peak = row("SET of 100 B, 1,000 connections", Load { time: 2 * set.time, ..set })?;
    let mixed = Load { operations: MIXED, connections: 1, pipeline: 100, ..set };
    let mixed = row("Mixed workload, one connection", mixed)?;
    let jobs = Row::measure("BullMQ jobs", &peers[..2], rounds, |it| bullmq.measure(it, set.time))?;
    let lines = vec![
        section(&format!("{DELAYS}; Redis has two replicas and `WAITAOF 1 1`")),
        rate_line(&peak),
        rate_line(&mixed),
        rate_line(&jobs),
        line(&light, |it| it.p50_ms, |ms| format!("{ms:.2} ms")),
    ];
    let curves = curves(&peers, &peak, set, rounds.min(3))?;

    settle(&peers)?;
    let mut measured_delays = format!(
        "A disk sync on this machine took {:.2} ms. Some runs add a delay to each sync and to \
         each network round trip. These are the delays that each system actually had:\n\n",
        plain_sync_ms()?
    );
    for peer in &peers {
        measured_delays += &format!("- {}: {}\n", peer.name, peer.injector.measure()?);
    }
    Ok(Headline { lines, curves, measured_delays })
}

/// Measures each system's latency in an open loop, at shares of its peak rate.
fn curves(peers: &[Peer], peak: &Row, load: Load, rounds: u16) -> Fallible<Vec<Curve>> {
    let curve = |peer: &Peer| Curve { name: peer.name.clone(), points: Vec::new() };
    let mut curves: Vec<Curve> = peers.iter().map(curve).collect();
    for share in SHARES {
        let label = format!("SET at {:.0} % of the peak rate", share * 100.0);
        let row = Row::measure(&label, peers, rounds, |peer| {
            let at = peers.iter().position(|it| it.system == peer.system).unwrap();
            measure(peer, load.at_rate(share * peak.median(at, |it| it.per_second)))
        })?;
        let figures: [Figure; 3] = [|it| it.per_second, |it| it.p50_ms, |it| it.p99_ms];
        for (at, curve) in curves.iter_mut().enumerate() {
            curve.points.push(figures.map(|figure| row.median(at, figure)));
        }
    }
    Ok(curves)
}

fn without_delays(options: &Options) -> Fallible<Vec<Row>> {
    let (base, bullmq) = (options.load(), BullMq::install()?);
    let [small @ .., large] = request_loads(base);
    let [set, _, get, pipelined_get, _, single_get, script] = small;
    let pipelined = Load { connections: 1, pipeline: 50, ..base };
    let more = [
        ("Script, one client", Load { connections: 1, ..script.1 }),
        ("Script, 50 clients, one hot key", Load { keys: 1, ..script.1 }),
        ("SET, 500 clients", Load { connections: 500, ..base }),
        ("PUBLISH, 50 clients", Load { operations: &[super::fan_out::PUBLISH], ..base }),
        ("MULTI, 50 blocks per pipeline", Load { operations: &[TRANSACTION], ..pipelined }),
        ("BLPOP, 50 per pipeline", Load { operations: &[BLPOP], ..pipelined }),
        large,
    ];
    let variants = [
        ("", None, [&small[..], &more[..]].concat()),
        (", lease reads", Some("--read-mode=lease"), vec![get, pipelined_get, single_get]),
        (", through a follower", Some(FORWARD), vec![set, script]),
    ];
    print_head("No added delays");
    let mut rows = Vec::new();
    for (suffix, flag, loads) in variants {
        let setup = Setup { flags: flag.as_slice(), ..THREE_NODES };
        let mut peers = Peer::start_all(&[System::Raftkv, System::RedisReplicated], setup)?;
        peers.iter().try_for_each(|peer| fill(peer, base).and_then(|()| load_script(peer)))?;
        if flag == Some(FORWARD) {
            peers[0].entry = peers[0].cluster().follower();
        } else if flag.is_none() {
            let jobs = |peer: &Peer| bullmq.measure(peer, base.time);
            rows.push(Row::measure("BullMQ jobs", &peers, options.rounds, jobs)?);
        }
        for (label, load) in loads {
            let measure = |peer: &Peer| measure_with_log_entries(peer, load);
            rows.push(Row::measure(&format!("{label}{suffix}"), &peers, options.rounds, measure)?);
        }
    }
    rows.push(new_keys(large.1, options.rounds)?);
    // Puts each variant below the same load with the default settings.
    rows.sort_by(|a, b| a.label.cmp(&b.label));
    Ok(rows)
}

/// Measures large SETs that each create a key, so that the data and the log grow. Every round draws
/// the same keys, so it needs new servers.
fn new_keys(large: Load, rounds: u16) -> Fallible<Row> {
    let idle = Peer::start_all(&[System::Raftkv, System::RedisReplicated], THREE_NODES)?;
    Row::measure("SET of 16 KiB to new keys", &idle, rounds, |peer| {
        let peer = Peer::start(peer.system, THREE_NODES)?;
        let figures = measure(&peer, Load { keys: 1_000_000_000_000, ..large })?;
        peer.check_leader().map(|()| figures)
    })
}

fn measure_with_log_entries(peer: &Peer, load: Load) -> Fallible<Figures> {
    let Some(leader) = peer.nodes().get(peer.leader) else { return measure(peer, load) };
    let index = || leader.status().and_then(|it| it["commit_index"].as_f64()).ok_or("no /status");
    let (before, figures) = (index()?, measure(peer, load)?);
    Ok(Figures { log_entries: (index()? - before) / figures.total, ..figures })
}

fn section(title: &str) -> String {
    format!("| **{title}** |{}\n", " |".repeat(6))
}

fn rate_line(row: &Row) -> String {
    line(row, |it| it.per_second, |rate| format!("{}/s", rounded(rate)))
}

/// Formats a row of raftkv, Redis and possibly etcd.
fn line(row: &Row, figure: Figure, show: fn(f64) -> String) -> String {
    let value = |at| match row.refused(at) {
        0 => show(row.median(at, figure)),
        refused => format!("{} ({refused} refused)", show(row.median(at, figure))),
    };
    let etcd = match row.peers() {
        3 => format!("{} | {:.2}", value(2), row.ratio(2, figure)),
        _ => "|".to_owned(),
    };
    let (ratio, cpu) = (row.ratio(1, figure), row.ratio(1, |it| it.leader_cpu_us));
    format!("| {} | {} | {} | {ratio:.2} | {cpu:.2} | {etcd} |\n", row.label, value(0), value(1))
}

//! Security benchmark: the cost of ACL checks and of TLS, as ratios to the same system without.
//!
//! `cargo bench --bench security [-- PART...]` takes under four minutes. It needs a `redis-server`
//! with TLS support. `RAFTKV_PROGRAM` selects another build of the server.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

mod common;

use std::time::Duration;

use clap::{Parser, ValueEnum};
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::wait_for;

use crate::common::Fallible;
use crate::common::certificates::Certificates;
use crate::common::load::{Load, Pace, fill, measure};
use crate::common::machine::Machine;
use crate::common::peers::{Peer, Protocol, System, settle_within};
use crate::common::report::{Figures, Row};

const CONNECTIONS: usize = 50;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 64;
/// The name, the percentage of reads and the pipeline depth of each load.
const LOADS: [(&str, u64, usize); 4] =
    [("SET", 0, 1), ("SET -P 16", 0, 16), ("GET", 100, 1), ("GET -P 16", 100, 16)];
/// The rules of the restricted user. They permit the generator's keys.
const RULES: [&str; 3] = ["+@all", "-@dangerous", "~key:*"];
const ACL_TARGET_RATIO: f64 = 0.97;
/// The longest wait for idle servers after a measurement. It bounds the total time.
const SETTLE_MAX: Duration = Duration::from_millis(200);
/// The two sides of a pair.
const SIDES: [&str; 2] = ["without", "with"];

/// Measures what ACL checks and TLS cost.
#[derive(Parser)]
struct Options {
    /// The parts to run [default: all]
    parts: Vec<Part>,
    /// Measurements of each system per row; the median is reported
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of one measurement
    #[arg(long, default_value_t = 0.7)]
    seconds: f64,
    /// Passed by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    Acl,
    Tls,
}

/// One system, running without and with a feature, in the order of [`SIDES`].
struct Pair {
    name: &'static str,
    peers: [Peer; 2],
}

fn main() -> Fallible<()> {
    let options = Options::parse();
    println!("{}", Machine::this()?.sentence());
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    parts.iter().try_for_each(|part| match part {
        Part::Acl => acl(&options),
        Part::Tls => tls(&options),
    })
}

fn acl(options: &Options) -> Fallible<()> {
    let peers = [start(System::Raftkv, 3)?, start_with_user(3)?];
    let pairs = [Pair { name: "raftkv, 3 nodes", peers }];
    let loads = compare(&pairs, options)?;
    print_head(&format!("A user with `{}`, against no users", RULES.join(" ")));
    for rows in &loads {
        print_row(&pairs[0], &rows[0], Some(ACL_TARGET_RATIO));
    }
    Ok(())
}

fn tls(options: &Options) -> Fallible<()> {
    let files = Certificates::create()?;
    let raftkv = |name, nodes| -> Fallible<Pair> {
        let peers = [start(System::Raftkv, nodes)?, Peer::start_raftkv_with_tls(nodes, &files)?];
        Ok(Pair { name, peers })
    };
    let peers = [start(System::RedisAlways, 1)?, Peer::start_redis_with_tls(&files)?];
    let redis = Pair { name: System::RedisAlways.name(), peers };
    let pairs = [redis, raftkv("raftkv, 3 nodes", 3)?, raftkv("raftkv, 1 node", 1)?];
    let loads = compare(&pairs, options)?;
    print_head("TLS, against plaintext");
    for rows in &loads {
        let target = ratio(&rows[0], |figures| figures.per_second);
        for (at, (pair, row)) in pairs.iter().zip(rows).enumerate() {
            print_row(pair, row, (at > 0).then_some(target));
        }
    }
    Ok(())
}

fn start(system: System, nodes: usize) -> Fallible<Peer> {
    Peer::start(system, nodes)?.ok_or_else(|| format!("needs {}", system.name()).into())
}

/// Starts a cluster on which the generator logs in as a user with [`RULES`].
fn start_with_user(nodes: usize) -> Fallible<Peer> {
    let mut peer = start(System::Raftkv, nodes)?;
    let mut admin = Resp::connect(peer.address(Protocol::Resp)?)?;
    let create = [&["ACL", "SETUSER", "bench", "on", ">secret"], &RULES[..]].concat();
    // A new cluster accepts users once it has raised its feature level.
    wait_for("ACL SETUSER", || {
        (admin.call(&create) == Ok(Value::Simple("OK".into()))).then_some(())
    });
    peer.access.login = Some(("bench", "secret"));
    Ok(peer)
}

/// Returns a row for each load and pair. Each round covers all of them, and the two sides of a pair
/// take turns at going first.
fn compare(pairs: &[Pair], options: &Options) -> Fallible<[Vec<Row>; LOADS.len()]> {
    for peer in pairs.iter().flat_map(|pair| &pair.peers) {
        fill(peer, VALUE_BYTES, 0, KEYS)?;
    }
    let mut loads = LOADS.map(|(name, ..)| vec![Row::new(name); pairs.len()]);
    for round in 0..usize::from(options.rounds) {
        eprintln!("round {} of {}", round + 1, options.rounds);
        for ((_, reads_percent, pipeline), rows) in LOADS.into_iter().zip(&mut loads) {
            let load = Load {
                protocol: Protocol::Resp,
                connections: CONNECTIONS,
                pipeline,
                reads_percent,
                value_bytes: VALUE_BYTES,
                keys: KEYS,
                pace: Pace::Closed,
                time: Duration::try_from_secs_f64(options.seconds)?,
            };
            for (pair, row) in pairs.iter().zip(rows) {
                for side in [round % 2, 1 - round % 2] {
                    let figures = measure(&pair.peers[side], &load)?;
                    pair.peers[side].check_leader()?;
                    if figures.refused > 0 {
                        return Err(format!("{} refused {}", pair.name, row.load).into());
                    }
                    row.add(SIDES[side], figures);
                    settle_within(&pair.peers, SETTLE_MAX)?;
                }
            }
        }
    }
    Ok(loads)
}

fn ratio(row: &Row, value: fn(&Figures) -> f64) -> f64 {
    row.ratio_of(SIDES[1], SIDES[0], value).unwrap()
}

fn print_head(title: &str) {
    println!("\n### {title}: {CONNECTIONS} connections\n");
    println!("| load | system | per second | rate × | CPU µs/op | CPU × | target |");
    println!("|---|---|---:|---:|---:|---:|---:|");
}

fn print_row(pair: &Pair, row: &Row, target_ratio: Option<f64>) {
    let [without, with] = SIDES.map(|side| row.figures(side).unwrap());
    println!(
        "| {} | {} | {:.0} → {:.0} | {:.2} | {:.2} → {:.2} | {:.2} | {} |",
        row.load,
        pair.name,
        without.per_second,
        with.per_second,
        ratio(row, |figures| figures.per_second),
        without.cpu_us,
        with.cpu_us,
        ratio(row, |figures| figures.cpu_us),
        target_ratio.map(|least| format!("rate ≥ {least:.2}")).unwrap_or_default(),
    );
}

//! A large search index on three nodes: the time of its build with fast and with slow commits, and
//! how long other clients wait during the build and during `FT.DROPINDEX DD`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::codec::encode;
use raftkv_test_support::process::{Node, Port};

use super::servers::{status_of, wait_until, wait_until_applied, wait_until_idle};
use crate::common::Fallible;
use crate::common::delays::Delays;
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::rounded;

const DELAY: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(60);
const PIPELINE: usize = 5_000;
/// The pause between a probe's requests, which keeps it from competing for the cores.
const PROBE_PAUSE: Duration = Duration::from_millis(5);
const CREATE: &str = "FT.CREATE index PREFIX 1 doc: SCHEMA owner TAG kind TAG step NUMERIC \
                      title TEXT";

const ROWS: [&str; 6] = [
    "Building an index of four fields",
    "The median SET during the build",
    "The slowest SET during the build",
    "The slowest GET on a follower during the build",
    "The slowest SET during `FT.DROPINDEX DD`, with half as many other keys",
    "The last node's lag at the end of the build",
];

pub(crate) fn measure_large_index(documents: usize) -> Fallible<()> {
    let plain = measure(documents, Delays::NONE)?;
    let delayed = measure(documents, Delays { round_trip: DELAY, sync: DELAY })?;
    println!("\n### An index of {} hashes on three nodes\n", rounded(documents as f64));
    println!("| | no added delays | {DELAY:?} per sync and round trip | ratio |");
    println!("|---|--:|--:|--:|");
    for ((label, plain), delayed) in ROWS.iter().zip(plain).zip(delayed) {
        let ratio = delayed.div_duration_f64(plain);
        println!("| {label} | {plain:.1?} | {delayed:.1?} | {ratio:.2} |");
    }
    Ok(())
}

/// Returns a time for each of [`ROWS`].
fn measure(documents: usize, delays: Delays) -> Fallible<[Duration; ROWS.len()]> {
    let setup = Setup { flags: &["--maxmemory=0"], delays, ..THREE_NODES };
    let peer = Peer::start(System::Raftkv, setup)?;
    let nodes = peer.nodes();
    let (leader, follower) = (&nodes[peer.leader], &nodes[(peer.leader + 1) % nodes.len()]);
    let mut client = connect(leader)?;
    write_all(&mut client, documents, |at| {
        format!("HSET doc:{at} owner u{} kind note step {at} title w{}", at / 10, at % 5_000)
    })?;
    write_all(&mut client, documents / 2, |at| format!("SET other:{at} value"))?;
    wait_until_idle(&peer)?;

    let (mut build, mut lag) = Default::default();
    let [mut sets, gets] = probe([(leader, "SET probe value"), (follower, "GET probe")], || {
        let started = Instant::now();
        call(&mut client, CREATE)?;
        wait_for_build(&mut client)?;
        build = started.elapsed();
        let applied = status_of(leader, "applied_index");
        nodes.iter().for_each(|node| wait_until_applied(node, applied));
        lag = started.elapsed() - build;
        Ok(())
    })?;
    wait_until_idle(&peer)?;
    let [during_drop] = probe([(leader, "SET probe value")], || {
        call(&mut client, "FT.DROPINDEX index DD")?;
        // The keys are freed afterwards.
        std::thread::sleep(Duration::from_secs(2));
        Ok(())
    })?;
    peer.check_leader()?;
    println!("Measured with {}.", peer.injector.measure()?);
    sets.sort();
    let slowest = |times: &[Duration]| times.iter().copied().max().unwrap_or_default();
    Ok([build, sets[sets.len() / 2], slowest(&sets), slowest(&gets), slowest(&during_drop), lag])
}

/// Waits until the indexes stop growing, and FT.INFO confirms the end. Asking FT.INFO all the time
/// would slow the build, because it scans the remaining keys.
fn wait_for_build(client: &mut Resp) -> Fallible<()> {
    let mut last = String::new();
    wait_until("the build to end", || {
        std::thread::sleep(Duration::from_millis(250));
        let info = call(client, "INFO memory").ok()?;
        let size = info.text()?.lines().find(|it| it.starts_with("search_used_memory_indexes"))?;
        if std::mem::replace(&mut last, size.to_owned()) != size {
            return None;
        }
        let Value::Array(info) = call(client, "FT.INFO index").ok()? else { return None };
        let state = &info.chunks(2).find(|pair| pair[0].text() == Some("indexing"))?[1];
        Some(*state == Value::Integer(0) || state.text() == Some("0"))
    });
    Ok(())
}

/// Repeats a command on each of some nodes during `action`, and returns the latencies.
fn probe<const N: usize>(
    probes: [(&Node, &str); N],
    action: impl FnOnce() -> Fallible<()>,
) -> Fallible<[Vec<Duration>; N]> {
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let threads = probes.map(|(node, line)| {
            let mut client = connect(node).unwrap();
            scope.spawn(move || {
                let mut times = Vec::new();
                while times.is_empty() || !is_done.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    call(&mut client, line).unwrap();
                    times.push(started.elapsed());
                    std::thread::sleep(PROBE_PAUSE);
                }
                times
            })
        });
        let result = action();
        is_done.store(true, Ordering::Relaxed);
        result.map(|()| threads.map(|thread| thread.join().unwrap()))
    })
}

fn connect(node: &Node) -> Fallible<Resp> {
    let mut client = Resp::connect_within(node.address(Port::Resp), TIMEOUT)?;
    call(&mut client, "READONLY")?;
    Ok(client)
}

fn check(reply: Value) -> Fallible<Value> {
    if let Value::Error(error) = reply { Err(error.into()) } else { Ok(reply) }
}

fn call(client: &mut Resp, line: &str) -> Fallible<Value> {
    check(client.call(&Vec::from_iter(line.split_whitespace()))?)
}

fn write_all(client: &mut Resp, count: usize, line: impl Fn(usize) -> String) -> Fallible<()> {
    for first in (0..count).step_by(PIPELINE) {
        let (batch, mut request) = (first..count.min(first + PIPELINE), Vec::new());
        batch.clone().for_each(|at| encode(&Vec::from_iter(line(at).split(' ')), &mut request));
        client.send_raw(&request)?;
        for _ in batch {
            check(client.receive()?)?;
        }
    }
    Ok(())
}

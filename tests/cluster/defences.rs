//! No defence acts on a healthy cluster, whether it is busy or nearly idle, and every write runs.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use raftkv_storage::random::SplitMix64;
use raftkv_test_support::process::client::{Resp, http, http_get};
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, FORWARD, Node, Permit, Port, wait_until};

use crate::metrics::scrape;

const PHASE: Duration = Duration::from_millis(2_500);
/// A machine that stops all threads for this long is not healthy, and the nodes may notice.
const STALL: Duration = Duration::from_millis(90);
const INCREMENT: &str = r#"["INCR","counter"]"#;
/// Each of these adds one to the counter, and takes its own path through a connection.
const WRITES: [&str; 4] = [
    "INCR counter",
    "MULTI\r\nINCR counter\r\nEXEC",
    "EVAL \"return redis.call('INCR', KEYS[1])\" 1 counter",
    "GET counter\r\nCLIENT SETNAME x\r\nINCR counter",
];

#[derive(Clone, Copy, Debug)]
enum Way {
    Resp(SocketAddr),
    Http(SocketAddr),
}

#[derive(Clone, Copy, Debug)]
enum Rhythm {
    Dense,
    /// The gaps are longer than a pause after which the node holds writes.
    Sparse,
    Bursty,
}

impl Rhythm {
    fn gap(self, random: &mut SplitMix64) -> Duration {
        let long = Duration::from_millis(420 + random.next_u64() % 300);
        match self {
            Self::Dense => Duration::from_micros(random.next_u64() % 500),
            Self::Bursty if !random.next_u64().is_multiple_of(16) => Duration::ZERO,
            Self::Sparse | Self::Bursty => long,
        }
    }
}

/// Sends writes, and closes the connection without reading. Returns their number.
fn write_and_close(way: Way, random: &mut SplitMix64) -> u64 {
    let (address, request, count) = match way {
        Way::Resp(address) => {
            let count = 1 + random.next_u64() % 5;
            let pick = |_| WRITES[random.next_u64() as usize % WRITES.len()].to_owned() + "\r\n";
            (address, String::from_iter((0..count).map(pick)), count)
        }
        Way::Http(address) => {
            let head =
                "POST /command HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json";
            let length = INCREMENT.len();
            (address, format!("{head}\r\nContent-Length: {length}\r\n\r\n{INCREMENT}"), 1)
        }
    };
    TcpStream::connect(address).unwrap().write_all(request.as_bytes()).unwrap();
    count
}

/// Reads or increments the counter, and waits for the reply.
fn call(way: Way, connection: &mut Option<Resp>, is_write: bool) {
    match way {
        Way::Resp(address) => {
            let client = connection.get_or_insert_with(|| Resp::connect(address).unwrap());
            let reply = client.say(if is_write { "INCR counter" } else { "GET counter" });
            assert!(reply.parse::<u64>().is_ok(), "{reply}");
        }
        Way::Http(address) if is_write => {
            assert_eq!(http(address, "POST", "/command", INCREMENT.as_bytes()).unwrap().0, 200);
        }
        Way::Http(address) => assert_eq!(http_get(address, "/kv/counter").unwrap().0, 200),
    }
}

/// Runs a reader, a writer and a client with short connections. Returns the number of writes.
fn run_phase(ways: &[Way], reads: (Way, Rhythm), writes: Rhythm, seed: u64) -> u64 {
    let (end, written) = (Instant::now() + PHASE, AtomicU64::new(0));
    let repeat = |role: u64, rhythm: Rhythm, step: &mut dyn FnMut(&mut SplitMix64) -> u64| {
        let mut random = SplitMix64::new(3 * seed + role);
        while Instant::now() < end {
            written.fetch_add(step(&mut random), Relaxed);
            sleep(rhythm.gap(&mut random));
        }
    };
    let pick = |random: &mut SplitMix64| ways[random.next_u64() as usize % ways.len()];
    scope(|threads| {
        for (role, (way, rhythm)) in
            [reads, (pick(&mut SplitMix64::new(seed)), writes)].into_iter().enumerate()
        {
            let mut connection = None;
            threads.spawn(move || {
                repeat(role as u64, rhythm, &mut |_| {
                    call(way, &mut connection, role == 1);
                    role as u64
                });
            });
        }
        repeat(2, Rhythm::Bursty, &mut |random| write_and_close(pick(random), random));
    });
    written.into_inner()
}

fn actions(node: &Node) -> Vec<(String, f64)> {
    let mut samples = Vec::from_iter(scrape(node));
    samples.retain(|(series, _)| series.starts_with("defences_total"));
    assert!(!samples.is_empty());
    samples.retain(|(_, count)| *count > 0.0);
    samples
}

/// Runs all mixes, and returns the number of writes, or `None` if the machine has stalled.
fn run_mixes(cluster: &Cluster, proxy: &Proxy, seed: u64) -> Option<u64> {
    use Rhythm::{Bursty, Dense, Sparse};
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let ways = [
        Way::Resp(leader.address(Port::Resp)),
        Way::Resp(follower.address(Port::Resp)),
        Way::Resp(proxy.address),
        Way::Http(leader.address(Port::Http)),
        Way::Http(follower.address(Port::Http)),
    ];
    let sparse_reads = ways.map(|way| ((way, Sparse), Dense));
    let others = [(Dense, Sparse), (Bursty, Bursty), (Sparse, Sparse), (Dense, Dense)];
    let others = others.into_iter().zip(ways.into_iter().cycle().skip(seed as usize % ways.len()));
    let mixes = others.map(|((reads, writes), way)| ((way, reads), writes)).chain(sparse_reads);
    let has_stalled = AtomicBool::new(false);
    scope(|threads| {
        let phases = threads.spawn(|| {
            let run = |(at, (reads, writes))| run_phase(&ways, reads, writes, 16 * seed + at);
            (0..).zip(mixes).map(run).sum()
        });
        while !phases.is_finished() {
            let before = Instant::now();
            sleep(Duration::from_millis(5));
            has_stalled.fetch_or(before.elapsed() > STALL, Relaxed);
        }
        let result = phases.join().unwrap();
        (!has_stalled.load(Relaxed)).then_some(result)
    })
}

#[test]
#[ignore = "heavy"]
fn no_defence_acts_on_a_healthy_cluster_and_every_write_runs() {
    let _permit = Permit::exclusive();
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    for _ in 0..4 {
        let cluster = Cluster::ready(3, &[FORWARD]);
        let (proxy, mut client) = (cluster.proxy(&[]), cluster.nodes[0].resp());
        assert_eq!(client.say("SET counter 0"), "OK");
        let moves = proxy.metric("moves_total");
        let Some(written) = run_mixes(&cluster, &proxy, seed) else { continue };
        let what = format!("all {written} writes of seed {seed}");
        wait_until(&what, || client.say("GET counter") == written.to_string());
        for node in &cluster.nodes {
            assert_eq!(actions(node), [], "seed {seed}: {}", node.log());
        }
        assert_eq!(proxy.metric("moves_total"), moves, "seed {seed}: {}", proxy.log());
        return;
    }
    panic!("this machine has stalled for {STALL:?} in every attempt");
}

#[test]
fn hold_after_a_pause_and_its_withdrawals_are_counted_and_logged() {
    let cluster = Cluster::ready(1, &[]);
    let node = &cluster.nodes[0];
    node.pause();
    write_and_close(Way::Resp(node.address(Port::Resp)), &mut SplitMix64::new(1));
    sleep(Duration::from_secs(1));
    node.resume();
    for defence in ["hold", "withdraw"] {
        let series = format!("defences_total{{defence={defence}}}");
        wait_until(&series, || actions(node).iter().any(|(it, _)| *it == series));
    }
    node.wait_for_log("this process was paused");
    node.wait_for_log("a client has left");
}

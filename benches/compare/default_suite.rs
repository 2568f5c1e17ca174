//! The default tests of redis-benchmark: plain, pipelined and in RESP3.

use super::redis_benchmark::invoke;
use crate::common::Fallible;
use crate::common::peers::{Peer, System, settle};
use crate::common::report::{Ratio, Row, Table};

/// The tests in redis-benchmark's own order, for some live on what others have left: LPOP on the
/// list of LPUSH. LRANGE's four fill their list first, so they go together.
const TESTS: [&str; 16] = [
    "ping_inline",
    "ping_mbulk",
    "set",
    "get",
    "incr",
    "lpush",
    "rpush",
    "lpop",
    "rpop",
    "sadd",
    "hset",
    "spop",
    "zadd",
    "zpopmin",
    "lrange",
    "mset",
];

/// How the suite is run.
const VARIANTS: [&[&str]; 3] = [&[], &["-P", "16"], &["-3"]];

/// As redis-benchmark does by itself.
const REQUESTS: u32 = 100_000;

/// So many times that with a pipeline, or it would be over before it has said anything. LRANGE's
/// long replies take their time even so.
const TIMES_IN_PIPELINE: u32 = 5;

/// What every test must reach, as a multiple of the rate of Redis that syncs each write.
const TARGET: Ratio = Ratio::RateAtLeast(0.5);

/// Measures every test in every variant on our cluster and on Redis, in turns.
pub(crate) fn table(rounds: usize, requests: Option<u32>) -> Fallible<Table> {
    let peers = Peer::start_all(&[System::RedisAlways, System::Raftkv])?;
    if peers.iter().all(|peer| peer.system != System::RedisAlways) {
        return Err("this comparison needs redis-server and redis-benchmark on the PATH".into());
    }
    let requests = requests.unwrap_or(REQUESTS);
    let mut rows = Vec::new();
    // A machine that others share is slow for seconds: no test has all its rounds at that time.
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        for options in VARIANTS {
            for test in TESTS {
                let is_soon_over = options.contains(&"-P") && test != "lrange";
                let times = if is_soon_over { TIMES_IN_PIPELINE } else { 1 };
                let requests = requests.saturating_mul(times);
                measure(&peers, test, options, round, requests, &mut rows)?;
            }
        }
    }
    Ok(Table {
        name: "redis-benchmark-suite",
        title: format!(
            "redis-benchmark -n {requests}, its default suite; with -P 16 all but LRANGE \
             {TIMES_IN_PIPELINE} times as often"
        ),
        axis: None,
        rows,
    })
}

/// Measures what one name stands for on each peer, and adds that to the row of each test in it.
fn measure(
    peers: &[Peer],
    test: &str,
    options: &[&str],
    round: usize,
    requests: u32,
    rows: &mut Vec<Row>,
) -> Fallible<()> {
    for at in 0..peers.len() {
        // Nobody is always the first.
        let peer = &peers[(at + round) % peers.len()];
        settle(peers)?;
        let tests = invoke(peer, test, requests, options)?;
        if tests.is_empty() {
            return Err(format!("redis-benchmark knows no test {test}").into());
        }
        for measured in tests {
            let load = format!("{} {}", measured.name, options.join(" ")).trim().to_owned();
            let row = match rows.iter().position(|row| row.load == load) {
                Some(at) => &mut rows[at],
                None => {
                    rows.push(Row::new(load));
                    let row = rows.last_mut().ok_or("a row that was just added")?;
                    (row.base, row.target) = (Some(System::RedisAlways.name()), Some(TARGET));
                    row
                }
            };
            row.add(peer.system.name(), measured.figures);
        }
    }
    Ok(())
}

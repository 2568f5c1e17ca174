//! Command sweep: the server's CPU time per command of every family, in pipelines on one
//! connection, against a Redis that syncs every write. Each case runs at a usual size and at ten
//! times that.

mod cases;

use std::fmt::Write;
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Resp, Value, encode};
use raftkv_test_support::random::Random;

use super::options::Options;
use crate::common::peers::{Peer, Setup, System, THREE_NODES, settle};
use crate::common::report::{median, publish};
use crate::common::{Fallible, machine};
use cases::{Complexity, FAMILIES, Family};

const PIPELINE: usize = 500;
/// The pipeline of commands whose cost grows with their key.
const LINEAR_PIPELINE: usize = 50;
const FILL_PIPELINE: u64 = 1_000;
const SCALES: [u64; 2] = [1, 10];
/// The duration of one round of one case on one system.
const ROUND: Duration = Duration::from_millis(100);
/// Cases that take more than this multiple of Redis' time are marked.
const RATIO_MAX: f64 = 2.0;
/// The number of cases that the summary lists.
const WORST_CASES: usize = 8;

/// The medians of one case at one size.
#[derive(Clone, Copy, Debug)]
struct Timing {
    raftkv_us: f64,
    redis_us: f64,
    ratio: f64,
}

/// A connection, and the state from which it fills in templates.
struct Client {
    resp: Resp,
    size: u64,
    random: Random,
    unique: u64,
}

/// Measures all cases, and prints the table.
pub(crate) fn compare(options: &Options) -> Fallible<()> {
    let (rounds, nodes) = (options.rounds.into(), options.nodes.map_or(1, usize::from));
    let peers = Peer::start_all(&[System::Raftkv, System::Redis], Setup { nodes, ..THREE_NODES })?;
    let mut text = format!(
        "\n### Microseconds of CPU time per command; raftkv nodes: {nodes}\n\n\
         | commands | size | raftkv | redis | × | raftkv, 10 × size | redis | × \
         | growth | redis' growth | documented | above {RATIO_MAX} × |\n\
         |---|---|--:|--:|--:|--:|--:|--:|--:|--:|---|---|\n"
    );
    let mut all = Vec::new();
    for family in FAMILIES {
        eprintln!("{}, ...", family.cases[0].1);
        let [small, large] = SCALES.map(|scale| measure(&peers, family, scale, rounds));
        for ((case, small), large) in family.cases.iter().zip(small?).zip(large?) {
            write_row(&mut text, family, *case, [small, large])?;
            let sizes = SCALES.map(|scale| format!("{} {}", family.size * scale, family.unit));
            all.extend([small, large].into_iter().zip(sizes).map(|(it, size)| (it, case.1, size)));
        }
    }
    peers[0].check_leader()?;
    let summary = summary(all, rounds)?;
    println!("{text}\n{summary}");
    if options.publish {
        publish("docs/reference/performance.md", "commands", &summary)?;
    }
    Ok(())
}

/// Returns the mean of all ratios, and a table of the worst cases.
fn summary(mut all: Vec<(Timing, &str, String)>, rounds: usize) -> Fallible<String> {
    all.sort_by(|one, other| other.0.ratio.total_cmp(&one.0.ratio));
    let mean = (all.iter().map(|it| it.0.ratio.ln()).sum::<f64>() / all.len() as f64).exp();
    let above = |ratio: f64| all.iter().filter(|it| it.0.ratio > ratio).count();
    let mut text = format!(
        "Over {} cases, the geometric mean is {mean:.2} times Redis' CPU time. {} cases are above \
         1.25, and {} above 2. These are the worst:\n\n\
         | Commands | Size | raftkv | Redis | ÷ Redis |\n|---|--:|--:|--:|--:|\n",
        all.len(),
        above(1.25),
        above(2.0),
    );
    for (Timing { raftkv_us, redis_us, ratio }, commands, size) in all.iter().take(WORST_CASES) {
        let commands = commands.replace(['{', '}'], "");
        let times = format!("{raftkv_us:.1} µs | {redis_us:.1} µs");
        writeln!(text, "| `{commands}` | {size} | {times} | {ratio:.2} |")?;
    }
    let machine = machine::describe()?;
    writeln!(text, "\nMeasured on {machine} Each figure is the median of {rounds} rounds.")?;
    Ok(text)
}

fn write_row(
    text: &mut String,
    family: &Family,
    (complexity, commands): (Complexity, &str),
    [small, large]: [Timing; 2],
) -> std::fmt::Result {
    write!(text, "| `{commands}` | {} {} ", family.size, family.unit)?;
    for Timing { raftkv_us, redis_us, ratio } in [small, large] {
        write!(text, "| {raftkv_us:.1} | {redis_us:.1} | {ratio:.2} ")?;
    }
    let documented = match complexity {
        Complexity::Constant => "O(1)",
        Complexity::Logarithmic => "O(log N)",
        Complexity::Linear => "O(N)",
    };
    writeln!(
        text,
        "| {:.1} | {:.1} | {documented} | {} |",
        large.raftkv_us / small.raftkv_us,
        large.redis_us / small.redis_us,
        if small.ratio.max(large.ratio) > RATIO_MAX { "yes" } else { "" },
    )
}

/// Loads a family's data into both systems, and times each case on them in alternating order.
fn measure(peers: &[Peer], family: &Family, scale: u64, rounds: usize) -> Fallible<Vec<Timing>> {
    let size = family.size * scale;
    let mut clients =
        [Client::load(&peers[0], family, size)?, Client::load(&peers[1], family, size)?];
    settle(peers)?;
    let mut timings = Vec::new();
    for (complexity, commands) in family.cases {
        let is_linear = matches!(complexity, Complexity::Linear);
        let pipeline = if is_linear { LINEAR_PIPELINE } else { PIPELINE };
        let mut times = [Vec::new(), Vec::new()];
        for round in 0..rounds {
            for at in [round % 2, 1 - round % 2] {
                let time = clients[at].time_us(commands, pipeline, peers[at].pids()[0]);
                times[at].push(
                    time.map_err(|error| format!("{commands}, {}: {error}", peers[at].name))?,
                );
            }
        }
        let [raftkv, redis] = times;
        let ratio = median(raftkv.iter().zip(&redis).map(|(ours, theirs)| ours / theirs));
        timings.push(Timing { raftkv_us: median(raftkv), redis_us: median(redis), ratio });
    }
    Ok(timings)
}

impl Client {
    /// Connects, and replaces all data by that of a family.
    fn load(peer: &Peer, family: &Family, size: u64) -> Fallible<Self> {
        let resp = Resp::connect(peer.address())?;
        let mut client =
            Self { resp, size, random: Random::for_part(size, "commands"), unique: size };
        if peer.system == System::Redis {
            // A rewrite would compete for the CPU and the disk.
            client.run("CONFIG SET auto-aof-rewrite-percentage 0", [0])?;
        }
        client.run("FLUSHALL", [0])?;
        for first in (0..size).step_by(FILL_PIPELINE as usize) {
            client.run(family.fill, first..size.min(first + FILL_PIPELINE))?;
        }
        client.run(family.prepare, [0])?;
        Ok(client)
    }

    /// Sends pipelines for one round, and returns the server's CPU microseconds per command.
    fn time_us(&mut self, commands: &str, pipeline: usize, pid: u32) -> Fallible<f64> {
        let repeats = pipeline / commands.split("; ").count();
        let (started, before, mut count) = (Instant::now(), machine::thread_times(pid)?, 0);
        while started.elapsed() < ROUND {
            let indexes: Vec<u64> =
                (0..repeats).map(|_| self.random.below_u64(self.size)).collect();
            count += self.run(commands, indexes)?;
        }
        let used = machine::thread_times(pid)?.into_iter().map(|(thread, time)| {
            time.saturating_sub(before.get(&thread).copied().unwrap_or_default())
        });
        Ok(used.sum::<Duration>().as_secs_f64() * 1e6 / count as f64)
    }

    /// Sends the commands once for each index, as one pipeline. Returns their number.
    fn run(&mut self, commands: &str, indexes: impl IntoIterator<Item = u64>) -> Fallible<usize> {
        let (mut request, mut count) = (Vec::new(), 0);
        for index in indexes {
            for template in commands.split_terminator("; ") {
                let words: Vec<_> = template.split(' ').map(|it| self.expand(it, index)).collect();
                encode(&words, &mut request);
                count += 1;
            }
        }
        self.resp.send_raw(&request)?;
        for _ in 0..count {
            if let Value::Error(error) = self.resp.receive()? {
                return Err(error.into());
            }
        }
        Ok(count)
    }

    /// Replaces the placeholder of a word, if it has one; see [`cases`].
    fn expand(&mut self, word: &str, index: u64) -> String {
        let Some((before, rest)) = word.split_once('{') else { return word.to_owned() };
        let (name, after) = rest.split_once('}').expect("a placeholder is closed");
        let value = match name {
            "i" => index.to_string(),
            "n" => self.size.to_string(),
            "u" => {
                self.unique += 1;
                self.unique.to_string()
            }
            "v" => "v".repeat(64),
            // A grid with about 3 km between places, so that more places cover a larger area.
            "x" => format!("{:.2}", (index % 100) as f64 * 0.03),
            "y" => format!("{:.2}", (index / 100) as f64 * 0.03),
            _ => unreachable!("unknown placeholder in {word}"),
        };
        [before, &value, after].concat()
    }
}

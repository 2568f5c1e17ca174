//! Online resharding under write load: the clients' pause, the total time and the command's memory.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::slots::slot_of;
use raftkv_test_support::process::client::{Resp, Value, encode};
use raftkv_test_support::process::sharded::Sharded;
use raftkv_test_support::process::{Cluster, Port, Process, TIMEOUT, program};

use crate::common::Fallible;
use crate::common::machine::memory_of;
use crate::common::report::median;
use crate::compare::options::Options;

const WRITERS: u64 = 8;
const VALUE_BYTES: usize = 64;
const FILL_PIPELINE: u64 = 2000;
/// The load also runs for this long before and after the command.
const MARGIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn compare(options: &Options) -> Fallible<()> {
    println!(
        "\n| Keys | Fields of the hash | Longest write | In the worst round | Reported pause | \
         Total time | Writes per second | Command's peak RSS |\n|{}",
        "---:|".repeat(8)
    );
    let with_hash = options.fields.iter().map(|fields| (options.keys[0], *fields));
    for (keys, fields) in options.keys.iter().map(|keys| (*keys, 0)).chain(with_hash) {
        let rounds = (0..options.rounds).map(|_| measure(keys, fields));
        let rounds = rounds.collect::<Fallible<Vec<_>>>()?;
        println!(
            "| {keys} | {fields} | {:.2} s | {:.2} s | {:.2} s | {:.1} s | {:.0} | {:.0} MB |",
            median(rounds.iter().map(|it| it.longest_write.as_secs_f64())),
            rounds.iter().map(|it| it.longest_write).max().unwrap().as_secs_f64(),
            median(rounds.iter().map(|it| it.command.pause_ms / 1e3)),
            median(rounds.iter().map(|it| it.command.seconds)),
            median(rounds.iter().map(|it| it.writes_per_second)),
            median(rounds.iter().map(|it| it.command.peak_bytes / 1e6)),
        );
    }
    Ok(())
}

struct Round {
    longest_write: Duration,
    writes_per_second: f64,
    command: CommandCost,
}

struct CommandCost {
    seconds: f64,
    pause_ms: f64,
    peak_bytes: f64,
}

/// Returns the request that writes the key or field with this number.
type Request = fn(u64) -> Vec<String>;

fn set(key: u64) -> Vec<String> {
    vec!["SET".into(), format!("key:{key:012}"), value(key)]
}

fn hset(field: u64) -> Vec<String> {
    vec!["HSET".into(), "hash".into(), format!("field:{field:010}"), value(field)]
}

/// Returns a value that differs from one call to the next, so that every write is a change.
fn value(number: u64) -> String {
    let nanos = std::time::UNIX_EPOCH.elapsed().unwrap().as_nanos();
    format!("{:016x}", scatter(number ^ nanos as u64)).repeat(VALUE_BYTES / 16)
}

fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Moves one group into three shards. With `fields`, one writer changes a hash of that size.
fn measure(keys: u64, fields: u64) -> Fallible<Round> {
    let (old, new) = (start(1), start(3));
    fill(&old, set, keys)?;
    fill(&old, hset, fields)?;
    let seed = old.all.nodes[old.leader(0)].address(Port::Resp);
    let (is_stopped, started) = (&AtomicBool::new(false), Instant::now());
    let (command, writers) = thread::scope(|scope| {
        let writers = Vec::from_iter((0..WRITERS).map(|writer| {
            let (request, count): (Request, _) =
                if writer == 0 && fields > 0 { (hset, fields) } else { (set, keys) };
            scope.spawn(move || {
                let mut client = Client { seed, owners: HashMap::new(), nodes: HashMap::new() };
                (writer << 32..u64::MAX)
                    .take_while(|_| !is_stopped.load(Ordering::Relaxed))
                    .map(|number| client.write(&request(scatter(number) % count)))
                    .collect::<Result<Vec<_>, _>>()
            })
        }));
        thread::sleep(MARGIN);
        let command = reshard(&old, &new);
        thread::sleep(MARGIN);
        is_stopped.store(true, Ordering::Relaxed);
        (command, writers.into_iter().map(|it| it.join().unwrap()).collect::<Result<Vec<_>, _>>())
    });
    let (command, latencies) = (command?, writers?.concat());
    let writes_per_second = latencies.len() as f64 / started.elapsed().as_secs_f64();
    check_counts(&new, keys, fields)?;
    Ok(Round { longest_write: latencies.into_iter().max().unwrap(), writes_per_second, command })
}

fn start(count: u16) -> Sharded {
    let all = Cluster::stopped_on_disk(usize::from(count) * 3, &[]);
    let mut deployment = Sharded { all, count, size: 3 };
    deployment.connect(&["--strict-slots"]);
    deployment.start_all();
    deployment
}

fn fill(deployment: &Sharded, request: Request, count: u64) -> Fallible<()> {
    let mut leader = deployment.resp(0);
    for first in (0..count).step_by(FILL_PIPELINE as usize) {
        let (numbers, mut pipeline) = (first..count.min(first + FILL_PIPELINE), Vec::new());
        numbers.clone().for_each(|number| encode(&request(number), &mut pipeline));
        leader.send_raw(&pipeline)?;
        for _ in numbers {
            if let Value::Error(error) = leader.receive()? {
                return Err(format!("cannot load the data: {error}").into());
            }
        }
    }
    Ok(())
}

fn check_counts(deployment: &Sharded, keys: u64, fields: u64) -> Fallible<()> {
    let count = |shard, line| match deployment.resp(shard).run(line) {
        Value::Integer(count) => Ok(count as u64),
        reply => Err(format!("{line}: {reply}")),
    };
    let sizes = (0..deployment.count).map(|shard| count(shard, "DBSIZE"));
    let found = (sizes.sum::<Result<u64, _>>()?, count(deployment.owner("hash"), "HLEN hash")?);
    if found != (keys + u64::from(fields > 0), fields) {
        return Err(format!("wrong numbers of keys and fields after the switch: {found:?}").into());
    }
    Ok(())
}

fn reshard(old: &Sharded, new: &Sharded) -> Fallible<CommandCost> {
    let [from, to] = [old, new].map(|side| side.all.nodes[0].endpoint());
    let log = old.all.dir().join("reshard.log");
    let mut command = Command::new(program());
    command.args(["cluster", "reshard", "--endpoint", &from, "--to", &to, "--yes", "--json"]);
    // The default limit would cancel a long pause, instead of letting it be measured.
    command.arg("--max-pause=30s").stdout(Stdio::piped()).stderr(std::fs::File::create(&log)?);
    let (started, mut process, mut peak_bytes) = (Instant::now(), Process(command.spawn()?), 0.0);
    while process.0.try_wait()?.is_none() {
        // A process that has just ended reports no memory.
        peak_bytes = memory_of(process.0.id(), "VmHWM").unwrap_or(peak_bytes);
        thread::sleep(POLL_INTERVAL);
    }
    let seconds = started.elapsed().as_secs_f64();
    if !process.0.wait()?.success() {
        return Err(std::fs::read_to_string(log)?.into());
    }
    let report: serde_json::Value = serde_json::from_reader(process.0.stdout.take().unwrap())?;
    let pause_ms = report["pause_ms"].as_f64().ok_or("the command reported no pause")?;
    Ok(CommandCost { seconds, pause_ms, peak_bytes })
}

/// A cluster client that learns each slot's node from MOVED.
struct Client {
    seed: SocketAddr,
    owners: HashMap<u16, SocketAddr>,
    nodes: HashMap<SocketAddr, Resp>,
}

impl Client {
    /// Returns the time until the write was acknowledged, including redirects and retries.
    fn write(&mut self, request: &[String]) -> Result<Duration, String> {
        let (slot, started) = (slot_of(request[1].as_bytes()), Instant::now());
        loop {
            let owner = self.owners.entry(slot).or_insert(self.seed);
            let connect = || Resp::connect_within(*owner, TIMEOUT).unwrap();
            let reply = self.nodes.entry(*owner).or_insert_with(connect).call(request)?;
            match &reply {
                Value::Error(error) if started.elapsed() > TIMEOUT => return Err(error.clone()),
                Value::Error(error) if error.starts_with("MOVED ") => {
                    *owner = error.rsplit(' ').next().unwrap().parse().unwrap();
                }
                _ if reply.is_unavailable() => thread::sleep(POLL_INTERVAL),
                Value::Error(error) => return Err(error.clone()),
                _ => return Ok(started.elapsed()),
            }
        }
    }
}

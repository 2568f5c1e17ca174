//! Failover workload for redis-rs: `raftkv-redis-rs MODE PORT...`.
//!
//! MODE selects the client: `plain`, `manager`, `cluster` or `cluster-async`. The program prints
//! one line per operation, in the format of `clients/libraries/ledger.rs`, and exits when its
//! standard input closes.

mod clients;

use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use clients::{Failure, Redis, Source};
use redis::{Cmd, RedisError, RedisResult, Value};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;

/// The pause before a retry, after an error or a lost connection.
const PAUSE: Duration = Duration::from_millis(5);

static IS_STOPPED: AtomicBool = AtomicBool::new(false);

/// One operation of a workload, which a thread repeats until the program stops.
type Step = fn(&mut dyn Redis, usize, &mut State);

/// The state that a thread keeps between its steps.
#[derive(Default)]
struct State {
    /// Whether the group reader knows that it has no pending entries. After an error, entries may
    /// have been delivered to it without its knowledge.
    is_sure: bool,
}

fn main() {
    let mut args = std::env::args().skip(1);
    let mode = args.next().expect("a mode");
    let ports: Vec<u16> = args.map(|port| port.parse().expect("a port")).collect();
    let runtime = Runtime::new().expect("a runtime");
    let mut together: Vec<Step> = vec![set, increment, pipeline, stream, push];
    let mut alone: Vec<Step> = vec![group, pop, mv];
    // The blocking cluster client does not support transactions.
    if mode != "cluster" {
        together.push(transaction);
    }
    // WATCH needs a dedicated connection, which a cluster client does not offer.
    if !mode.starts_with("cluster") {
        alone.extend([watch as Step, watch]);
    }
    let shared = Source::of(&mode, &ports, runtime.handle());
    let clients = together.into_iter().map(|step| (shared.client(), step));
    let own = || Source::of(&mode, &ports, runtime.handle()).client();
    let clients = clients.chain(alone.into_iter().map(|step| (own(), step)));
    let threads: Vec<_> = clients
        .map(|(mut client, step)| {
            thread::spawn(move || {
                let mut state = State::default();
                for number in 0.. {
                    if IS_STOPPED.load(Ordering::Relaxed) {
                        return;
                    }
                    step(&mut *client, number, &mut state);
                }
            })
        })
        .collect();
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    IS_STOPPED.store(true, Ordering::Relaxed);
    for thread in threads {
        thread.join().expect("a thread that does not panic");
    }
}

fn say(kind: &str, outcome: &str, facts: &[String], error: Option<&RedisError>) {
    let now = clock_gettime(ClockId::Monotonic);
    let nanos = i128::from(now.tv_sec) * 1_000_000_000 + i128::from(now.tv_nsec);
    let facts: String = facts.iter().map(|fact| format!(" {fact}")).collect();
    let why = error.map(|error| format!(" # {error}").replace('\n', " ")).unwrap_or_default();
    let line = format!("{kind} {outcome} {nanos}{facts}{why}\n");
    std::io::stdout().lock().write_all(line.as_bytes()).expect("somebody who listens");
}

/// Logs the outcome of an operation, and returns its reply if it succeeded.
fn settle(
    client: &dyn Redis,
    kind: &str,
    facts: &[String],
    result: RedisResult<Value>,
) -> Option<Value> {
    match result {
        Ok(value) => {
            say(kind, "done", facts, None);
            Some(value)
        }
        Err(error) => fail(client, kind, facts, &error),
    }
}

fn fail(client: &dyn Redis, kind: &str, facts: &[String], error: &RedisError) -> Option<Value> {
    let is_refused = client.failure(error) == Failure::Refused;
    say(kind, if is_refused { "refused" } else { "unknown" }, facts, Some(error));
    thread::sleep(PAUSE);
    None
}

fn command(words: &[&str]) -> Cmd {
    let mut command = redis::cmd(words[0]);
    command.arg(&words[1..]);
    command
}

fn set(client: &mut dyn Redis, number: usize, _: &mut State) {
    let key = format!("s{number}");
    let result = client.call(&command(&["SET", &key, &format!("v:{key}")]));
    settle(client, "set", &[format!("set={key}")], result);
}

fn increment(client: &mut dyn Redis, _: usize, _: &mut State) {
    let result = client.call(&command(&["INCR", "counter"]));
    settle(client, "incr", &["add=counter".to_owned()], result);
}

/// Sends writes in one pipeline. They share one outcome, because the library reports only the first
/// error. The asynchronous cluster client needs all keys in one slot.
fn pipeline(client: &mut dyn Redis, number: usize, _: &mut State) {
    let keys: Vec<String> = (0..8).map(|at| format!("{{p}}{number}:{at}")).collect();
    let set = |key: &String| command(&["SET", key, &format!("v:{key}")]);
    let mut commands: Vec<Cmd> = keys.iter().map(set).collect();
    commands.push(command(&["INCR", "{p}counter"]));
    commands.push(command(&["RPUSH", "{p}list", &number.to_string()]));
    let mut facts: Vec<String> = keys.iter().map(|key| format!("set={key}")).collect();
    facts.extend(["add={p}counter".to_owned(), format!("push={{p}}list={number}")]);
    match client.run(&commands, false) {
        Ok(_) => say("pipeline", "done", &facts, None),
        Err(error) => {
            say("pipeline", "unknown", &facts, Some(&error));
            thread::sleep(PAUSE);
        }
    }
}

fn transaction(client: &mut dyn Redis, number: usize, _: &mut State) {
    let key = format!("{{t}}{number}");
    let commands = [
        command(&["SET", &key, &format!("v:{key}")]),
        command(&["INCR", "{t}counter"]),
        command(&["RPUSH", "{t}list", &number.to_string()]),
    ];
    let facts =
        [format!("set={key}"), "add={t}counter".to_owned(), format!("push={{t}}list={number}")];
    let result = client.run(&commands, true);
    settle(client, "transaction", &facts, result);
}

/// Increments a counter by GET and SET under WATCH, which is correct only if a concurrent write
/// aborts the transaction.
fn watch(client: &mut dyn Redis, _: usize, _: &mut State) {
    let counter = "{w}counter";
    let read = client.call(&command(&["WATCH", counter]));
    let read = match read.and_then(|_| client.call(&command(&["GET", counter]))) {
        Ok(read) => read,
        Err(error) => {
            fail(client, "watch", &[], &error);
            return;
        }
    };
    let following =
        (text(&read).map_or(0, |text| text.parse::<i64>().expect("a number")) + 1).to_string();
    let commands =
        [command(&["SET", counter, &following]), command(&["RPUSH", "{w}list", &following])];
    let facts = ["add={w}counter".to_owned()];
    match client.run(&commands, true) {
        // Another client changed the counter first.
        Ok(Value::Nil) => {}
        result => {
            settle(client, "watch", &facts, result);
        }
    }
}

fn stream(client: &mut dyn Redis, number: usize, _: &mut State) {
    let result = client.call(&command(&["XADD", "stream", "*", "n", &number.to_string()]));
    settle(client, "stream", &[format!("xadd={number}")], result);
}

/// Reads and acknowledges entries as a consumer of a group, starting with its pending entries.
fn group(client: &mut dyn Redis, _: usize, state: &mut State) {
    let begin = if std::mem::take(&mut state.is_sure) { ">" } else { "0" };
    let words = "XREADGROUP GROUP g c COUNT 10 BLOCK 500 STREAMS stream";
    let words: Vec<&str> = words.split(' ').chain([begin]).collect();
    let reply = match client.call(&command(&words)) {
        Ok(reply) => reply,
        Err(error) => {
            fail(client, "group", &[], &error);
            return;
        }
    };
    let mut ids = Vec::new();
    gather_ids(&reply, &mut ids);
    if ids.is_empty() {
        state.is_sure = true;
        return;
    }
    let facts: Vec<String> = ids.iter().map(|id| format!("xack={id}")).collect();
    let words: Vec<&str> = ["XACK", "stream", "g"].into_iter().chain(ids).collect();
    let result = client.call(&command(&words));
    state.is_sure = settle(client, "group", &facts, result).is_some();
}

/// Collects the stream IDs in a reply. An entry is a pair of an ID and an array of fields.
fn gather_ids<'a>(value: &'a Value, ids: &mut Vec<&'a str>) {
    let Value::Array(items) = value else { return };
    if let [id, Value::Array(_)] = items.as_slice()
        && let Some(id) = text(id).filter(|id| id.contains('-'))
    {
        ids.push(id);
        return;
    }
    items.iter().for_each(|item| gather_ids(item, ids));
}

fn push(client: &mut dyn Redis, number: usize, _: &mut State) {
    let key = ["queue", "{m}from"][number % 2];
    let result = client.call(&command(&["RPUSH", key, &number.to_string()]));
    settle(client, "push", &[format!("push={key}={number}")], result);
}

fn pop(client: &mut dyn Redis, _: usize, _: &mut State) {
    match client.call(&command(&["BLPOP", "queue", "1"])) {
        Ok(Value::Array(items)) => {
            let popped = text(&items[1]).expect("a text");
            say("pop", "done", &[format!("pop=queue={popped}")], None);
        }
        Ok(_) => {}
        Err(error) => {
            fail(client, "pop", &[], &error);
        }
    }
}

fn mv(client: &mut dyn Redis, _: usize, _: &mut State) {
    match client.call(&command(&["BLMOVE", "{m}from", "{m}to", "LEFT", "RIGHT", "1"])) {
        Ok(value) => {
            if let Some(moved) = text(&value) {
                say("move", "done", &[format!("move={moved}")], None);
            }
        }
        Err(error) => {
            fail(client, "move", &[], &error);
        }
    }
}

fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        _ => None,
    }
}

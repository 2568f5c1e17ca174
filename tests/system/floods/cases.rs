//! Flood definitions: traffic patterns of malicious or buggy clients.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use raftkv_test_support::process::Cluster;
use raftkv_test_support::process::client::{Resp, Value, encode};

use super::attack::{Attack, Orders, connect};
use super::http2;

/// The numbers of clients in a flood: large in the full form, and small in the short form, which
/// runs beside other tests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    pub(crate) idle: usize,
    pub(crate) many: usize,
    pub(crate) few: usize,
}

/// One kind of flood: its name, its limits, and the function that starts it.
pub(crate) struct Flood {
    pub(crate) name: &'static str,
    /// Whether other clients' latency must stay low. If not, the flood's requests are served like
    /// theirs, and all clients wait longer.
    pub(crate) is_cheap: bool,
    /// The minimum volume at full scale, in the flood's own unit: about a tenth of what it can send
    /// in its time on two cores, or all its connections if it only holds them open.
    pub(crate) least: u64,
    /// The extra memory that a node may use to buffer this flood, in MiB. The node must reject
    /// input beyond that.
    pub(crate) held_mib: u64,
    pub(crate) start: Start,
}

pub(crate) const ALL: [Flood; 15] = [
    dear("redirects", 2_000_000, redirects),
    dear("pipelines", 300_000, pipelines),
    dear("slow-readers", 100, slow_readers),
    dear("slow-subscribers", 1_000, slow_subscribers),
    dear("scripts", 5_000, scripts),
    cheap("idle", 10_000, idle),
    cheap("slow-loris", 500, slow_loris),
    cheap("nothings", 2_000_000, nothings),
    cheap("bombs", 10_000, bombs),
    Flood { held_mib: 1024, ..dear("half-requests", 100, half_requests) },
    cheap("http2-settings", 2_000_000, http2_settings),
    cheap("http2-pings", 2_000_000, http2_pings),
    cheap("http2-continuations", 300_000, http2_continuations),
    cheap("http2-resets", 5_000_000, http2_resets),
    cheap("http2-connections", 125, http2_connections),
];

type Start = fn(&Cluster, usize, Scale) -> Result<Attack, String>;

const fn cheap(name: &'static str, least: u64, start: Start) -> Flood {
    Flood { name, is_cheap: true, least, held_mib: 0, start }
}

const fn dear(name: &'static str, least: u64, start: Start) -> Flood {
    Flood { is_cheap: false, ..cheap(name, least, start) }
}

fn commands(count: usize, command: impl Fn(usize) -> Vec<Vec<u8>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    (0..count).for_each(|at| encode(&command(at), &mut bytes));
    bytes
}

fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

/// Starts a client that sends the pipeline again whenever its `count` reply lines have arrived.
fn answered(attack: &mut Attack, port: u16, pipeline: Vec<u8>, count: usize) {
    attack.spawn(move |orders: Orders| {
        while !orders.is_over() {
            let Ok(mut stream) = connect(port) else { continue };
            while orders.send(&mut stream, &pipeline) && orders.read_lines(&mut stream, count) {
                orders.count(count as u64);
            }
        }
    });
}

/// Clients that send writes to followers, and ignore the redirects.
fn redirects(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let mut attack = Attack::default();
    for (at, node) in cluster.nodes.iter().enumerate().filter(|(at, _)| *at != leader) {
        for client in 0..scale.few {
            let pipeline = commands(200, |n| words(&["SET", &format!("k{at}.{client}.{n}"), "v"]));
            answered(&mut attack, node.resp, pipeline, 200);
        }
    }
    Ok(attack)
}

/// Long pipelines of writes to the leader.
fn pipelines(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let mut attack = Attack::default();
    for client in 0..scale.few {
        let value = "v".repeat(100);
        let pipeline = commands(500, |n| words(&["SET", &format!("p{client}.{n}"), &value]));
        answered(&mut attack, cluster.nodes[leader].resp, pipeline, 500);
    }
    Ok(attack)
}

/// Clients that ask for large values and read nothing.
fn slow_readers(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let port = cluster.nodes[leader].resp;
    let mut client = Resp::connect(port).map_err(|error| error.to_string())?;
    let large = "x".repeat(4 << 20);
    let set = client.call(&["SET", "large", &large])?;
    if set != Value::Simple("OK".into()) {
        return Err(format!("{set:?} to a large SET"));
    }
    let mut attack = Attack::default();
    for _ in 0..scale.many / 5 {
        let mut stream = connect(port).map_err(|error| error.to_string())?;
        stream
            .write_all(&commands(100, |_| words(&["GET", "large"])))
            .map_err(|error| error.to_string())?;
        attack.hold([stream]);
    }
    Ok(attack)
}

/// Subscribers on every node that never read, and a publisher of 64 KiB messages. At full scale,
/// a copy of each message for each subscriber would exceed the memory bound several times.
fn slow_subscribers(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let mut subscribers = Vec::new();
    for node in cluster.nodes.iter().cycle().take(scale.many / 2) {
        let mut subscriber = node.resp();
        match subscriber.call(&["SUBSCRIBE", "news"])? {
            Value::Array(_) => subscribers.push(subscriber),
            other => return Err(format!("SUBSCRIBE returned {other:?}")),
        }
    }
    let mut publisher = cluster.nodes[leader].resp();
    let mut attack = Attack::default();
    attack.spawn(move |orders| {
        let publish = ["PUBLISH", "news", &"x".repeat(64 << 10)];
        while !orders.is_over() {
            let Ok(reply) = publisher.call(&publish) else { break };
            orders.count(u64::from(matches!(reply, Value::Integer(_))));
        }
        drop(subscribers);
    });
    Ok(attack)
}

/// Clients that put their arguments in the script's text, so that each call compiles and caches a
/// new script. Each script also leaves 128 KiB of garbage.
fn scripts(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let mut attack = Attack::default();
    for number in 0..scale.few {
        let mut client = cluster.nodes[leader].resp();
        attack.spawn(move |orders| {
            for call in (0_u64..).take_while(|_| !orders.is_over()) {
                let garbage = format!("string.rep('{number:032}{call:032}', 2048)");
                let script = format!("return redis.call('INCRBY', 'bytes', #{garbage})");
                let Ok(reply) = client.call(&["EVAL", &script, "0"]) else { break };
                orders.count(u64::from(matches!(reply, Value::Integer(_))));
            }
        });
    }
    Ok(attack)
}

/// The maximum number of connections, all idle. Further ones must be rejected.
fn idle(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let port = cluster.nodes[leader].resp;
    let mut attack = Attack::default();
    for _ in 0..scale.idle {
        // Each sends one command first: the node must not keep the memory that it used for that.
        let mut client = connect(port).map_err(|error| error.to_string())?;
        client.write_all(b"PING\r\n").map_err(|error| error.to_string())?;
        attack.hold([client]);
    }
    if scale.idle >= 10_000 {
        let mut told = 0;
        for _ in 0..10 {
            let mut client = Resp::connect(port).map_err(|error| error.to_string())?;
            let refusal = client.receive();
            told += usize::from(matches!(&refusal,
                Ok(Value::Error(error)) if error == "ERR max number of clients reached"));
        }
        if told == 0 {
            return Err("excess connections were not rejected".into());
        }
    }
    Ok(attack)
}

/// Requests that come byte by byte.
fn slow_loris(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let mut attack = Attack::default();
    let node = &cluster.nodes[leader];
    let head = b"GET /kv/k HTTP/1.1\r\nhost: localhost\r\nx-slow: ";
    for (port, request) in [
        (node.resp, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000\r\n".as_slice()),
        (node.http, head.as_slice()),
    ] {
        let count = scale.many;
        attack.spawn(move |orders| {
            let mut streams: Vec<Option<(TcpStream, usize)>> = Vec::new();
            streams.resize_with(count, || None);
            let pause = Duration::from_secs(1) / u32::try_from(count).unwrap();
            // Each connection sends one byte per second, evenly staggered.
            for at in (0..count).cycle().take_while(|_| !orders.is_over()) {
                std::thread::sleep(pause);
                let sent = streams[at].take().or_else(|| Some((connect(port).ok()?, 0)));
                let Some((mut stream, sent)) = sent else { continue };
                // A connection that the node has closed is reopened in the next round.
                if stream.write_all(&[*request.get(sent).unwrap_or(&b'a')]).is_ok() {
                    orders.count(1);
                    streams[at] = Some((stream, sent + 1));
                }
            }
        });
    }
    Ok(attack)
}

/// Meaningless requests, sent as fast as possible: Redis treats the first kind as an empty request,
/// and the others are not commands.
fn nothings(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let port = cluster.nodes[leader].resp;
    let mut attack = Attack::default();
    for nothing in ["*-1000000000\r\n", "$536870912\r\n", "x\n"].map(|text| text.repeat(1000)) {
        for _ in 0..scale.few / 2 {
            let nothing = nothing.clone().into_bytes();
            attack.spawn(move |orders| orders.repeat(port, b"", &nothing, 1000, true));
        }
    }
    Ok(attack)
}

/// Requests that announce a size beyond the limits, or data that never arrives.
fn bombs(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let port = cluster.nodes[leader].resp;
    let nested = "*1\r\n".repeat(100_000);
    let inline = "a".repeat((64 << 10) + 1);
    let bombs = [
        "*1000000000\r\n",
        "*2147483647\r\n$536870912\r\n",
        "*1\r\n$-1\r\n",
        &nested,
        &inline,
        "*99999999999999999999999\r\n",
    ];
    let mut attack = Attack::default();
    for bomb in bombs.map(|bomb| bomb.as_bytes().to_vec()) {
        attack.spawn(move |orders| orders.reconnect(port, &bomb));
    }
    // These headers are within the limits, but their data never arrives.
    for head in ["*1048576\r\n", "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8388608\r\n"] {
        for _ in 0..scale.many {
            let mut stream = connect(port).map_err(|error| error.to_string())?;
            stream.write_all(head.as_bytes()).map_err(|error| error.to_string())?;
            attack.hold([stream]);
        }
    }
    Ok(attack)
}

/// The error for a client whose request grows while the total of all client buffers is at its
/// limit.
const TOO_MUCH: &[u8] = b"-ERR too much input is held by all clients";
/// The bytes that are sent of each request. A read buffer doubles when it is full, so slightly less
/// than 8 MiB uses nearly all the reserved memory.
const HALF_BYTES: usize = (8 << 20) - (512 << 10);

/// Large requests that are never completed. The node must limit the total memory that it holds for
/// them.
fn half_requests(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let port = cluster.nodes[leader].resp;
    let mut attack = Attack::default();
    let head = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8388608\r\n".as_slice();
    let half = Arc::new([head, &vec![b'x'; HALF_BYTES]].concat());
    for _ in 0..scale.few {
        let half = Arc::clone(&half);
        let count = scale.many * 3 / 40;
        attack.spawn(move |orders| {
            let mut streams = Vec::new();
            for _ in 0..count {
                let Ok(mut stream) = connect(port) else { continue };
                orders.count(u64::from(orders.send(&mut stream, &half)));
                streams.push(stream);
            }
            while !orders.is_over() {
                orders.wait(Duration::from_millis(200));
                orders.count_refused(&mut streams, TOO_MUCH);
            }
        });
    }
    Ok(attack)
}

/// Two connections that repeat HTTP/2 frames on the peer port, which anyone with network access
/// could do.
fn frames(cluster: &Cluster, leader: usize, opening: &[u8], again: &[u8], count: u64) -> Attack {
    let port = cluster.nodes[leader].grpc;
    let mut attack = Attack::default();
    for _ in 0..2 {
        let (opening, again) = (opening.to_vec(), again.to_vec());
        attack.spawn(move |orders| orders.repeat(port, &opening, &again, count, true));
    }
    attack
}

/// SETTINGS frames, each of which requires an acknowledgement.
fn http2_settings(cluster: &Cluster, leader: usize, _scale: Scale) -> Result<Attack, String> {
    Ok(frames(cluster, leader, &http2::opening(), &http2::settings(200), 200))
}

/// PING frames, each of which requires a reply.
fn http2_pings(cluster: &Cluster, leader: usize, _scale: Scale) -> Result<Attack, String> {
    Ok(frames(cluster, leader, &http2::opening(), &http2::pings(200), 200))
}

/// A header block that never ends.
fn http2_continuations(cluster: &Cluster, leader: usize, _scale: Scale) -> Result<Attack, String> {
    let opening = [http2::opening(), http2::endless_head()].concat();
    Ok(frames(cluster, leader, &opening, &http2::continuations(4), 4))
}

/// Streams that are reset as soon as they are opened. Stream IDs must increase, so repeating them
/// is a connection error, after which the sender reconnects.
fn http2_resets(cluster: &Cluster, leader: usize, _scale: Scale) -> Result<Attack, String> {
    Ok(frames(cluster, leader, &http2::opening(), &http2::resets(1, 400), 400))
}

/// Idle connections to the peer port. Half send nothing and are closed by the node; the others send
/// the preface, but never answer a ping.
fn http2_connections(cluster: &Cluster, leader: usize, scale: Scale) -> Result<Attack, String> {
    let port = cluster.nodes[leader].grpc;
    let mut attack = Attack::default();
    for at in 0..scale.many / 4 {
        let mut stream = connect(port).map_err(|error| error.to_string())?;
        if at % 2 == 0 {
            stream.write_all(&http2::opening()).map_err(|error| error.to_string())?;
        }
        attack.hold([stream]);
    }
    Ok(attack)
}

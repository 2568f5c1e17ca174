//! Links to a node break at any byte, and the client cannot tell. `SEED` decides the commands.

use std::io::Read;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{scope, spawn};

use raftkv_test_support::needs;
use raftkv_test_support::process::client::encode;
use raftkv_test_support::process::proxy::Proxy;
use raftkv_test_support::process::{Cluster, Port};
use raftkv_test_support::random::{Random, seed};

use super::{check, receive};

/// Each item is a series of commands. None has a reply that depends on the node or the time.
const SERIES: [&str; 29] = [
    "INCR n",
    "INCR n; GET n; INCR n; GET n",
    "GET n; APPEND s x; STRLEN s",
    "SET lock a NX; DEL lock; DEL lock",
    "RPUSH q a b; LRANGE q 0 -1; LPOP q",
    "RPUSH q c; BLPOP q 0",
    "RPUSH q d; BLMOVE q done LEFT RIGHT 0; LLEN done",
    "BLPOP empty 0.001",
    "EVAL return(redis.call('INCR','n')) 0; INCR n",
    "EVAL return(redis.error_reply('@end')) 0",
    "KEYS n; INCR n",
    "INCR s; INCR; NOSUCH 1; SET k v BAD; INCR n",
    "MULTI; INCR n; PING; GET n; EXEC",
    "MULTI; INCR n; SELECT 2; INCR n; EXEC",
    "MULTI; INCR n; NOSUCH; EXEC",
    "MULTI; INCR n; DISCARD",
    "WATCH n; GET n; MULTI; INCR n; EXEC",
    "WATCH n; INCR n; MULTI; INCR n; EXEC",
    "WATCH n; MULTI; INCR n; EXEC; WATCH n; INCR n; UNWATCH",
    "INCR n; SELECT 3; BLPOP empty 0.001; SELECT 0; MULTI; INCR n; EXEC",
    "INCR n; CLIENT REPLY SKIP; BLPOP empty 0.001; INCR n; CLIENT SETNAME other; INCR n",
    "INCR n; WAIT 0 0; INCR n; XREAD BLOCK 1 STREAMS none $; INCR n",
    "WATCH n; INCR m; UNWATCH; INCR n; MULTI; INCR m; EXEC",
    "SELECT 0; ECHO a",
    "SELECT 1; PING",
    "CLIENT REPLY SKIP; INCR n; GET n",
    "CLIENT REPLY OFF; INCR n; INCR n; CLIENT REPLY ON",
    "CLIENT REPLY SKIP; HELLO 3 SETNAME three; CLIENT GETNAME; GET missing",
    "SUBSCRIBE a b; PING; UNSUBSCRIBE a b; RESET",
];

/// The size of a link's greeting and first heartbeat.
const HANDSHAKE_BYTES: usize = (16 << 10) + 32;

/// Relays to `target`, and breaks each link after a random number of bytes. Probes are not broken.
fn breaking_relay(target: SocketAddr, bytes_max: usize) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (address, mut random) = (listener.local_addr().unwrap(), Random::for_part(seed(), "links"));
    spawn(move || {
        for near in listener.incoming().flatten() {
            let (Ok(far), mut greeting) = (TcpStream::connect(target), [0; 16]) else { continue };
            let is_probe = near.peek(&mut greeting).is_ok() && greeting.ends_with(b" -");
            for (from, to) in [(&near, &far), (&far, &near)] {
                let (from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                let bytes = (HANDSHAKE_BYTES + random.below(bytes_max)) as u64;
                let bytes = if is_probe { u64::MAX } else { bytes };
                spawn(move || {
                    let _ =
                        (to.set_nodelay(true), std::io::copy(&mut (&from).take(bytes), &mut to));
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    address
}

/// Starts one node that advertises such a relay, and a proxy for it.
fn start(bytes_max: usize) -> (Cluster, Proxy) {
    let mut cluster = Cluster::stopped(1, &[]);
    let addresses = cluster.nodes[0].addresses();
    let relay = breaking_relay(addresses[Port::Resp as usize], bytes_max);
    cluster.connect(&[], |_, _, port| match port {
        Port::Resp => relay,
        _ => addresses[port as usize],
    });
    cluster.start_all();
    let proxy = Proxy::ready(&[relay], &[]);
    (cluster, proxy)
}

#[test]
fn replies_are_those_of_a_direct_connection() {
    let (cluster, proxy) = start(12_000);
    let (mut random, mut requests) = (Random::for_part(seed(), "commands"), Vec::new());
    let series = (0..400).map(|_| random.pick(&SERIES));
    for line in ["FLUSHALL"].into_iter().chain(series).chain(["QUIT"]).flat_map(|it| it.split("; "))
    {
        encode(&Vec::from_iter(line.split(' ')), &mut requests);
    }
    let [expected, actual] = [cluster.nodes[0].resp(), proxy.resp()]
        .map(|client| String::from_utf8(client.converse(&requests)).unwrap());
    let same = expected.bytes().zip(actual.bytes()).take_while(|(one, other)| one == other).count();
    let around = |text: &str| text[same.saturating_sub(100)..text.len().min(same + 100)].to_owned();
    assert_eq!(around(&actual), around(&expected), "SEED={}", seed());
    assert!(proxy.metric("resumed_total") >= 10);
}

#[needs("slow-tests")]
#[test]
fn subscriber_gets_every_message_once_and_in_order() {
    const MESSAGES: usize = 600;
    let (cluster, proxy) = start(6_000);
    let (mut subscriber, mut publisher) = (proxy.resp(), cluster.nodes[0].resp());
    publisher.run("PUBLISH news before");
    check(
        &mut subscriber,
        "SUBSCRIBE news -> [subscribe news 1]; PSUBSCRIBE n* -> [psubscribe n* 2]",
    );
    scope(|scope| {
        scope.spawn(|| {
            for number in (0..MESSAGES).step_by(2) {
                // Each log entry has three messages, of which the second is for nobody.
                let lines = format!(
                    "PUBLISH news {number}\nPUBLISH other x\nPUBLISH news {}\n",
                    number + 1
                );
                publisher.send_raw(lines.as_bytes()).unwrap();
                (0..3).for_each(|_| drop(publisher.receive().unwrap()));
            }
        });
        for number in 0..MESSAGES {
            assert_eq!(receive(&mut subscriber), format!("[message news {number}]"));
            assert_eq!(receive(&mut subscriber), format!("[pmessage n* news {number}]"));
        }
    });
    assert!(proxy.metric("resumed_total") >= 10);
}

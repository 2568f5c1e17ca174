//! Hung disk: I/O neither fails nor completes.

use std::thread;
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{TIMEOUT, wait_for, wait_until};

use super::namespace::{Machines, Namespace};

const MIX: Mix =
    Mix { resp: 3, http: 1, pipeline: 8, ballast: 4 << 10, pause: Duration::from_millis(4) };
/// The least time after which a node considers its disk hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(3);
/// The hang timeout and an election, on a slow machine.
const TAKE_OVER_MAX: Duration = Duration::from_secs(12);

/// The leader's disk hangs: another node must take over, and the old leader must catch up once its
/// disk works again.
pub(crate) fn leader(namespace: &Namespace) {
    let mut machines = Machines::start(namespace, 512 << 20);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let hung = machines.cluster.leader();
    machines.disks[hung].freeze();
    let frozen = Instant::now();
    let leader = wait_for("another leader", || {
        (0..3).find(|at| *at != hung && machines.cluster.nodes[*at].leads())
    });
    let took = frozen.elapsed();
    assert!(took < TAKE_OVER_MAX, "it took {took:?} until another led");
    println!("hung disk: another node led after {:.1} s", took.as_secs_f64());
    for _ in 0..10 {
        load.wait_for_progress();
    }
    // The node still answers requests that do not need its disk.
    let status = machines.cluster.nodes[hung].status().expect("it answers");
    assert_eq!(status["role"], "follower", "{status}");
    let redirect = machines.cluster.nodes[hung].resp().call(&["GET", "k"]).unwrap();
    assert_eq!(redirect.moved_to(), Some(machines.cluster.nodes[leader].resp), "{redirect:?}");
    assert!(machines.cluster.nodes[hung].log().contains("the disk hangs"));
    assert!(frozen.elapsed() < TIMEOUT, "the disk was frozen all the time");

    machines.disks[hung].thaw();
    load.wait_for_progress();
    load.stop().check(&machines.cluster);
    machines.cluster.assert_converged();
}

/// The leader's disk hangs briefly, and more is written than fits in memory: the clients wait, and
/// nothing is refused. On a slow machine the hang timeout may expire first, and only then may a
/// write fail.
pub(crate) fn briefly(namespace: &Namespace) {
    const CLIENTS: usize = 8;
    const WRITES: usize = 20;
    let mut machines = Machines::start(namespace, 1 << 30);
    let (at, frozen) = (machines.cluster.leader(), Instant::now());
    machines.disks[at].freeze();
    let node = &machines.cluster.nodes[at];
    let has_timed_out =
        || frozen.elapsed() >= HANG_TIMEOUT && node.log().contains("the disk hangs");
    let write = |client: usize| {
        let (mut resp, value) = (node.resp(), vec![b'v'; 1 << 20]);
        let is_written = |key: &String| {
            let reply = resp.call(&["SET".as_bytes(), key.as_bytes(), &value]);
            let is_ok = reply == Ok(Value::Simple("OK".to_owned()));
            if !is_ok {
                assert!(frozen.elapsed() >= HANG_TIMEOUT, "{reply:?}");
                wait_until(&format!("the alarm that explains {reply:?}"), has_timed_out);
            }
            is_ok
        };
        let keys = (0..WRITES).map(|count| format!("{client}:{count}"));
        keys.take_while(is_written).collect::<Vec<_>>()
    };
    let written: Vec<String> = thread::scope(|scope| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|client| scope.spawn(move || write(client))).collect();
        wait_until("a write that waits", || {
            let mut impatient =
                Resp::connect_within(node.resp, Duration::from_millis(300)).unwrap();
            impatient.call(&["SET", "impatient", "v"]).is_err() || has_timed_out()
        });
        machines.disks[at].thaw();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    println!("brief hang: {} of {} writes were acknowledged", written.len(), CLIENTS * WRITES);
    let mut leader = machines.cluster.nodes[machines.cluster.settle()].resp();
    for key in written {
        assert_eq!(leader.call(&["STRLEN", &key]), Ok(Value::Integer(1 << 20)), "{key}");
    }
}

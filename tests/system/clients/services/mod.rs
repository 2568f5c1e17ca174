//! Service tests: programs in Java and Go use locks, counters, listeners and caches, while the node
//! that they are connected to hands over, restarts, is killed and is paused.
//!
//! Each library runs with each kind of [`Connection`], on a three-node cluster of its own. Every
//! workload must make progress after every fault, and [`check`] decides what else a fault may cost.

mod balancer;
mod check;
mod history;
mod run;
mod self_test;

use std::sync::Mutex;

use super::language::Language::{self, Go, Java};

/// Services that run at the same time. Each spends most of its time waiting.
const THREADS: usize = 3;

/// How a service reaches the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Connection {
    /// A standalone client, with a load balancer in front of nodes in forward mode.
    Balancer,
    /// A standalone client, with `raftkv proxy` in front of nodes in redirect mode.
    Proxy,
    /// A Sentinel client, with nodes in forward mode.
    Sentinel,
    /// A Sentinel client, with nodes in redirect mode.
    SentinelRedirect,
    /// A cluster client, with nodes in redirect mode.
    Cluster,
}

impl Connection {
    /// Returns whether any node that the service reaches accepts writes.
    fn forwards(self) -> bool {
        matches!(self, Self::Balancer | Self::Proxy | Self::Sentinel)
    }
}

pub(super) struct Service {
    pub(super) name: &'static str,
    pub(super) language: Language,
    program: &'static str,
    connection: Connection,
}

impl Service {
    pub(super) fn uses_proxy(&self) -> bool {
        self.connection == Connection::Proxy
    }
}

/// Returns a library's service for each kind of connection.
macro_rules! services {
    ($library:literal, $language:expr, $program:literal) => {
        [
            (concat!($library, "-balancer"), Connection::Balancer),
            (concat!($library, "-proxy"), Connection::Proxy),
            (concat!($library, "-sentinel"), Connection::Sentinel),
            (concat!($library, "-sentinel-redirect"), Connection::SentinelRedirect),
            (concat!($library, "-cluster"), Connection::Cluster),
        ]
        .map(|(name, connection)| Service {
            name,
            language: $language,
            program: $program,
            connection,
        })
    };
}

pub(super) fn all() -> impl Iterator<Item = Service> {
    let libraries = [
        services!("spring", Java, "SpringService"),
        services!("redisson", Java, "RedissonService"),
        services!("jedis", Java, "JedisService"),
        services!("go-redis", Go, "go-redis"),
        services!("rueidis", Go, "rueidis"),
    ];
    libraries.into_iter().flatten()
}

/// Tests the wanted services, prints a table row for each fault, and returns the failures.
pub(super) fn test(is_wanted: impl Fn(&str) -> bool, is_verbose: bool) -> Vec<String> {
    let wanted: Vec<Service> = all().filter(|service| is_wanted(service.name)).collect();
    if wanted.is_empty() {
        return Vec::new();
    }
    self_test::run();
    println!("\n{}", run::TABLE_HEAD);
    let queue = Mutex::new(wanted.iter());
    let work = || {
        let services = std::iter::from_fn(|| queue.lock().unwrap().next());
        let test =
            |service: &Service| super::failure_of(service.name, || run::run(service, is_verbose));
        services.filter_map(test).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let threads = [(); THREADS].map(|()| scope.spawn(work));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

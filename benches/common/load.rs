//! Measurement of a load: runs the generator's clients on this thread, and records their latency
//! and the servers' CPU time.
//!
//! In an open loop, latency counts from when a request was due, so a stall is not hidden by the
//! requests that it held back (coordinated omission).

use std::cell::{Cell, RefCell};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use raftkv_test_support::process::generator::{Driver, Generator, Pace};
use raftkv_test_support::random::Random;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::common::Fallible;
use crate::common::clients::resp::Waitaof;
use crate::common::clients::{
    ANSWER_DEADLINE, Client, Connection, Operation, Protocol, Request, SET, block_on, value_of,
};
use crate::common::machine::cpu_of;
use crate::common::peers::Peer;

/// The time under load before a measurement begins.
const WARM_UP: Duration = Duration::from_millis(300);

/// The requests that clients send, and for how long.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Each request is one of these, at random.
    pub(crate) operations: &'static [Operation],
    pub(crate) connections: u32,
    /// The number of requests that a connection sends together.
    pub(crate) pipeline: usize,
    pub(crate) value_bytes: usize,
    /// Keys are drawn at random from this many.
    pub(crate) keys: u64,
    /// Whether raftkv is asked through HTTP instead of RESP.
    pub(crate) uses_http: bool,
    /// Pipelines per second in an open loop, or `None` for a closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) time: Duration,
}

impl Load {
    /// Returns the load that all others vary: SET of 64 bytes from 50 clients in a closed loop.
    pub(crate) fn plain(time: Duration) -> Self {
        Self {
            operations: &[SET],
            connections: 50,
            pipeline: 1,
            value_bytes: 64,
            keys: 100_000,
            uses_http: false,
            rate: None,
            time,
        }
    }

    /// Returns an open loop in which each connection sends ten times a second, up to 1,000 of them.
    pub(crate) fn at_rate(self, per_second: f64) -> Self {
        let connections = ((per_second / 10.0) as u32).clamp(1, 1_000);
        Self { connections, rate: Some(per_second), ..self }
    }
}

/// The result of one measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Figures {
    pub(crate) per_second: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) max_ms: f64,
    /// CPU time per operation: of all servers, of the leader, and of the leader's main thread.
    pub(crate) cpu_us: f64,
    pub(crate) leader_cpu_us: f64,
    pub(crate) main_thread_us: f64,
    /// The generator's use of one core. Near 1, it limits the rate.
    pub(crate) generator_share: f64,
    /// Operations that failed. They count in no other figure.
    pub(crate) refused: usize,
    /// Operations that succeeded, including those of the warm-up.
    pub(crate) total: f64,
    /// Raft log entries per operation. Only the headline measures them.
    pub(crate) log_entries: f64,
    /// A proxy's CPU time per operation. Only the comparison of proxies measures it.
    pub(crate) proxy_cpu_us: f64,
}

/// The CPU times at the start of a measurement.
pub(crate) struct Meter {
    started: Instant,
    cpu: [Duration; 4],
}

impl Meter {
    pub(crate) fn start(peer: &Peer) -> Fallible<Self> {
        let pid = peer.pids()[0];
        let [leader, main_thread] = [pid.to_string(), format!("{pid}/task/{pid}")];
        let cpu = [peer.cpu()?, cpu_of(&leader)?, cpu_of(&main_thread)?, cpu_of("thread-self")?];
        Ok(Self { started: Instant::now(), cpu })
    }

    /// Returns the rate and the CPU times of the operations done since the start.
    pub(crate) fn figures(&self, peer: &Peer, operations: f64) -> Fallible<Figures> {
        if operations == 0.0 {
            return Err("no operation succeeded".into());
        }
        let now = Self::start(peer)?;
        let seconds = (now.started - self.started).as_secs_f64();
        let used = |at: usize| (now.cpu[at] - self.cpu[at]).as_secs_f64();
        let [cpu_us, leader_cpu_us, main_thread_us] =
            [0, 1, 2].map(|at| used(at) * 1e6 / operations);
        Ok(Figures {
            per_second: operations / seconds,
            cpu_us,
            leader_cpu_us,
            main_thread_us,
            generator_share: used(3) / seconds,
            ..Figures::default()
        })
    }
}

/// The outcomes of all clients.
struct Tally {
    latencies_ns: RefCell<Histogram<u64>>,
    refused: Cell<usize>,
}

/// Opens the load's connections.
pub(crate) async fn connect(peer: &Peer, load: Load) -> Fallible<Vec<Connection>> {
    let (mut target, value) = (peer.target(load.uses_http), value_of(load.value_bytes));
    if let Protocol::Resp(Some(waitaof)) = &mut target.protocol
        && load.connections < 50
    {
        *waitaof = Waitaof::AfterReplies;
    }
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        let open = Connection::open(&target, load.operations, &value);
        connections.push(timeout(ANSWER_DEADLINE, open).await??);
    }
    Ok(connections)
}

/// Measures a load for its time.
pub(crate) fn measure(peer: &Peer, load: Load) -> Fallible<Figures> {
    block_on(async { measure_clients(peer, load, connect(peer, load).await?).await })
}

/// Like [`measure`], with the caller's own clients. Run it with [`block_on`].
pub(crate) async fn measure_clients<C: Client>(
    peer: &Peer,
    load: Load,
    clients: Vec<C>,
) -> Fallible<Figures> {
    let until = async {
        sleep(load.time).await;
        Ok(())
    };
    run(peer, load, clients, until).await
}

/// Measures a load while `action` runs on another thread. Also returns the action's seconds.
pub(crate) fn measure_during(
    peer: &Peer,
    load: Load,
    action: impl FnOnce() + Send,
) -> Fallible<(Figures, f64)> {
    let mut seconds = 0.0;
    let figures = std::thread::scope(|scope| {
        let until = async {
            let (started, (done, is_done)) = (Instant::now(), tokio::sync::oneshot::channel());
            scope.spawn(move || {
                action();
                done.send(started.elapsed())
            });
            seconds = is_done.await?.as_secs_f64();
            Ok(())
        };
        block_on(async { run(peer, load, connect(peer, load).await?, until).await })
    })?;
    Ok((figures, seconds))
}

async fn run<C: Client>(
    peer: &Peer,
    load: Load,
    clients: Vec<C>,
    until: impl Future<Output = Fallible<()>>,
) -> Fallible<Figures> {
    let pace = match load.rate {
        Some(rate) => Pace::Open(Duration::try_from_secs_f64(f64::from(load.connections) / rate)?),
        None => Pace::Closed(Duration::ZERO),
    };
    let (generator, drivers) = Generator::with_drivers(load.connections, pace);
    let latencies_ns = RefCell::new(Histogram::new_with_bounds(1, 100_000_000_000, 3)?);
    let tally = Rc::new(Tally { latencies_ns, refused: Cell::new(0) });
    let mut tasks = JoinSet::new();
    for (seed, (driver, client)) in (0..).zip(drivers.into_iter().zip(clients)) {
        tasks.spawn_local(drive(driver, client, load, seed, Rc::clone(&tally)));
    }
    let window = async {
        sleep(WARM_UP).await;
        tally.latencies_ns.borrow_mut().reset();
        let (meter, before) = (Meter::start(peer)?, generator.acknowledged());
        until.await?;
        // A window can be shorter than one request.
        while generator.acknowledged() == before && meter.started.elapsed() < ANSWER_DEADLINE {
            sleep(Duration::from_millis(10)).await;
        }
        meter.figures(peer, (generator.acknowledged() - before) as f64)
    };
    let figures = tokio::select! {
        figures = window => figures?,
        Some(ended) = tasks.join_next() => return ended?.and(Err("a client has stopped".into())),
    };
    let total = generator.acknowledged() as f64;
    generator.stop();
    // Requests in flight count for the latency, or a stall at the end would be missed.
    timeout(ANSWER_DEADLINE, tasks.join_all()).await?.into_iter().collect::<Fallible<()>>()?;
    let [p50_ms, p99_ms, max_ms] =
        [0.5, 0.99, 1.0].map(|at| tally.latencies_ns.borrow().value_at_quantile(at) as f64 / 1e6);
    Ok(Figures { p50_ms, p99_ms, max_ms, refused: tally.refused.get(), total, ..figures })
}

async fn drive(
    driver: Driver,
    mut client: impl Client,
    load: Load,
    seed: u64,
    tally: Rc<Tally>,
) -> Fallible<()> {
    let (timer, mut random) = (Timer::new()?, Random::for_part(seed, "connection"));
    let mut requests = Vec::new();
    let send = async |due: Instant| {
        requests.resize_with(load.pipeline, || Request {
            operation: random.below_u64(load.operations.len() as u64) as usize,
            key: random.below_u64(load.keys),
        });
        let refused = client.call(&requests).await?;
        requests.clear();
        let (done, latency_ns) = (load.pipeline - refused, due.elapsed().as_nanos() as u64);
        tally.latencies_ns.borrow_mut().saturating_record_n(latency_ns, done as u64);
        tally.refused.set(tally.refused.get() + refused);
        Ok(done)
    };
    driver.run(async |time| timer.sleep(time).await, send).await
}

/// Writes each of the load's keys once.
pub(crate) fn fill(peer: &Peer, load: Load) -> Fallible<()> {
    let batch = ((16 << 10) / load.value_bytes.max(1)).clamp(1, 100);
    let load = Load { operations: &[SET], connections: 50, uses_http: false, ..load };
    block_on(async {
        let mut writers = JoinSet::new();
        for (writer, mut connection) in connect(peer, load).await?.into_iter().enumerate() {
            let firsts = (0..load.keys).step_by(batch).skip(writer);
            writers.spawn_local(async move {
                for first in firsts.step_by(load.connections as usize) {
                    connection.write_keys(first..load.keys.min(first + batch as u64)).await?;
                }
                Ok(())
            });
        }
        writers.join_all().await.into_iter().collect()
    })
}

/// A timer that is exact to microseconds. Tokio's own rounds up to a millisecond.
struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    /// `AsyncFd::new` is deprecated for descriptors that others may close. This one is owned.
    #[allow(deprecated, reason = "its replacement needs unsafe code")]
    fn new() -> Fallible<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        Ok(Self(AsyncFd::new(timerfd_create(TimerfdClockId::Monotonic, flags)?)?))
    }

    async fn sleep(&self, time: Duration) -> Fallible<()> {
        let once = Itimerspec { it_interval: Timespec::default(), it_value: time.try_into()? };
        // Setting the timer also resets it, so it need not be read.
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.readable().await?.clear_ready();
        Ok(())
    }
}

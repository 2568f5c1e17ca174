//! Injected delays: a round trip between the servers of a system, and slower syncs.
//!
//! Every system gets them in the same way. Its servers reach each other through the tests' relay,
//! and run under `slow_sync.c`. Clients connect directly.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{Duration, Instant};

use raftkv_test_support::process::relay::{Relay, intercept};
use tempfile::TempDir;

use crate::common::Fallible;
use crate::common::machine::output_of;

const COUNTERS: &str = "counters";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Delays {
    /// Added to a round trip between two servers, half in each direction.
    pub(crate) round_trip: Duration,
    /// Added to each sync.
    pub(crate) sync: Duration,
}

impl Delays {
    pub(crate) const NONE: Self = Self { round_trip: Duration::ZERO, sync: Duration::ZERO };
}

/// Applies delays to the servers of one system. A delay of zero leaves its mechanism out.
pub(crate) struct Injector {
    relay: Option<Relay>,
    /// The words that precede a server's command.
    pub(crate) launcher: Vec<String>,
    dir: TempDir,
}

impl Injector {
    pub(crate) fn new(Delays { round_trip, sync }: Delays) -> Fallible<Self> {
        let relay = (!round_trip.is_zero()).then(Relay::default);
        relay.iter().for_each(|relay| relay.link().delay = round_trip / 2);
        let (dir, mut launcher) = (tempfile::tempdir()?, Vec::new());
        if !sync.is_zero() {
            let [source, program, counters] = ["slow_sync.c", "slow_sync", COUNTERS]
                .map(|name| dir.path().join(name).display().to_string());
            fs::write(&source, include_str!("slow_sync.c"))?;
            fs::write(&counters, [0, 0, sync.as_nanos() as u64].map(u64::to_ne_bytes).concat())?;
            output_of(Command::new("cc").args(["-O2", "-pthread", &source, "-o", &program]))?;
            launcher = vec![program, counters];
            // A kernel without the filter fails here, with the reason.
            output_of(Command::new(&launcher[0]).args(&launcher[1..]).arg("true"))?;
        }
        Ok(Self { relay, launcher, dir })
    }

    /// Changes the delay of each sync, also in running servers. The first must be above zero.
    pub(crate) fn set_sync(&self, sync: Duration) -> io::Result<()> {
        let counters = fs::OpenOptions::new().write(true).open(self.dir.path().join(COUNTERS))?;
        counters.write_all_at(&(sync.as_nanos() as u64).to_ne_bytes(), 16)
    }

    /// Returns a command that runs a server with slower syncs.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let Some((launcher, args)) = self.launcher.split_first() else {
            return Command::new(program);
        };
        let mut command = Command::new(launcher);
        command.args(args).arg(program);
        command
    }

    /// Returns the address at which the other servers are to reach `server`.
    pub(crate) fn route(&self, server: SocketAddr) -> SocketAddr {
        let Some(relay) = self.relay.clone() else { return server };
        intercept(server, move |_| [relay.clone(), relay.clone()])
    }

    /// Measures both delays, and describes them. Fails if the servers have bypassed one.
    pub(crate) fn measure(&self) -> Fallible<String> {
        let mut parts = Vec::new();
        if let Some(relay) = &self.relay {
            if relay.link().bytes == 0 {
                return Err("the servers sent nothing through the relay".into());
            }
            parts.push(format!("a round trip of {:.2} ms", round_trip_ms(relay)?));
        }
        if !self.launcher.is_empty() {
            let counters = fs::read(self.dir.path().join(COUNTERS))?;
            let [calls, delay_ns] = [0, 1].map(|at| u64::from_ne_bytes(counters.as_chunks().0[at]));
            if calls == 0 {
                return Err("no sync was delayed".into());
            }
            parts.push(format!("{:.2} ms more per sync", delay_ns as f64 / calls as f64 / 1e6));
        }
        Ok(if parts.is_empty() { "no delays".to_owned() } else { parts.join(" and ") })
    }
}

/// Returns the median time of one byte through the relay and back.
fn round_trip_ms(relay: &Relay) -> io::Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut near = TcpStream::connect(relay.route(listener.local_addr()?))?;
    let (mut far, _) = listener.accept()?;
    median_ms(|| {
        near.write_all(&[0])?;
        far.read_exact(&mut [0])?;
        far.write_all(&[0])?;
        near.read_exact(&mut [0])
    })
}

/// Returns the median time of a small overwrite and its sync, without an injected delay.
pub(crate) fn plain_sync_ms() -> io::Result<f64> {
    let file = tempfile::tempfile()?;
    median_ms(|| file.write_all_at(&[1; 512], 0).and_then(|()| file.sync_data()))
}

fn median_ms(mut probe: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let mut times = [Duration::ZERO; 101];
    for time in &mut times {
        let started = Instant::now();
        probe()?;
        *time = started.elapsed();
    }
    times.sort();
    Ok(times[times.len() / 2].as_secs_f64() * 1e3)
}

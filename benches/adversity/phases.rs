//! The phases of a run: maintenance and faults, in terms that apply to both systems.

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::client::Addresses;
use super::machines::{Machines, SERVERS};
use crate::common::Fallible;
use crate::common::delays::Delays;

/// The timeout of one step, such as a backup or the catch-up of a server.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// The time between the start of a phase and its action, in which the requests of the previous
/// phase end.
const LEAD_IN: Duration = Duration::from_millis(500);
const SLOW_TIME: Duration = Duration::from_secs(20);
const SLOW_DISK: Delays = Delays { sync: Duration::from_millis(15), ..Delays::NONE };
const SLOW_NETWORK: Delays = Delays { round_trip: Duration::from_millis(40), ..Delays::NONE };
/// A server with a slow CPU is stopped and runs for these times in turn, as under a CPU quota.
const THROTTLE: [Duration; 2] = [Duration::from_millis(80), Duration::from_millis(20)];
/// How long a server hangs, or stays down after a kill.
const OUTAGE: Duration = Duration::from_secs(5);

/// An operator's actions on the three servers of a system. Redis' leader is its primary.
pub(crate) trait Servers {
    fn addresses(&self) -> Addresses;
    fn pid(&self, at: usize) -> u32;
    fn leader(&self) -> Option<usize>;
    /// Returns whether all servers have caught up, so that any one of them may fail.
    fn is_healthy(&self) -> bool;
    /// Fails if a server has crashed.
    fn check_processes(&mut self) -> Fallible<()>;
    /// Compacts a server's log, and waits for the end.
    fn snapshot(&self, at: usize) -> Fallible<()>;
    /// Copies a server's data to a file through the network.
    fn back_up(&self, at: usize) -> Fallible<()>;
    /// Shuts a server down as for planned maintenance. It is down even if this fails.
    fn stop(&mut self, at: usize) -> Fallible<()>;
    fn kill(&mut self, at: usize);
    /// Kills a server, and deletes its data.
    fn wipe(&mut self, at: usize) -> Fallible<()>;
    fn start(&mut self, at: usize) -> Fallible<()>;

    /// Waits until the system is healthy, and returns the leader.
    fn await_health(&self) -> Fallible<usize> {
        poll("healthy servers", || if self.is_healthy() { self.leader() } else { None })
    }
}

/// Waits until `probe` returns something.
pub(crate) fn poll<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> Fallible<T> {
    let started = Instant::now();
    while started.elapsed() < STEP_TIMEOUT {
        if let Some(value) = probe() {
            return Ok(value);
        }
        sleep(Duration::from_millis(100));
    }
    Err(format!("timed out waiting for {what}").into())
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Baseline,
    Snapshot,
    Backup,
    Replacement,
    RollingRestart,
    SlowDisk,
    SlowCpu,
    SlowNetwork,
    Hang,
    Kill,
}

impl Phase {
    pub(crate) const ALL: [Self; 10] = [
        Self::Baseline,
        Self::Snapshot,
        Self::Backup,
        Self::Replacement,
        Self::RollingRestart,
        Self::SlowDisk,
        Self::SlowCpu,
        Self::SlowNetwork,
        Self::Hang,
        Self::Kill,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Baseline => "Baseline",
            Self::Snapshot => "Snapshot",
            Self::Backup => "Backup",
            Self::Replacement => "Replaced node",
            Self::RollingRestart => "Rolling restart",
            Self::SlowDisk => "Slow disk",
            Self::SlowCpu => "Slow CPU",
            Self::SlowNetwork => "Slow network",
            Self::Hang => "Hang",
            Self::Kill => "Kill",
        }
    }

    /// Returns the shortest duration. A phase also lasts until the system is healthy again.
    fn time(self) -> Duration {
        match self {
            Self::Snapshot | Self::Backup => Duration::from_secs(10),
            Self::Baseline | Self::Replacement | Self::Hang | Self::Kill => Duration::from_secs(15),
            Self::RollingRestart => Duration::from_secs(20),
            Self::SlowDisk | Self::SlowCpu | Self::SlowNetwork => {
                SLOW_TIME + Duration::from_secs(2)
            }
        }
    }
}

/// Runs phases on one system.
pub(crate) struct Operator<'a, S> {
    pub(crate) servers: &'a mut S,
    pub(crate) machines: &'a Machines,
    pub(crate) time_scale: f64,
    /// A server whose process must never end.
    pub(crate) spared: Option<usize>,
}

impl<S: Servers> Operator<'_, S> {
    /// Runs a phase, and returns the time until the system was healthy again.
    pub(crate) fn run(&mut self, phase: Phase) -> Fallible<Duration> {
        sleep(LEAD_IN);
        let leader = self.servers.await_health()?;
        let started = Instant::now();
        self.act(phase, leader)?;
        self.servers.await_health()?;
        let busy = started.elapsed();
        sleep(phase.time().mul_f64(self.time_scale).saturating_sub(busy));
        Ok(busy)
    }

    fn act(&mut self, phase: Phase, leader: usize) -> Fallible<()> {
        // The servers whose process may end, with the leader last.
        let mut targets: Vec<_> = (1..=SERVERS).map(|step| (leader + step) % SERVERS).collect();
        targets.retain(|at| Some(*at) != self.spared);
        let slow_time = SLOW_TIME.mul_f64(self.time_scale);
        match phase {
            Phase::Baseline => Ok(()),
            Phase::Snapshot => self.servers.snapshot(leader),
            Phase::Backup => self.servers.back_up(leader),
            Phase::Replacement => {
                let wiped = self.servers.wipe(targets[0]);
                self.servers.start(targets[0]).and(wiped)
            }
            Phase::RollingRestart => targets.into_iter().try_for_each(|at| {
                let stopped = self.servers.stop(at);
                self.servers.start(at).and(stopped)?;
                self.servers.await_health().map(drop)
            }),
            Phase::SlowDisk | Phase::SlowNetwork => {
                let extra = if phase == Phase::SlowDisk { SLOW_DISK } else { SLOW_NETWORK };
                self.machines.slow_down(leader, extra)?;
                sleep(slow_time);
                self.machines.slow_down(leader, Delays::NONE)
            }
            Phase::SlowCpu => {
                let started = Instant::now();
                while started.elapsed() < slow_time {
                    self.suspend(leader, THROTTLE[0])?;
                    sleep(THROTTLE[1]);
                }
                Ok(())
            }
            Phase::Hang => self.suspend(leader, OUTAGE),
            Phase::Kill => {
                let at = targets[targets.len() - 1];
                self.servers.kill(at);
                sleep(OUTAGE);
                self.servers.start(at)
            }
        }
    }

    fn suspend(&self, at: usize, time: Duration) -> Fallible<()> {
        signal(self.servers.pid(at), Signal::STOP)?;
        sleep(time);
        signal(self.servers.pid(at), Signal::CONT)
    }
}

pub(crate) fn signal(pid: u32, signal: Signal) -> Fallible<()> {
    let pid = Pid::from_raw(pid.try_into()?).ok_or("a process has the id 0")?;
    Ok(kill_process(pid, signal)?)
}

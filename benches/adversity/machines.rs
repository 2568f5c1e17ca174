//! The disks and network links of three servers, with delays that can change while they run.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use raftkv_test_support::process::relay::Relay;

use crate::common::Fallible;
use crate::common::delays::{Delays, Injector};

pub(crate) const SERVERS: usize = 3;
/// The delays of healthy machines.
pub(crate) const BASE: Delays =
    Delays { round_trip: Duration::from_millis(1), sync: Duration::from_millis(1) };

/// The time that each server's network adds to a round trip, beyond [`BASE`].
pub(crate) type NetworkDelays = Arc<Mutex<[Duration; SERVERS]>>;

pub(crate) struct Machines {
    pub(crate) disks: Vec<Injector>,
    /// The relays by source and target. `links[at][at]` leads to a server from an unknown source.
    pub(crate) links: [[Relay; SERVERS]; SERVERS],
    /// Clients apply these delays themselves, because a relay for each would cost too much CPU.
    pub(crate) network_delays: NetworkDelays,
}

impl Machines {
    pub(crate) fn new() -> Fallible<Self> {
        let disk = |_| Injector::new(Delays { sync: BASE.sync, ..Delays::NONE });
        let disks = (0..SERVERS).map(disk).collect::<Fallible<_>>()?;
        let machines = Self { disks, links: Default::default(), network_delays: Arc::default() };
        machines.slow_down(0, Delays::NONE)?;
        Ok(machines)
    }

    /// Sets the delays that one machine has beyond [`BASE`].
    pub(crate) fn slow_down(&self, at: usize, extra: Delays) -> Fallible<()> {
        let mut delays = self.network_delays.lock().unwrap();
        delays[at] = extra.round_trip;
        for (from, links) in self.links.iter().enumerate() {
            for (to, relay) in links.iter().enumerate() {
                relay.link().delay = (BASE.round_trip + delays[from].max(delays[to])) / 2;
            }
        }
        Ok(self.disks[at].set_sync(BASE.sync + extra.sync)?)
    }
}

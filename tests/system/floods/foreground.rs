//! Foreground load whose latency is measured: a low rate of requests in an open loop.

use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::generator::{Generator, Pace};

/// How many connections there are, and how often each sends.
const CONNECTIONS: u32 = 4;
const PERIOD: Duration = Duration::from_millis(20);

/// Clients that write and read, and report the latency of each request.
pub(crate) struct Foreground {
    took: Receiver<(Instant, Result<Duration, String>)>,
    _generator: Generator,
}

/// Latency percentiles of one measurement. `worst` is the 99.9th.
#[derive(Clone, Debug)]
pub(crate) struct Measured {
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
    pub(crate) worst: Duration,
}

impl Foreground {
    /// Starts the load on the leader.
    pub(crate) fn start(port: u16) -> Self {
        let (sender, took) = channel();
        let generator = Generator::start(CONNECTIONS, Pace::Open(PERIOD), |number| {
            let mut client = Resp::connect(port).expect("the leader accepts before the flood");
            let (sender, key, mut rounds) = (sender.clone(), format!("foreground{number}"), 0..);
            move |due: Instant| {
                let result = request(&mut client, &key, rounds.next().unwrap());
                let _ = sender.send((due, result.map(|()| due.elapsed())));
                0
            }
        });
        Self { took, _generator: generator }
    }

    /// Measures for `time`, or for up to ten times as long until half of the requests due in `time`
    /// are answered. Requests that are never answered would otherwise go unnoticed.
    pub(crate) fn measure(&self, time: Duration) -> Result<Measured, String> {
        let begin = Instant::now();
        let due = time.as_millis() / PERIOD.as_millis() * u128::from(CONNECTIONS);
        let mut took = Vec::new();
        loop {
            let is_enough = took.len() as u128 >= due / 2;
            let end = begin + if is_enough { time } else { time * 10 };
            match self.took.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok((due, answer)) if due >= begin => took.push(answer?),
                Ok(_) => {}
                Err(_) if is_enough => break,
                Err(_) => return Err(format!("{} of {due} requests were answered", took.len())),
            }
        }
        took.sort_unstable();
        let at = |share: usize| took[took.len() * share / 1000];
        Ok(Measured { p50: at(500), p99: at(990), worst: at(999) })
    }
}

/// Writes the round's number in an even round, and reads it back in the next.
fn request(client: &mut Resp, key: &str, round: u64) -> Result<(), String> {
    if round == 0 {
        // The measuring threads must not wait for the flooding ones.
        let _ = rustix::process::nice(-10);
    }
    let value = (round - round % 2).to_string();
    let (reply, expected) = match round % 2 {
        0 => (client.call(&["SET", key, &value])?, Value::Simple("OK".into())),
        _ => (client.call(&["GET", key])?, Value::Bulk(value.into())),
    };
    if reply == expected { Ok(()) } else { Err(format!("{reply:?}")) }
}

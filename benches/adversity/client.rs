//! An application's connection: it finds a server, times out, reconnects and repeats its request.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, Instant};

use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::process::generator::{Generator, Pace};
use raftkv_test_support::random::Random;

use super::machines::{NetworkDelays, SERVERS};

/// The name under which the Sentinels know the primary.
pub(crate) const MASTER_NAME: &str = "mymaster";
/// The interval of the questions to each Sentinel, and the pause before a request is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a client still waits for a reply from a server that is no longer the primary.
const DEMOTED_TIMEOUT: Duration = Duration::from_millis(250);
/// A request is repeated for this long. After that, its outcome stays unknown.
const RETRY_TIME: Duration = Duration::from_secs(60);

/// The addresses of a system.
#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) servers: [SocketAddr; SERVERS],
    pub(crate) sentinels: [SocketAddr; SERVERS],
}

impl Addresses {
    /// Asks a Sentinel for the primary, and returns its position among the servers.
    pub(crate) fn ask_for_primary(&self, sentinel: &mut Resp) -> Option<usize> {
        let reply = sentinel.call(&["SENTINEL", "get-master-addr-by-name", MASTER_NAME]);
        let Ok(Value::Array(address)) = reply else { return None };
        let port: u16 = address.get(1)?.text()?.parse().ok()?;
        self.servers.iter().position(|server| server.port() == port)
    }
}

/// The clients' view of the primary: the last server that two Sentinels have named.
pub(crate) struct Discovery {
    primary: Arc<Mutex<usize>>,
    _pollers: Generator,
}

impl Discovery {
    pub(crate) fn start(addresses: Addresses, primary: usize) -> Arc<Self> {
        let primary = Arc::new(Mutex::new(primary));
        let answers = Arc::new(Mutex::new([None; SERVERS]));
        let pollers = Generator::start(SERVERS as u32, Pace::Closed(POLL_INTERVAL), |at| {
            let (at, primary, answers) = (at as usize, Arc::clone(&primary), Arc::clone(&answers));
            let connect = move || Resp::connect_within(addresses.sentinels[at], DEMOTED_TIMEOUT);
            let mut kept: Option<Resp> = None;
            move |_| {
                let mut sentinel = kept.take().or_else(|| connect().ok());
                let answer = sentinel.as_mut().and_then(|it| addresses.ask_for_primary(it));
                kept = answer.and(sentinel);
                let mut answers = answers.lock().unwrap();
                answers[at] = answer;
                if let Some(named) = answer
                    && answers.iter().filter(|other| **other == answer).count() > SERVERS / 2
                {
                    *primary.lock().unwrap() = named;
                }
                0
            }
        });
        Arc::new(Self { primary, _pollers: pollers })
    }
}

/// How clients reach a system.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) servers: [SocketAddr; SERVERS],
    /// If set, all connections go to this proxy. Discovery then only selects the network delay.
    pub(crate) proxy: Option<SocketAddr>,
    /// Without discovery, each connection goes to a random server.
    pub(crate) discovery: Option<Arc<Discovery>>,
    pub(crate) network_delays: NetworkDelays,
    /// The timeout of one attempt.
    pub(crate) timeout: Duration,
}

impl Route {
    fn primary(&self) -> Option<usize> {
        self.discovery.as_ref().map(|discovery| *discovery.primary.lock().unwrap())
    }

    fn is_demoted(&self, server: usize) -> bool {
        self.proxy.is_none() && self.primary().is_some_and(|primary| primary != server)
    }

    fn cross_network(&self, server: usize) {
        // The proxy moves its connections to the primary.
        let server = self.proxy.and_then(|_| self.primary()).unwrap_or(server);
        let round_trip = self.network_delays.lock().unwrap()[server];
        sleep(round_trip / 2);
    }
}

pub(crate) struct Outcome {
    /// `None` if every attempt has failed. The request may have run all the same.
    pub(crate) reply: Option<Value>,
    /// The reason why the first attempt failed: an error code, or the state of the connection.
    pub(crate) error: Option<String>,
}

pub(crate) struct Client {
    route: Route,
    pub(crate) random: Random,
    connection: Option<(usize, Resp)>,
}

impl Client {
    pub(crate) fn new(route: Route, seed: u64) -> Self {
        Self { route, random: Random::for_part(seed, "client"), connection: None }
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Repeats a request until it succeeds. A failed attempt may still run, even much later.
    pub(crate) fn call(&mut self, args: &[&str]) -> Outcome {
        let (started, mut error) = (Instant::now(), None);
        while started.elapsed() < RETRY_TIME {
            let reason = match self.attempt(args) {
                Ok(Value::Error(text)) => text.split(' ').next().unwrap_or_default().to_owned(),
                Ok(reply) => return Outcome { reply: Some(reply), error },
                Err(error) if error.kind() == ErrorKind::WouldBlock => "no reply".to_owned(),
                Err(_) => "no connection".to_owned(),
            };
            error.get_or_insert(reason);
            self.disconnect();
            sleep(POLL_INTERVAL);
        }
        Outcome { reply: None, error }
    }

    fn attempt(&mut self, args: &[&str]) -> std::io::Result<Value> {
        let (route, started) = (&self.route, Instant::now());
        let (server, mut resp) = match self.connection.take() {
            Some(open) if !route.is_demoted(open.0) => open,
            _ => {
                let server = route.primary().unwrap_or_else(|| self.random.below(SERVERS));
                let address = route.proxy.unwrap_or(route.servers[server]);
                let stream = TcpStream::connect_timeout(&address, route.timeout)?;
                stream.set_nodelay(true)?;
                stream.set_write_timeout(Some(route.timeout))?;
                stream.set_read_timeout(Some(POLL_INTERVAL))?;
                (server, Resp::over(stream))
            }
        };
        route.cross_network(server);
        resp.send(args)?;
        let timeout = || if route.is_demoted(server) { DEMOTED_TIMEOUT } else { route.timeout };
        let reply = loop {
            match resp.receive() {
                Err(it) if it.kind() == ErrorKind::WouldBlock && started.elapsed() < timeout() => {}
                reply => break reply?,
            }
        };
        route.cross_network(server);
        self.connection = Some((server, resp));
        Ok(reply)
    }
}

//! Adapters that put the four redis-rs clients behind one trait, with the application code that
//! each needs.

use std::time::Duration;

use redis::aio::{ConnectionLike, ConnectionManager, ConnectionManagerConfig};
use redis::cluster::{ClusterClient, ClusterConnection, cluster_pipe};
use redis::cluster_async::ClusterConnection as AsyncClusterConnection;
use redis::{Client, Cmd, Connection, ErrorKind, Pipeline, RedisError, RedisResult};
use redis::{ServerErrorKind, Value};
use tokio::runtime::Handle;

/// The response timeout. A slow disk can exceed the library's default of half a second.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);
const CONNECT_DEADLINE: Duration = Duration::from_secs(1);

/// The outcome of an operation that was not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The operation was not executed.
    Refused,
    /// The operation may or may not have been executed.
    Unknown,
}

pub(crate) trait Redis {
    fn call(&mut self, cmd: &Cmd) -> RedisResult<Value>;

    /// Runs commands in one pipeline, or in a transaction.
    fn run(&mut self, commands: &[Cmd], is_atomic: bool) -> RedisResult<Value>;

    /// Classifies a failed operation. The default is for clients that resend by themselves, and so
    /// cannot know the outcome of their first attempt.
    fn failure(&self, _error: &RedisError) -> Failure {
        Failure::Unknown
    }
}

/// A factory for the clients of the program's threads.
pub(crate) enum Source {
    /// In this mode and the next, each thread opens its own connections.
    Plain(Vec<u16>),
    Cluster(Vec<u16>),
    /// In this mode and the next, the threads share the connections.
    Managers(Managers),
    AsyncCluster(AsyncCluster),
}

impl Source {
    pub(crate) fn of(mode: &str, ports: &[u16], runtime: &Handle) -> Self {
        match mode {
            "plain" => Self::Plain(ports.to_vec()),
            "cluster" => Self::Cluster(ports.to_vec()),
            "manager" => Self::Managers(Managers::new(ports, runtime).expect("addresses")),
            "cluster-async" => {
                Self::AsyncCluster(AsyncCluster::new(ports, runtime).expect("a cluster"))
            }
            _ => panic!("there is no mode {mode}"),
        }
    }

    pub(crate) fn client(&self) -> Box<dyn Redis + Send> {
        match self {
            Self::Plain(ports) => Box::new(Plain::new(ports).expect("addresses")),
            Self::Cluster(ports) => Box::new(Cluster::new(ports).expect("a cluster")),
            Self::Managers(all) => Box::new(Managed::of(all.clone())),
            Self::AsyncCluster(all) => Box::new(all.clone()),
        }
    }
}

fn pipeline(commands: &[Cmd], is_atomic: bool) -> Pipeline {
    let mut pipeline = redis::pipe();
    if is_atomic {
        pipeline.atomic();
    }
    for command in commands {
        pipeline.add_command(command.clone());
    }
    pipeline
}

fn urls(ports: &[u16]) -> Vec<String> {
    ports.iter().map(|port| format!("redis://127.0.0.1:{port}")).collect()
}

/// The node that gets the next request. Without a cluster client, the application must follow the
/// leader itself.
struct Place {
    ports: Vec<u16>,
    at: usize,
}

impl Place {
    fn of(ports: &[u16]) -> Self {
        Self { ports: ports.to_vec(), at: 0 }
    }

    /// Follows the redirect in an error, or else moves to the next node.
    fn follow(&mut self, error: &RedisError) {
        let moved = error.redirect_node().and_then(|(to, _)| to.rsplit_once(':')?.1.parse().ok());
        let known = moved.and_then(|moved: u16| self.ports.iter().position(|port| *port == moved));
        self.at = known.unwrap_or((self.at + 1) % self.ports.len());
    }
}

/// Classifies the error of an operation that was sent only once.
fn failure_of_one_attempt(error: &RedisError) -> Failure {
    let is_loading = error.kind() == ErrorKind::Server(ServerErrorKind::BusyLoading);
    match error.is_cluster_error() || error.is_connection_refusal() || is_loading {
        true => Failure::Refused,
        false => Failure::Unknown,
    }
}

/// A `Connection`: when it is lost, the program has its `Client` open another one.
struct Plain {
    place: Place,
    clients: Vec<Client>,
    connection: Option<Connection>,
}

impl Plain {
    pub(crate) fn new(ports: &[u16]) -> RedisResult<Self> {
        let clients = urls(ports).into_iter().map(Client::open).collect::<RedisResult<_>>()?;
        Ok(Self { place: Place::of(ports), clients, connection: None })
    }

    fn with(
        &mut self,
        work: impl FnOnce(&mut Connection) -> RedisResult<Value>,
    ) -> RedisResult<Value> {
        let result = self.connected().and_then(work);
        if let Err(error) = &result {
            self.place.follow(error);
            self.connection = None;
        }
        result
    }

    fn connected(&mut self) -> RedisResult<&mut Connection> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let client = &self.clients[self.place.at];
                let connection = client.get_connection_with_timeout(CONNECT_DEADLINE)?;
                connection.set_read_timeout(Some(ANSWER_DEADLINE))?;
                connection
            }
        };
        Ok(self.connection.insert(connection))
    }
}

impl Redis for Plain {
    fn call(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        self.with(|connection| cmd.query(connection))
    }

    fn run(&mut self, commands: &[Cmd], is_atomic: bool) -> RedisResult<Value> {
        self.with(|connection| pipeline(commands, is_atomic).query(connection))
    }

    fn failure(&self, error: &RedisError) -> Failure {
        failure_of_one_attempt(error)
    }
}

/// One `ConnectionManager` for each node, created once. Each reconnects by itself.
#[derive(Clone)]
pub(crate) struct Managers {
    runtime: Handle,
    managers: Vec<ConnectionManager>,
    ports: Vec<u16>,
}

impl Managers {
    pub(crate) fn new(ports: &[u16], runtime: &Handle) -> RedisResult<Self> {
        let config = ConnectionManagerConfig::new()
            .set_connection_timeout(Some(CONNECT_DEADLINE))
            .set_response_timeout(Some(ANSWER_DEADLINE))
            // Give up on a node quickly, because another one can be tried.
            .set_number_of_retries(1)
            .set_max_delay(Duration::from_millis(10));
        let _entered = runtime.enter();
        let manager = |url: String| {
            ConnectionManager::new_lazy_with_config(Client::open(url)?, config.clone())
        };
        let managers = urls(ports).into_iter().map(manager).collect::<RedisResult<_>>()?;
        Ok(Self { runtime: runtime.clone(), managers, ports: ports.to_vec() })
    }
}

/// One thread's use of the managers.
struct Managed {
    place: Place,
    all: Managers,
}

impl Managed {
    pub(crate) fn of(all: Managers) -> Self {
        Self { place: Place::of(&all.ports), all }
    }

    fn followed(&mut self, result: RedisResult<Value>) -> RedisResult<Value> {
        result.inspect_err(|error| self.place.follow(error))
    }
}

impl Redis for Managed {
    fn call(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        let result = run_async(&self.all.runtime, &mut self.all.managers[self.place.at], cmd);
        self.followed(result)
    }

    fn run(&mut self, commands: &[Cmd], is_atomic: bool) -> RedisResult<Value> {
        let manager = &mut self.all.managers[self.place.at];
        let pipeline = pipeline(commands, is_atomic);
        let result = self.all.runtime.block_on(pipeline.query_async(manager));
        self.followed(result)
    }

    fn failure(&self, error: &RedisError) -> Failure {
        failure_of_one_attempt(error)
    }
}

fn run_async(
    runtime: &Handle,
    connection: &mut impl ConnectionLike,
    cmd: &Cmd,
) -> RedisResult<Value> {
    runtime.block_on(cmd.query_async(connection))
}

/// Builds a cluster client with a short retry wait. The library's wait doubles with every earlier
/// attempt, including refused connections, and by default can reach minutes.
fn cluster_client(ports: &[u16]) -> RedisResult<ClusterClient> {
    ClusterClient::builder(urls(ports))
        .connection_timeout(CONNECT_DEADLINE)
        .response_timeout(ANSWER_DEADLINE)
        .min_retry_wait(10)
        .max_retry_wait(100)
        .build()
}

/// The cluster client that blocks its thread.
struct Cluster(ClusterConnection);

impl Cluster {
    pub(crate) fn new(ports: &[u16]) -> RedisResult<Self> {
        let client = cluster_client(ports)?;
        Ok(Self(client.get_connection()?))
    }
}

impl Redis for Cluster {
    fn call(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        cmd.query(&mut self.0)
    }

    fn run(&mut self, commands: &[Cmd], is_atomic: bool) -> RedisResult<Value> {
        if is_atomic {
            return pipeline(commands, true).query(&mut self.0);
        }
        let mut pipeline = cluster_pipe();
        for command in commands {
            pipeline.add_command(command.clone());
        }
        let result = pipeline.query(&mut self.0);
        if result.is_err() {
            // A pipeline does not replace a broken connection, and so would fail forever. Any other
            // command makes the client reconnect.
            let _ = redis::cmd("EXISTS").arg("{p}list").query::<Value>(&mut self.0);
        }
        result
    }
}

/// The asynchronous cluster client. Its clones share their connections.
#[derive(Clone)]
pub(crate) struct AsyncCluster {
    runtime: Handle,
    connection: AsyncClusterConnection,
}

impl AsyncCluster {
    pub(crate) fn new(ports: &[u16], runtime: &Handle) -> RedisResult<Self> {
        let client = cluster_client(ports)?;
        let connection = runtime.block_on(client.get_async_connection())?;
        Ok(Self { runtime: runtime.clone(), connection })
    }
}

impl Redis for AsyncCluster {
    fn call(&mut self, cmd: &Cmd) -> RedisResult<Value> {
        run_async(&self.runtime, &mut self.connection, cmd)
    }

    fn run(&mut self, commands: &[Cmd], is_atomic: bool) -> RedisResult<Value> {
        let pipeline = pipeline(commands, is_atomic);
        self.runtime.block_on(pipeline.query_async(&mut self.connection))
    }
}

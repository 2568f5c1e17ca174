//! One server of a source: its address, how to log in, and what its INFO says.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use raftkv_api_client::printable;
use raftkv_config::addresses::url_host;
use raftkv_config::sources::source::Login;
use raftkv_support::tls::explain_io;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::connection::{Connection, Refused, Stream, is_permanent};

pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Equal values in two replies to INFO mean that no client has written in between.
const CHANGE_FIELDS: [&str; 5] =
    ["run_id", "master_replid", "rdb_changes_since_last_save", "rdb_last_save_time", "rdb_saves"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    /// An IPv6 address has no brackets.
    pub(super) host: String,
    pub(super) port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", url_host(&self.host), self.port)
    }
}

impl Address {
    /// Returns the address that this server reports for another one, unless nothing can listen
    /// there. An empty or loopback host means the host of this server.
    pub(super) fn reported(&self, host: &str, port: &str) -> Option<Self> {
        let is_local = |host: &str| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        };
        let host = host.trim_matches(['[', ']']);
        let is_own = host.is_empty() || is_local(host) && !is_local(&self.host);
        let host = if is_own { &self.host } else { host };
        let port = port.parse().ok().filter(|port| *port != 0)?;
        let is_valid = host.len() < 256 && host.bytes().all(|byte| byte.is_ascii_graphic());
        is_valid.then(|| Self { host: host.to_owned(), port })
    }

    /// Returns an import ID that no file has.
    pub(super) fn import_id(&self) -> u64 {
        u64::from(crc32fast::hash(self.host.as_bytes())) << 16 | u64::from(self.port) | 1 << 63
    }
}

/// The settings for connections, which are the same for all servers of a source.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) login: Login,
    pub(super) sentinel_login: Login,
}

impl Access {
    pub(super) fn url(&self, address: &Address) -> String {
        format!("redis{}://{address}", if self.tls.is_some() { "s" } else { "" })
    }

    /// Connects to a server that has data, and authenticates.
    pub(super) fn connect(&self, to: &Address, timeout: Duration) -> anyhow::Result<Connection> {
        self.log_in(to, timeout, &self.login, "the URL or in RAFTKV_SOURCE_PASSWORD")
    }

    /// Connects to a Sentinel. If it wants a password and has none of its own, it gets that of the
    /// source.
    pub(super) fn connect_to_sentinel(
        &self,
        to: &Address,
        timeout: Duration,
    ) -> anyhow::Result<Connection> {
        let log_in = |login| self.log_in(to, timeout, login, "RAFTKV_SOURCE_SENTINEL_PASSWORD");
        match log_in(&self.sentinel_login) {
            Err(error) if is_permanent(&error) && self.sentinel_login.password.is_none() => {
                log_in(&self.login).map_err(|_| error)
            }
            connection => connection,
        }
    }

    fn log_in(
        &self,
        to: &Address,
        timeout: Duration,
        Login { user, password }: &Login,
        setting: &str,
    ) -> anyhow::Result<Connection> {
        let url = self.url(to);
        let mut connection =
            self.open(to, timeout).with_context(|| format!("cannot connect to {url}"))?;
        let login: Vec<&[u8]> = match (user.as_deref(), password.as_deref()) {
            (None, None) => vec![b"PING"],
            (None, Some(password)) => vec![b"AUTH", password],
            (Some(user), password) => vec![b"AUTH", user, password.unwrap_or_default()],
        };
        let Err(error) = connection.call(&login) else { return Ok(connection) };
        if let Some(cause) = error.downcast_ref().and_then(explain_io) {
            bail!("TLS with {url} failed: {cause}; see the --source flags in --help");
        }
        let problem = match error.downcast_ref::<Refused>() {
            Some(Refused(text)) if text.starts_with("NOAUTH") => {
                &format!("needs a password; give it in {setting}")
            }
            Some(_) => "refuses the connection",
            None => "does not answer; check that it is a Redis port, and use rediss:// for TLS",
        };
        Err(error.context(format!("{url} {problem}")))
    }

    fn open(
        &self,
        Address { host, port }: &Address,
        timeout: Duration,
    ) -> anyhow::Result<Connection> {
        let mut socket = Err(io::Error::from(ErrorKind::NotFound));
        for address in raftkv_support::resolver::resolve_blocking(host, *port)? {
            let connect = |_| TcpStream::connect_timeout(&address, timeout.min(CONNECT_TIMEOUT));
            socket = socket.or_else(connect);
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let stream: Box<dyn Stream> = match &self.tls {
            Some(config) => {
                let name = host
                    .clone()
                    .try_into()
                    .or_else(|_| socket.peer_addr().map(|it| it.ip().into()))?;
                let tls = ClientConnection::new(Arc::clone(config), name)?;
                Box::new(StreamOwned::new(tls, socket.try_clone()?))
            }
            None => Box::new(socket.try_clone()?),
        };
        Ok(Connection::new(socket, stream))
    }
}

/// The default sections of INFO.
#[derive(Clone, Debug, Default)]
pub(crate) struct Info(String);

impl Info {
    /// Asks a server. If INFO is forbidden, HELLO still gives the version, mode and role.
    pub(super) fn read(connection: &mut Connection) -> anyhow::Result<Self> {
        if let Some(reply) = connection.call_if_allowed(&[b"INFO"])? {
            return Ok(Self(String::from_utf8_lossy(reply.bytes()).into_owned()));
        }
        let hello = connection.call_if_allowed(&[b"HELLO", b"2"])?;
        let text = hello.map(|it| {
            // In INFO, every Valkey reports this Redis version.
            let version = if it.field("server") == "valkey" { "7.2" } else { it.field("version") };
            let (mode, role) = (it.field("mode"), it.field("role"));
            format!("redis_version:{version}\nredis_mode:{mode}\nrole:{role}")
        });
        Ok(Self(text.unwrap_or_default()))
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// Returns the fields such as `db0` and `db5`, each as its number and its value.
    pub(super) fn numbered<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (u64, &'a str)> {
        self.0.lines().filter_map(move |line| {
            let (number, value) = line.strip_prefix(name)?.split_once(':')?;
            Some((number.parse().ok()?, value))
        })
    }

    /// Returns whether the reply has the list of the databases with keys.
    pub(super) fn lists_databases(&self) -> bool {
        self.0.lines().any(|line| line == "# Keyspace")
    }

    /// Returns whether a database is reported to have hash fields with a TTL.
    pub(super) fn has_field_ttls(&self) -> bool {
        let counts = self.numbered("db").flat_map(|(_, counts)| counts.split(','));
        counts.filter_map(|count| count.split_once('=')).any(|(name, count)| {
            matches!(name, "subexpiry" | "keys_with_volatile_items") && count != "0"
        })
    }

    /// Returns whether the server reports a Redis version below this major and minor version.
    pub(super) fn is_older_than(&self, version: [u64; 2]) -> bool {
        let numbers = self.field("redis_version").unwrap_or_default().split('.').take(2);
        let numbers = numbers.map(str::parse).collect::<Result<Vec<u64>, _>>();
        numbers.is_ok_and(|numbers| numbers[..] < version[..])
    }

    /// Returns the names of the loaded modules.
    pub(super) fn modules(&self) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(|line| line.strip_prefix("module:name=")?.split(',').next())
    }

    /// Returns `standalone`, `cluster` or `sentinel`.
    pub(super) fn mode(&self) -> Option<&str> {
        let is_cluster = self.field("cluster_enabled") == Some("1");
        is_cluster.then_some("cluster").or(self.field("redis_mode")).or(self.field("server_mode"))
    }

    pub(crate) fn is_replica(&self) -> bool {
        matches!(self.field("role"), Some("slave" | "replica"))
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.field("shutdown_in_milliseconds").is_some()
    }

    /// Returns the field that shows that the server may evict keys, or has done so.
    pub(super) fn eviction(&self) -> Option<String> {
        let fields = [("maxmemory_policy", "noeviction"), ("evicted_keys", "0")];
        fields.iter().find_map(|(name, off)| {
            let value = self.field(name).filter(|value| value != off)?;
            Some(format!("{name}:{}", printable(value)))
        })
    }

    pub(crate) fn offset(&self) -> Option<u64> {
        self.field("master_repl_offset")?.parse().ok()
    }

    /// Returns the replication ID, and then the one from before the last failover.
    pub(crate) fn replication_ids(&self) -> impl Iterator<Item = &str> {
        let ids = ["master_replid", "master_replid2"].into_iter().filter_map(|it| self.field(it));
        ids.filter(|id| is_replication_id(id) && id.bytes().any(|byte| byte != b'0'))
    }

    /// Returns a text that changes with each write of a client, and with each save. On a master,
    /// the expiry of a key does not change it.
    pub(crate) fn changes(&self) -> Option<String> {
        self.field("rdb_changes_since_last_save")?;
        Some(CHANGE_FIELDS.map(|name| self.field(name).unwrap_or("")).join(" "))
    }
}

pub(super) fn is_replication_id(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

//! Blocking client of a running source: a Redis or Valkey server, the master of some Sentinels, or
//! a Redis Cluster.
//!
//! | Module | Job |
//! |---|---|
//! | `connection`, `server` | RESP; addresses, TLS, authentication and INFO |
//! | `topology` | Find the servers that hold the data now |
//! | `replication`, `spool` | Read a server as a replica does |
//! | `dump`, `notifications` | Read a server that forbids PSYNC |
//! | `commands` | Read the values of a server whose RDB format is unknown |
//! | `rdb_writer`, `ttl`, `pace` | The file, the deadlines and the request sizes of a scan |
//! | `indexes`, `configuration` | List the search indexes; the users and settings |

mod commands;
mod configuration;
mod connection;
mod dump;
mod indexes;
mod notifications;
mod pace;
mod rdb_writer;
mod replication;
mod server;
mod spool;
mod topology;
mod ttl;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, ensure};
use raftkv_config::sources::source::SourceArgs;
use raftkv_storage::keyspace::rdb_file::ReadError;
use raftkv_tls::client;

use super::input::Input;
use super::inventory::Inventory;
use crate::output::print_note;
pub(super) use connection::{Refused, is_permanent};
use dump::{Dump, UnknownPayload};
pub(super) use notifications::{Keys, Notifications};
use replication::Forbidden;
pub(super) use replication::Replication;
use server::Access;
pub(super) use server::Address;
pub(super) use spool::{Feed, Spool};
use topology::Topology;
pub(super) use topology::{Layout, Shard};

/// How a source is read. The importer moves down this list if a method fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    Psync,
    /// SCAN and DUMP.
    Dump,
    /// SCAN, and ordinary read commands for the values.
    Commands,
}

pub(crate) struct Source {
    name: String,
    access: Access,
    topology: Mutex<Topology>,
    psync_command: Option<String>,
    method: Mutex<Method>,
    has_warned_of_eviction: AtomicBool,
}

/// The data of all shards, and the replication ID of each.
pub(super) struct Snapshot {
    pub(super) input: Input,
    pub(super) ids: Vec<String>,
}

/// Runs `work` for each item on a thread of its own, and returns the results in order.
pub(super) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let work = &work;
        let start = |item| std::thread::Builder::new().spawn_scoped(scope, move || work(item));
        let threads = items.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Returns whether the error says that the importer cannot decode a server's RDB data. Data that
/// looks damaged counts too, because a newer server may have changed an encoding.
pub(super) fn is_undecodable(error: &anyhow::Error) -> bool {
    error.is::<UnknownPayload>()
        || error.downcast_ref().is_some_and(|it: &ReadError| it.io_error().is_none())
}

impl Source {
    pub(crate) fn new(url: &str, args: &SourceArgs, method: Method) -> anyhow::Result<Self> {
        let given = args.address(url)?;
        let identity = args.source_cert.as_deref().zip(args.source_key.as_deref());
        let checks_name = !args.source_skip_hostname_check;
        let hosts = Vec::from_iter(given.servers.iter().map(|(host, _)| host.as_str()));
        let load =
            || client::for_source(&hosts, args.source_cacert.as_deref(), identity, checks_name);
        let tls = given.uses_tls.then(load).transpose()?;
        let access = Access { tls, login: given.login, sentinel_login: given.sentinel_login };
        let seeds: Vec<_> =
            given.servers.into_iter().map(|(host, port)| Address { host, port }).collect();
        let first = seeds.first().context("the source URL has no host")?.clone();
        let name = access.url(&first);
        let topology = match given.is_sentinel {
            true => Topology::of_sentinels(&access, seeds, given.sentinel_master),
            false => Topology::at(&access, first),
        };
        let psync_command = args.source_psync_command.clone();
        Ok(Self {
            name,
            access,
            topology: topology.into(),
            psync_command,
            method: method.into(),
            has_warned_of_eviction: false.into(),
        })
    }

    /// Returns the servers that hold the data now. It fails unless all of them answer.
    pub(super) fn locate(&self) -> anyhow::Result<Layout> {
        let layout = self.topology.lock().unwrap_or_else(PoisonError::into_inner).locate()?;
        layout.shards.iter().for_each(|shard| self.warn_of_eviction(shard));
        Ok(layout)
    }

    /// Warns once, because an application that relies on eviction would fill the cluster.
    fn warn_of_eviction(&self, shard: &Shard) {
        if let Some(evidence) = shard.info.eviction().or_else(|| shard.master()?.eviction())
            && !self.has_warned_of_eviction.swap(true, SeqCst)
        {
            print_note(format_args!(
                "warning: the source at {} uses eviction ({evidence}). raftkv evicts only the keys \
                 in cache-prefixes and cache-databases; make sure that these cover your cache, or \
                 writes will be refused at maxmemory",
                shard.address
            ));
        }
    }

    fn method(&self) -> MutexGuard<'_, Method> {
        self.method.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn scans(&self) -> bool {
        *self.method() != Method::Psync
    }

    /// Changes to a method that avoids the error, if there is one, and says so. Returns whether it
    /// has. A user who has named a command for PSYNC gets its refusal instead.
    pub(super) fn falls_back(&self, error: &anyhow::Error) -> bool {
        let (mut method, name, cause) = (self.method(), &self.name, error.root_cause());
        if *method != Method::Commands && is_undecodable(error) {
            *method = Method::Commands;
            print_note(format_args!(
                "warning: raftkv cannot decode the RDB format of {name} ({cause}), so the import \
                 falls back to ordinary read commands, as with --read-commands"
            ));
        } else if *method == Method::Psync
            && error.is::<Forbidden>()
            && self.psync_command.is_none()
        {
            *method = Method::Dump;
            print_note(format_args!(
                "{name} refuses PSYNC ({cause}), so it is read with SCAN and DUMP. If PSYNC has \
                 another name there, give it in --source-psync-command"
            ));
        } else {
            return false;
        }
        true
    }

    /// Runs `attempt`, which reads the source, and repeats it after each change of the method.
    pub(super) fn with_fallback<T>(
        &self,
        mut attempt: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        loop {
            match attempt() {
                Err(error) if self.falls_back(&error) => {}
                result => return result,
            }
        }
    }

    /// Asks a server to replicate to us. `from` is a replication ID and the last applied offset.
    pub(super) fn replicate(
        &self,
        address: &Address,
        from: Option<(&str, u64)>,
    ) -> anyhow::Result<Replication> {
        let command = self.psync_command.as_deref().unwrap_or("PSYNC");
        let has_sentinels = self.topology.lock().is_ok_and(|it| it.has_sentinels());
        Replication::start(&self.access, address, command, from, has_sentinels)
    }

    pub(super) fn dump(&self, address: &Address) -> anyhow::Result<Dump> {
        let reads_commands = *self.method() == Method::Commands;
        Dump::start(&self.access, address, reads_commands)
    }

    pub(super) fn subscribe(&self, address: &Address) -> anyhow::Result<Notifications> {
        Notifications::start(&self.access, address)
    }

    /// Downloads the data of all shards. Call it inside [`Source::with_fallback`], together with
    /// the first pass over the data, which finds any value that cannot be decoded.
    pub(super) fn snapshot(&self, layout: &Layout) -> anyhow::Result<Snapshot> {
        self.check_slots(layout, layout)?;
        let read = |shard| if self.scans() { self.scan(shard) } else { self.download(shard) };
        let (inputs, ids) = in_parallel(&layout.shards, read)?.into_iter().unzip();
        Ok(Snapshot { input: self.join(layout, inputs)?, ids })
    }

    fn download(&self, shard: &Shard) -> anyhow::Result<(Input, String)> {
        let mut replication = self.replicate(&shard.address, None)?;
        Ok((replication.receive_snapshot()?, replication.id))
    }

    fn scan(&self, Shard { address, info, .. }: &Shard) -> anyhow::Result<(Input, String)> {
        let mut dump = self.dump(address)?;
        dump.add_all().with_context(|| match *self.method() {
            Method::Commands => format!("cannot read {address} with ordinary commands"),
            _ => {
                format!("cannot read {address} with SCAN and DUMP (--read-commands needs no DUMP)")
            }
        })?;
        Ok((dump.finish()?, info.replication_ids().next().unwrap_or_default().to_owned()))
    }

    /// Combines the snapshots of the shards, unless keys may have moved between them meanwhile.
    pub(super) fn join(&self, layout: &Layout, inputs: Vec<Input>) -> anyhow::Result<Input> {
        let mut name = self.name.clone();
        if layout.slot_map().is_some() {
            self.check_slots(layout, &self.locate()?)?;
            name += &format!(" (a Redis Cluster of {} shards)", inputs.len());
        }
        Ok(Input::join(name, inputs, self.inventory(layout)))
    }

    /// Returns the search indexes and the configuration of all shards.
    pub(super) fn inventory(&self, layout: &Layout) -> Inventory {
        let mut inventory = Inventory::default();
        for shard in &layout.shards {
            indexes::list(&self.access, shard, &mut inventory);
            configuration::list(&self.access, shard, &mut inventory);
        }
        inventory
    }

    fn check_slots(&self, before: &Layout, now: &Layout) -> anyhow::Result<()> {
        ensure!(
            !now.is_resharding && now.slot_map() == before.slot_map(),
            "{} is moving slots between its shards; it can be copied once that has ended",
            self.name
        );
        Ok(())
    }
}

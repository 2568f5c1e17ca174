//! The state that a reload passes to the proxy's next program, with all its sockets.
//!
//! A reload is an `exec`, so the process keeps its ID. The state is MessagePack with named fields,
//! in a file without a name. Each release must read the state of the previous one.

use std::fs::File;
use std::io::{BufReader, BufWriter, Seek, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, ensure};
use raftkv_proxy::{Address, KnownNodes, Locator, Slots, Suspended};
use rmp_serde::config::BytesMode;
use serde::{Deserialize, Serialize};

use crate::descriptor::Descriptor;
use crate::listeners::Listener;

/// It is `FORMAT` for the check before a reload, and `FORMAT:DESCRIPTOR` for the next program.
const VARIABLE: &str = "HANDOVER_OF_RAFTKV_PROXY";
/// Raise it if this release cannot read the state of the previous one. An added field, in any of
/// the stored types, therefore needs `#[serde(default)]`.
const FORMAT: &str = "1";

/// The random numbers that stay the same until the process ends.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) id: u64,
    pub(crate) secret: u128,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SuspendedClient {
    pub(crate) socket: Descriptor,
    pub(crate) peer: SocketAddr,
    pub(crate) conversation: Suspended,
    /// The cluster that has served it.
    pub(crate) cluster: Option<u128>,
    /// The start of an incomplete command.
    pub(crate) partial: Vec<u8>,
    pub(crate) last_reply: Option<Vec<u8>>,
    /// Why it could not be moved. The next program logs that, because an `exec` drops queued lines.
    pub(crate) failure: Option<String>,
}

/// The part of a proxy's state that belongs to no socket.
#[derive(Serialize, Deserialize)]
pub(crate) struct Knowledge {
    pub(crate) now_ms: u64,
    pub(crate) identity: Identity,
    pub(crate) slots: Slots,
    pub(crate) nodes: KnownNodes,
    pub(crate) locators: Vec<(Address, Locator)>,
}

/// The sockets and the state with which a proxy starts. At its first start, it has only listeners.
#[derive(Serialize, Deserialize)]
pub struct Handover {
    pub listeners: Vec<Listener>,
    pub(crate) knowledge: Option<Knowledge>,
    pub(crate) clients: Vec<SuspendedClient>,
}

/// Shows no fields, because the sessions hold passwords.
impl std::fmt::Debug for Handover {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Handover").finish_non_exhaustive()
    }
}

impl Handover {
    #[must_use]
    pub fn new(listeners: Vec<Listener>) -> Self {
        Self { listeners, knowledge: None, clients: Vec::new() }
    }

    /// Makes a run of `raftkv proxy --check` fail unless it could take over from this program.
    pub fn ask_for_check(command: &mut Command) {
        command.env(VARIABLE, FORMAT);
    }

    /// Fails if this program could not take over from the one that has started it.
    pub fn check() -> anyhow::Result<()> {
        let Ok(value) = std::env::var(VARIABLE) else { return Ok(()) };
        ensure!(
            value.split(':').next() == Some(FORMAT),
            "this version cannot take over the running proxy's connections; restart the proxy"
        );
        Ok(())
    }

    /// Returns the state of the previous program, after a reload. Call it at most once.
    pub fn receive() -> anyhow::Result<Option<Self>> {
        Self::check()?;
        let value = std::env::var(VARIABLE).unwrap_or_default();
        let Some((_, number)) = value.split_once(':') else { return Ok(None) };
        let read = || {
            let file = File::from(Descriptor::adopt(number.parse()?)?.0);
            anyhow::Ok(Some(rmp_serde::from_read(BufReader::new(file))?))
        };
        read().context("cannot read the state of the proxy before its reload")
    }

    /// Stores the state in `file`, and replaces this program. Returns only if that fails.
    pub fn exec(
        &self,
        mut command: Command,
        file: File,
    ) -> anyhow::Result<std::convert::Infallible> {
        let mut writer = BufWriter::new(file);
        let encoder = rmp_serde::Serializer::new(&mut writer).with_struct_map();
        self.serialize(&mut encoder.with_bytes(BytesMode::ForceIterables))?;
        writer.flush()?;
        writer.rewind()?;
        let file = Descriptor(writer.into_inner()?.into());
        command.env(VARIABLE, format!("{FORMAT}:{}", file.pass_on()?));
        // The service manager's sockets are among the listeners by now.
        for variable in ["LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"] {
            command.env_remove(variable);
        }
        Err(command.exec().into())
    }
}

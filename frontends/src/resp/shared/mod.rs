//! Server-wide state that all RESP connections share.

pub(super) mod buffer_usage;
pub(super) mod linger;
pub(super) mod parameters;
pub(super) mod pause;
pub(super) mod push;
pub(super) mod registry;
pub(super) mod stats;
pub(super) mod tracking;

use std::sync::Arc;
use std::time::Instant;

use buffer_usage::BufferUsage;
use linger::LingerLimits;
use parameters::Parameters;
use pause::PauseGate;
use registry::Registry;
use stats::Stats;
use tracking::Tracking;

use super::options::Options;
use crate::kv::Kv;

/// The store and the state of one RESP server. Each part does its own synchronisation.
pub(super) struct Shared {
    pub(super) kv: Box<dyn Kv>,
    pub(super) options: Options,
    pub(super) stats: Stats,
    pub(super) buffer_usage: BufferUsage,
    pub(super) linger: LingerLimits,
    pub(super) clients: Arc<Registry>,
    pub(super) tracking: Arc<Tracking>,
    pub(super) parameters: Parameters,
    pub(super) pause: PauseGate,
    /// The port that INFO reports.
    pub(super) port: u16,
    pub(super) started: Instant,
}

impl Shared {
    /// Creates the state, and subscribes the tracking table to the store's key changes.
    pub(super) fn new(kv: Box<dyn Kv>, options: Options, port: u16) -> Self {
        let clients = Arc::<Registry>::default();
        let tracking = Arc::new(Tracking::new(Arc::clone(&clients)));
        kv.observe(Arc::<Tracking>::clone(&tracking));
        Self {
            kv,
            parameters: Parameters::new(&options, port),
            pause: PauseGate::default(),
            options,
            stats: Stats::default(),
            buffer_usage: BufferUsage::default(),
            linger: LingerLimits::default(),
            clients,
            tracking,
            port,
            started: Instant::now(),
        }
    }
}

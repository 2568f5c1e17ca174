//! Replicated state beside the keys, stored as tagged sections in snapshots and in the digest.
//!
//! ```text
//! sections = (tag u8 | length u32 | bytes)* | 0 u8       tags ascend; integers are little-endian
//! tag 1    = feature level u32
//! tag 2    = default maxmemory u64                       absent if zero
//! tag 3    = configured maxmemory u64                    absent if not set
//! tag 4    = notify-keyspace-events u16                  absent if empty, as are all below
//! tag 5    = index of the last SWAPDB u64, for each database
//! tag 6, 7 = scripts, function libraries                 see `scripts`
//! tag 8    = deduplication table                         see `dedup`
//! tag 9    = roster                                      see `members`
//! tag 10   = users                                       see `users::table`
//! tag 11   = unfinished imports                          see `imports`
//! tag 12   = idempotency table                           see `idempotency`
//! tag 13   = clock offset i64                            absent if zero
//! tag 20   = subkey channels u8                          absent if empty
//! tag 21   = search indexes                              see `search::catalog`
//! tag 22   = touched keys                                see `touches`
//! tag 23   = settings that flags can set                 see `settings`
//! tag 24   = shard record                                see `shard`
//! tag 25   = resharding record, as JSON                  see `cluster::reshard`
//! tag 26   = version offset u64                          absent if zero
//! tag 27   = script and buffer limits                    see `limits`
//! tag 28   = size of the data when maxmemory was set u64  absent if zero
//! tag 29   = deduplication records of proxies            see `dedup`
//! ```
//!
//! An unknown tag is an error: a replica that skipped a section would diverge.

use std::io::{self, Read, Write};
use std::sync::Arc;

use super::dedup::DedupTable;
use super::idempotency::{Bounds, IdempotencyTable};
use super::imports::Imports;
use super::level::FeatureLevel;
use super::limits::ClusterLimits;
use super::scratch::budget;
use super::scripts::ScriptStore;
use super::settings::{ClusterSettings, StoredSettings};
use super::shard::ShardRecord;
use super::touches::{Touch, Touches};
use crate::cluster::members::Roster;
use crate::cluster::reshard::Record;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::encoding::{
    corrupt, invalid, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::primitives::event_classes::{EventClasses, EventSetting, SubkeyChannels};
use crate::keyspace::search::catalog::Catalog;
use crate::keyspace::users::table::Users;
use crate::types::{INDEX_LIMIT, Index};

const END: u8 = 0;
const LEVEL: u8 = 1;
const DEFAULT_MAXMEMORY: u8 = 2;
const CONFIGURED_MAXMEMORY: u8 = 3;
const NOTIFIED_EVENTS: u8 = 4;
const SWAPPED_AT: u8 = 5;
const SCRIPTS: u8 = 6;
const LIBRARIES: u8 = 7;
const DEDUP: u8 = 8;
const ROSTER: u8 = 9;
const USERS: u8 = 10;
const IMPORTS: u8 = 11;
const IDEMPOTENCY: u8 = 12;
const CLOCK_OFFSET: u8 = 13;
const SUBKEY_CHANNELS: u8 = 20;
const INDEXES: u8 = 21;
const TOUCHES: u8 = 22;
const SETTINGS: u8 = 23;
const SHARD: u8 = 24;
const RESHARD: u8 = 25;
const VERSION_OFFSET: u8 = 26;
const LIMITS: u8 = 27;
const DATA_AT_LIMIT: u8 = 28;
const PROXY_RECORDS: u8 = 29;
const FLUSHED_AT: u8 = 30;

/// Cluster-wide state that only log entries change. FLUSHALL drops only its search indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterState {
    /// The cluster feature level. At level 1 every other field has its default.
    pub level: FeatureLevel,
    /// The smallest `--maxmemory` among the members, in bytes. Zero means no limit.
    pub default_maxmemory: u64,
    /// The value of `CONFIG SET maxmemory`, which overrides the default.
    pub configured_maxmemory: Option<u64>,
    /// The value of `notify-keyspace-events`.
    pub notified_events: EventClasses,
    /// Cached scripts and function libraries.
    pub scripts: ScriptStore,
    /// The members' addresses, and the ids of removed nodes.
    pub roster: Arc<Roster>,
    /// The users and their permissions.
    pub users: Arc<Users>,
    /// What apply adds to an entry's timestamp to get log time: the sum of the steps of the wall
    /// clocks that log time has followed, in milliseconds. Zero below feature level 6.
    pub clock_offset_ms: i64,
    /// The shard whose slots this keyspace holds. `None` if the deployment is not sharded.
    pub shard: Option<ShardRecord>,
    pub reshard: Option<Arc<Record>>,
    /// Key versions and revisions are log indexes plus this. It is zero unless this cluster
    /// continues the versions of another one, such as the source of an online resharding.
    pub version_offset: Index,
    /// The script and buffer limits, once CONFIG SET has changed one.
    pub limits: Option<Arc<ClusterLimits>>,
    /// The index of the last FLUSHALL or FLUSHDB that has deleted keys, so that the backup before
    /// it can be kept. Zero below feature level 11.
    pub flushed_at: Index,
    /// The bytes of data at the last `CONFIG SET maxmemory`, if they exceeded the new limit. The
    /// reserve for queue workers begins there. Zero below feature level 9.
    pub(crate) data_at_limit: u64,
    /// The index of each database's last SWAPDB, or zero. It is part of WATCH versions.
    pub(crate) swapped_at: [Index; DbIndex::COUNT as usize],
    /// The rest of `notify-keyspace-events`.
    pub(crate) subkey_channels: SubkeyChannels,
    pub(crate) dedup: DedupTable,
    pub(crate) imports: Imports,
    pub(crate) idempotency: Arc<IdempotencyTable>,
    pub(crate) indexes: Catalog,
    pub(crate) touches: Touches,
    /// Only `Database::set_settings` changes the parts on which the cache indexes depend.
    pub(super) settings: Option<Arc<StoredSettings>>,
}

impl ClusterState {
    /// Returns the memory limit in bytes. Zero means no limit.
    #[must_use]
    pub fn maxmemory(&self) -> u64 {
        self.configured_maxmemory.unwrap_or(self.default_maxmemory)
    }

    /// Returns whether a resharding keeps this group from serving clients.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.reshard.as_ref().is_some_and(|record| !record.phase.serves())
    }

    pub(crate) fn has_no_definitions(&self) -> bool {
        self.scripts.libraries().is_empty() && self.indexes.iter().next().is_none()
    }

    /// Raises the feature level of a cluster that has been in use. One that skips level 7 has never
    /// had stemming, so it stays off by default, and applications keep their search results.
    pub fn upgrade(&mut self, level: FeatureLevel) {
        if !self.level.has_ranked_search() && level.has_default_language() {
            Arc::make_mut(self.settings.get_or_insert_default()).predates_stemming = true;
        }
        self.level = self.level.max(level);
    }

    /// Returns the settings in force.
    #[must_use]
    pub fn settings(&self) -> ClusterSettings {
        let StoredSettings { mut values, predates_stemming, .. } = self.stored_settings();
        // A new cluster is at level 1 for a moment, and must not seem to be an old one.
        if predates_stemming || (FeatureLevel::V2..FeatureLevel::V7).contains(&self.level) {
            values.default_to_no_language();
        }
        values
    }

    /// Returns the [fingerprint](ClusterSettings::fingerprint) of the last flags in the log.
    #[must_use]
    pub fn cache_flags(&self) -> u64 {
        self.settings.as_ref().map_or(0, |settings| settings.flags.fingerprint())
    }

    pub(crate) fn stored_settings(&self) -> StoredSettings {
        self.settings.as_deref().cloned().unwrap_or_default()
    }

    /// Returns the whole value of `notify-keyspace-events`.
    #[must_use]
    pub fn event_setting(&self) -> EventSetting {
        EventSetting { classes: self.notified_events, subkeys: self.subkey_channels }
    }

    /// Returns whether hash events are published with their fields.
    pub(crate) fn notifies_fields(&self) -> bool {
        !self.subkey_channels.is_empty() && self.notified_events.contains(EventClasses::HASH)
    }

    /// Records a change for WATCH.
    pub(crate) fn touch(&mut self, touch: Touch) {
        if self.level.has_touch_log() {
            self.touches.push(touch);
        }
    }

    /// Scales down a budget for the temporary memory of one request if the nodes are small.
    pub(crate) fn scratch_bytes(&self, unscaled: usize) -> usize {
        let Some(capacity) = self.capacity() else { return unscaled };
        (capacity / 2).max(32 << 20).min(unscaled as u64) as usize
    }

    /// Returns the bytes of data that the nodes can hold, if they have a limit.
    fn capacity(&self) -> Option<u64> {
        let (default, limit) = (self.default_maxmemory, self.maxmemory());
        (default > 0 && limit > 0).then_some(default.max(limit))
    }

    pub(crate) fn idempotency_bounds(&self) -> Bounds {
        Bounds::for_capacity(self.capacity().unwrap_or(u64::MAX))
    }

    /// Removes some of the idempotency records that are due. Every log entry ends with this.
    pub(crate) fn expire_idempotency_keys(&mut self, now: u64) {
        if !self.idempotency.is_empty()
            && let bounds = self.idempotency_bounds()
            && self.idempotency.is_due(now, bounds)
        {
            Arc::make_mut(&mut self.idempotency).expire(now, bounds);
        }
    }

    /// Returns whether snapshots and the digest include the sections. At level 1 both stay as the
    /// first release defined them.
    pub(crate) fn is_stored(&self) -> bool {
        self.level.has_cluster_state()
    }

    /// Writes the sections. The digest omits recorded replies and touched keys. It also omits
    /// the roster and the state of shards, so that a restored cluster has the digest of its backup.
    pub(crate) fn write_to(&self, output: &mut impl Write, is_snapshot: bool) -> io::Result<()> {
        write_section(LEVEL, &self.level.0.to_le_bytes(), output)?;
        if self.default_maxmemory > 0 {
            write_section(DEFAULT_MAXMEMORY, &self.default_maxmemory.to_le_bytes(), output)?;
        }
        if let Some(bytes) = self.configured_maxmemory {
            write_section(CONFIGURED_MAXMEMORY, &bytes.to_le_bytes(), output)?;
        }
        if !self.notified_events.is_empty() {
            write_section(NOTIFIED_EVENTS, &self.notified_events.bits().to_le_bytes(), output)?;
        }
        if self.swapped_at.iter().any(|index| *index > 0) {
            write_section(SWAPPED_AT, &self.swapped_at.map(u64::to_le_bytes).concat(), output)?;
        }
        write_section(SCRIPTS, &self.scripts.encode_scripts()?, output)?;
        write_section(LIBRARIES, &self.scripts.encode_libraries()?, output)?;
        write_section(DEDUP, &self.dedup.encode(is_snapshot)?, output)?;
        if is_snapshot && *self.roster != Roster::default() {
            write_section(ROSTER, &self.roster.encode(), output)?;
        }
        write_section(USERS, &self.users.encode(is_snapshot), output)?;
        write_section(IMPORTS, &self.imports.encode(), output)?;
        write_section(IDEMPOTENCY, &self.idempotency.encode(is_snapshot)?, output)?;
        if self.clock_offset_ms != 0 {
            write_section(CLOCK_OFFSET, &self.clock_offset_ms.to_le_bytes(), output)?;
        }
        if !self.subkey_channels.is_empty() {
            write_section(SUBKEY_CHANNELS, &[self.subkey_channels.bits()], output)?;
        }
        write_section(INDEXES, &self.indexes.encode()?, output)?;
        if is_snapshot {
            write_section(TOUCHES, &self.touches.encode(), output)?;
        }
        if let Some(settings) = &self.settings {
            write_section(SETTINGS, &settings.encode()?, output)?;
        }
        if let Some(shard) = self.shard.filter(|_| is_snapshot) {
            write_section(SHARD, &shard.encode(), output)?;
        }
        if let Some(record) = self.reshard.as_deref().filter(|_| is_snapshot) {
            write_section(RESHARD, &serde_json::to_vec(record)?, output)?;
        }
        if is_snapshot && self.version_offset > 0 {
            write_section(VERSION_OFFSET, &self.version_offset.to_le_bytes(), output)?;
        }
        if let Some(limits) = &self.limits {
            write_section(LIMITS, &limits.encode()?, output)?;
        }
        if self.data_at_limit > 0 {
            write_section(DATA_AT_LIMIT, &self.data_at_limit.to_le_bytes(), output)?;
        }
        write_section(PROXY_RECORDS, &self.dedup.encode_proxies(is_snapshot)?, output)?;
        if is_snapshot && self.flushed_at > 0 {
            write_section(FLUSHED_AT, &self.flushed_at.to_le_bytes(), output)?;
        }
        output.write_all(&[END])
    }

    pub(crate) fn read_from(input: &mut impl Read) -> io::Result<Self> {
        let mut state = Self::default();
        let mut previous = END;
        while let [tag] = read_array(input)?
            && tag != END
        {
            if std::mem::replace(&mut previous, tag) >= tag {
                return Err(corrupt("cluster state sections are out of order"));
            }
            let bytes = read_bytes(input, usize::MAX)?;
            let section = &mut bytes.as_slice();
            match tag {
                LEVEL => state.level = read_level(section)?,
                DEFAULT_MAXMEMORY => state.default_maxmemory = read_u64(section)?,
                CONFIGURED_MAXMEMORY => state.configured_maxmemory = Some(read_u64(section)?),
                NOTIFIED_EVENTS => {
                    let classes = EventClasses::from_bits(u16::from_le_bytes(read_array(section)?));
                    state.notified_events =
                        classes.ok_or_else(|| corrupt("unknown event class"))?;
                }
                SWAPPED_AT => {
                    for index in &mut state.swapped_at {
                        *index = read_u64(section)?;
                    }
                }
                SCRIPTS => state.scripts.decode_scripts(section)?,
                LIBRARIES => state.scripts.decode_libraries(section)?,
                DEDUP => state.dedup = DedupTable::decode(section)?,
                ROSTER => {
                    let roster = Roster::decode(std::mem::take(section));
                    state.roster = roster.ok_or_else(|| corrupt("malformed roster"))?.into();
                }
                USERS => {
                    let users = Users::decode(std::mem::take(section));
                    state.users = users.ok_or_else(|| corrupt("malformed users"))?.into();
                }
                IMPORTS => state.imports = Imports::decode(section)?,
                IDEMPOTENCY => state.idempotency = IdempotencyTable::decode(section)?.into(),
                CLOCK_OFFSET => state.clock_offset_ms = read_u64(section)?.cast_signed(),
                SUBKEY_CHANNELS => {
                    let channels = SubkeyChannels::from_bits(read_array::<1>(section)?[0]);
                    state.subkey_channels =
                        channels.ok_or_else(|| corrupt("unknown subkey channel"))?;
                }
                INDEXES => state.indexes = Catalog::decode(section)?,
                TOUCHES => state.touches = Touches::decode(section)?,
                SETTINGS => state.settings = Some(StoredSettings::decode(section)?.into()),
                SHARD => {
                    let record = ShardRecord::decode(std::mem::take(section));
                    state.shard = Some(record.ok_or_else(|| corrupt("malformed shard record"))?);
                }
                RESHARD => state.reshard = Some(Arc::new(serde_json::from_reader(&mut *section)?)),
                VERSION_OFFSET => state.version_offset = read_u64(section)? % INDEX_LIMIT,
                LIMITS => state.limits = Some(ClusterLimits::decode(section)?.into()),
                PROXY_RECORDS => state.dedup.decode_proxies(section)?,
                FLUSHED_AT => state.flushed_at = read_u64(section)?,
                DATA_AT_LIMIT => state.data_at_limit = read_u64(section)?,
                _ => return Err(invalid(format!("unknown cluster state section {tag}"))),
            }
            if !section.is_empty() {
                return Err(corrupt(format!("cluster state section {tag} has trailing bytes")));
            }
        }
        if !state.is_stored() {
            return Err(corrupt("cluster state below feature level 2"));
        }
        Ok(state)
    }

    /// Returns the budget of one log entry. There is no limit at level 1.
    pub(crate) fn working_memory(&self) -> usize {
        self.capacity().map_or(usize::MAX, budget)
    }
}

fn write_section(tag: u8, bytes: &[u8], output: &mut impl Write) -> io::Result<()> {
    if bytes.is_empty() {
        return Ok(());
    }
    output.write_all(&[tag])?;
    write_bytes(bytes, output)
}

fn read_level(section: &mut &[u8]) -> io::Result<FeatureLevel> {
    let level = FeatureLevel(u32::from_le_bytes(read_array(section)?));
    if level > FeatureLevel::LATEST {
        return Err(invalid(format!("feature level {level} needs a newer version of raftkv")));
    }
    Ok(level)
}

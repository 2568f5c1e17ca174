//! The memory section of INFO, and MEMORY STATS.
//!
//! `used_memory` follows the size that `maxmemory` limits, because dashboards divide the two. The
//! rest of the process shows in `used_memory_rss`. The allocator keeps no statistics, so Redis'
//! `allocator` fields are omitted, and no fragmentation is reported.

use std::fmt::{self, Write};

use raftkv_storage::health::Health;
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_storage::platform::{self, ResidentMemory};

use crate::cluster::status::{NodeStatus, Status};
use crate::resp::shared::registry::Client;
use crate::resp::shared::{ServerState, barrier};

/// The size of an empty keyspace. Keeps `used_memory` above zero: dashboards divide by it.
const OVERHEAD_BYTES: u64 = size_of::<Keyspace>() as u64;

/// The figures that both commands show, in bytes.
struct Usage {
    used: u64,
    peak: u64,
    resident: u64,
    resident_peak: u64,
    dataset: u64,
    clients: u64,
    scripts: u64,
    libraries: u64,
}

impl Usage {
    fn of(shared: &ServerState, status: &Status, health: Option<&Health>) -> Self {
        // Without process statistics, use the log's size as an estimate.
        let log_bytes = status.log_bytes as u64;
        let guess = ResidentMemory { current: log_bytes, peak: log_bytes };
        let ResidentMemory { current, peak } =
            platform::process().resident_memory().unwrap_or(guess);
        let unread: u64 = shared.clients.all().iter().map(|it| it.mailbox.size().1).sum();
        let dataset = health.map_or(0, |health| health.used_memory_dataset);
        Self {
            used: OVERHEAD_BYTES + dataset,
            peak: OVERHEAD_BYTES + shared.metrics.record_dataset_bytes(dataset),
            resident: current,
            resident_peak: peak.max(current),
            dataset,
            clients: shared.buffer_usage.bytes() + unread,
            scripts: health.map_or(0, |health| health.script_bytes),
            libraries: health.map_or(0, |health| health.library_bytes),
        }
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(part).max(1) as f64
}

pub(super) fn write_section(sources: &super::Sources<'_>, text: &mut String) -> fmt::Result {
    let (shared, health) = (sources.shared, sources.node.health.as_ref());
    let usage = Usage::of(shared, &sources.node.status, health);
    let scripts = shared.scripts.stats();
    let (eval_bytes, function_bytes) = (scripts.eval_heap_bytes, scripts.function_heap_bytes);
    for (name, bytes) in [
        ("used_memory", Some(usage.used)),
        ("used_memory_rss", Some(usage.resident)),
        ("used_memory_rss_peak", Some(usage.resident_peak)),
        ("used_memory_peak", Some(usage.peak)),
        ("total_system_memory", platform::process().machine_memory()),
        ("used_memory_lua", Some(eval_bytes as u64)),
        ("used_memory_vm_total", Some((eval_bytes + function_bytes) as u64)),
        ("used_memory_scripts", Some(usage.scripts + usage.libraries)),
        ("used_memory_cache", health.map(|health| health.used_memory_cache)),
        ("maxmemory", Some(health.map_or(0, |health| health.maxmemory))),
    ] {
        let Some(bytes) = bytes else { continue };
        write!(text, "{name}:{bytes}\r\n{name}_human:{}\r\n", human(bytes))?;
    }
    if let Some(Health { search_indexes, used_memory_search, cache_keys, .. }) = health {
        let (dataset, share) = (usage.dataset, percent(usage.dataset, usage.used));
        write!(
            text,
            "used_memory_dataset:{dataset}\r\n\
             used_memory_dataset_perc:{share:.2}%\r\n\
             used_memory_overhead:{OVERHEAD_BYTES}\r\n\
             cache_keys:{cache_keys}\r\n\
             search_used_memory_indexes:{used_memory_search}\r\n\
             search_number_of_indexes:{search_indexes}\r\n\
             mem_not_counted_for_evict:{OVERHEAD_BYTES}\r\n"
        )?;
    }
    let (cursors, cursor_bytes) = shared.cursors.usage();
    let policy = health.map_or("noeviction", |health| &health.maxmemory_policy);
    write!(
        text,
        "search_used_memory_cursors:{cursor_bytes}\r\n\
         search_number_of_cursors:{cursors}\r\n\
         used_memory_peak_perc:{:.2}%\r\n\
         used_memory_startup:{OVERHEAD_BYTES}\r\n\
         used_memory_scripts_eval:{}\r\n\
         used_memory_functions:{}\r\n\
         used_memory_vm_eval:{eval_bytes}\r\n\
         used_memory_vm_functions:{function_bytes}\r\n\
         number_of_cached_scripts:{}\r\n\
         number_of_functions:{}\r\n\
         number_of_libraries:{}\r\n\
         maxmemory_policy:{policy}\r\n\
         mem_fragmentation_ratio:1.00\r\n\
         mem_fragmentation_bytes:0\r\n\
         mem_clients_normal:{}\r\n\
         mem_clients_slaves:0\r\n\
         mem_allocator:mimalloc\r\n\
         active_defrag_running:{}\r\n\
         lazyfree_pending_objects:0\r\n\
         raft_log_bytes:{}\r\n",
        percent(usage.used, usage.peak),
        usage.scripts,
        usage.libraries,
        scripts.scripts,
        scripts.functions,
        scripts.libraries,
        usage.clients,
        shared.metrics.defragmenting.get().unwrap_or(0),
        sources.node.status.log_bytes,
    )
}

/// Formats a size with a binary unit.
fn human(bytes: u64) -> String {
    let (mut size, mut units) = (bytes as f64, "KMGTP".chars());
    let mut unit = 'B';
    while size >= 1024.0
        && let Some(next) = units.next()
    {
        (size, unit) = (size / 1024.0, next);
    }
    if unit == 'B' { format!("{bytes}B") } else { format!("{size:.2}{unit}") }
}

pub(crate) async fn stats(shared: &ServerState, client: &Client) -> Reply {
    if shared.looks_standalone(client) {
        barrier::catch_up(&shared.backend, client).await;
    }
    let NodeStatus { status, health, .. } = shared.backend.status().await;
    let (usage, scripts) = (Usage::of(shared, &status, health.as_ref()), shared.scripts.stats());
    let keys = status.keys as u64;
    let number = |value: u64| Reply::Integer(i64::try_from(value).unwrap_or(i64::MAX));
    let fields = [
        ("peak.allocated", number(usage.peak)),
        ("total.allocated", number(usage.used)),
        ("startup.allocated", number(OVERHEAD_BYTES)),
        ("replication.backlog", number(status.log_bytes as u64)),
        ("clients.slaves", number(0)),
        ("clients.normal", number(usage.clients)),
        ("cluster.links", number(0)),
        ("aof.buffer", number(0)),
        ("lua.caches", number(usage.scripts)),
        ("functions.caches", number(usage.libraries)),
        ("script.VMs", number((scripts.eval_heap_bytes + scripts.function_heap_bytes) as u64)),
        ("overhead.total", number(OVERHEAD_BYTES)),
        ("keys.count", number(keys)),
        ("keys.bytes-per-key", number(usage.dataset.checked_div(keys).unwrap_or(0))),
        ("dataset.bytes", number(usage.dataset)),
        ("dataset.percentage", Reply::Double(percent(usage.dataset, usage.used))),
        ("peak.percentage", Reply::Double(percent(usage.used, usage.peak))),
        ("fragmentation", Reply::Double(1.0)),
        ("fragmentation.bytes", number(0)),
    ];
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
}

//! The `keysizes` section of INFO: histograms of the lengths of values, in Redis 8's format.

use std::fmt::{self, Write};

use raftkv_storage::keyspace::profile::{DatabaseProfile, Histogram};

pub(super) fn write_section(databases: &[DatabaseProfile], text: &mut String) -> fmt::Result {
    for database in databases {
        for Histogram { type_name, bins } in &database.histograms {
            let name = match *type_name {
                "string" => "s_sizes",
                "hash" => "es_items",
                _ => "s_items",
            };
            let bins = bins.iter().map(|(least, keys)| format!("{}={keys}", label(*least)));
            let bins = Vec::from_iter(bins).join(",");
            write!(text, "db{}_distrib_{type_name}{name}:{bins}\r\n", database.db)?;
        }
    }
    if databases.iter().any(|database| database.is_estimate) {
        text.push_str("keysizes_estimated:1\r\n");
    }
    Ok(())
}

/// Writes zero or a power of two as `512`, `1K`, `2M` and so on.
fn label(length: u64) -> String {
    let unit = length.checked_ilog(1024).unwrap_or(0);
    format!("{}{}", length >> (10 * unit), ["", "K", "M", "G", "T", "P", "E"][unit as usize])
}

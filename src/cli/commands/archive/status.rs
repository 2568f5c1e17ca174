//! `raftkv archive status`: the periods and gaps that the names of an archive's objects show.

use raftkv_archive::{Access, Catalog, Error, Gap, Period, Point, timestamp};
use serde_json::{Value, json};

use super::Findings;
use crate::output::{Report, print_note};

pub(super) fn run(catalogs: &[Catalog], access: &Access) -> anyhow::Result<Findings> {
    let mut problems = Vec::new();
    for catalog in catalogs {
        match catalog.check_newest_base() {
            Ok(()) => {}
            // Monitoring needs no key.
            Err(error @ Error::Key { .. }) if access.keys.is_empty() => {
                print_note(format_args!("note: {error}"));
            }
            Err(error) => problems.push(error.to_string()),
        }
    }
    let text = catalogs.iter().map(describe).collect::<Vec<_>>().join("\n\n");
    let json = json!({ "clusters": Vec::from_iter(catalogs.iter().map(to_json)) });
    Ok(Findings { report: Report { text, json }, problems })
}

fn describe(catalog: &Catalog) -> String {
    let (bases, (chunks, log_bytes), gaps) = (catalog.bases(), catalog.log_size(), catalog.gaps());
    let mut lines = vec![("cluster", catalog.folder().id().to_string())];
    for Period { first, last } in catalog.periods() {
        lines.push(("recoverable", format!("{first} to {last}")));
        lines.extend(gaps.iter().find(|gap| gap.after == *last).map(|it| ("gap", it.to_string())));
    }
    let base_bytes = bases.iter().fold(0, |sum: u64, base| sum.saturating_add(base.bytes));
    lines.push(match bases.last().map(|base| base.point()) {
        Some(newest) => {
            ("bases", format!("{}, {base_bytes} bytes; the newest is at {newest}", bases.len()))
        }
        None => ("recoverable", "nothing: there is no base".to_owned()),
    });
    lines.push(("log chunks", format!("{chunks}, {log_bytes} bytes")));
    Vec::from_iter(lines.iter().map(|(name, value)| format!("{name:<13}{value}"))).join("\n")
}

fn to_json(catalog: &Catalog) -> Value {
    let point = |it: Point| json!({ "index": it.index, "time": timestamp(it.time_ms) });
    let period = |it: &Period| json!({ "first": point(it.first), "last": point(it.last) });
    let gap = |it: Gap| json!({ "after": point(it.after), "before": it.before.map(point) });
    let bases = catalog.bases().iter().map(
        |base| json!({ "index": base.index, "time": timestamp(base.time_ms), "bytes": base.bytes }),
    );
    let (chunks, log_bytes) = catalog.log_size();
    json!({
        "cluster": catalog.folder().id().to_string(),
        "periods": Vec::from_iter(catalog.periods().iter().map(period)),
        "gaps": Vec::from_iter(catalog.gaps().into_iter().map(gap)),
        "end": catalog.end().map(point),
        "bases": Vec::from_iter(bases),
        "chunks": chunks,
        "log_bytes": log_bytes,
    })
}

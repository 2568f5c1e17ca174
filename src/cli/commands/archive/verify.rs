//! `raftkv archive verify`: proves by replay that an archive can be restored.

use anyhow::ensure;
use raftkv_archive::{Catalog, Verified, timestamp};
use serde_json::json;

use super::Findings;
use crate::commands::target::show_progress;
use crate::output::Report;

pub(super) fn run(catalogs: &[Catalog], since_ms: u64) -> anyhow::Result<Findings> {
    let (mut lines, mut clusters, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    let mut show = show_progress("verified");
    let is_wanted = |it: &&Catalog| it.end().is_none_or(|end| end.time_ms >= since_ms);
    ensure!(
        catalogs.iter().any(|it| is_wanted(&it)),
        "the archive ends before the time of --since"
    );
    for catalog in catalogs.iter().filter(is_wanted) {
        let verified = catalog.verify(since_ms, &mut |index| {
            show(index);
            true
        })?;
        let Verified { bases, compared, entries, end, .. } = verified;
        let (cluster, index) = (catalog.folder().id().to_string(), end.map(|(index, _)| index));
        let digest = end.map(|(_, digest)| format!("{digest:032x}"));
        lines.push(format!(
            "cluster {cluster}: read {bases} bases, replayed {entries} entries, compared \
             {compared} digests"
        ));
        let last = index.zip(digest.as_ref());
        lines.extend(last.map(|(index, digest)| format!("index {index} has digest {digest}")));
        clusters.push(json!({
            "cluster": cluster,
            "bases": bases,
            "entries": entries,
            "digests_compared": compared,
            "index": index,
            "digest": digest,
        }));
        problems.extend(verified.problems);
    }
    if problems.is_empty() {
        let since = (since_ms > 0).then(|| format!(" since {}", timestamp(since_ms)));
        lines.push(format!("OK: the archive is complete and valid{}", since.unwrap_or_default()));
    }
    let report = Report { text: lines.join("\n"), json: json!({ "clusters": clusters }) };
    Ok(Findings { report, problems })
}

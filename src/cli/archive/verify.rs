//! `raftkv archive verify`: proves by replay that an archive can be restored.

use serde_json::json;

use super::Findings;
use crate::archive::{Catalog, Verified};
use crate::cli::output::Report;
use crate::cli::target::show_progress;

pub(super) fn run(catalogs: &[Catalog]) -> anyhow::Result<Findings> {
    let (mut lines, mut clusters, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    let mut show = show_progress("verified");
    for catalog in catalogs {
        let verified = catalog.verify(&mut |index| {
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
        lines.push("OK: the archive is complete and valid".to_owned());
    }
    let report = Report { text: lines.join("\n"), json: json!({ "clusters": clusters }) };
    Ok(Findings { report, problems })
}

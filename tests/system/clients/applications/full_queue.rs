//! Full-queue test: BullMQ drains a queue that has reached `maxmemory`, through a follower.

use raftkv_test_support::process::{Cluster, FORWARD};

use super::journal::Journal;
use crate::clients::language::Language;
use crate::clients::program::Program;

pub(crate) const NAME: &str = "bullmq-full";

/// Drains small and large jobs, which BullMQ either keeps or removes when they are finished.
pub(crate) fn run() -> Result<(), String> {
    for (job_bytes, removes) in [(500, false), (500, true), (50_000, false), (50_000, true)] {
        let mut cluster = Cluster::stopped(3, &[FORWARD, "--maxmemory=512kb"]);
        cluster.start_all();
        let follower = (cluster.settle() + 1) % 3;
        let mut command = Language::JavaScript.command("bullmq_full.mjs");
        command.env("REDIS_URL", format!("redis://127.0.0.1:{}", cluster.nodes[follower].resp));
        command.env("JOB_BYTES", job_bytes.to_string());
        command.env("REMOVE_ON_COMPLETE", removes.to_string());
        Program::<Journal>::start(NAME, command, cluster.dir()).stop()?;
        cluster.assert_converged();
    }
    Ok(())
}

//! BullMQ with a queue in each of three shards, whose leaders are killed in turn.
//!
//! The client's own node dies, so it may log errors and run a job twice. Every acknowledged job
//! must return its result.

use raftkv_test_support::process::DEFAULT_TIMEOUT;
use raftkv_test_support::process::sharded::Sharded;

use super::{check_jobs, wait_for_jobs};
use crate::clients::failover::restart_in_shard;
use crate::clients::language::Language::JavaScript;
use crate::clients::program::{Program, now};

pub(crate) const NAME: &str = "bullmq-shards";

pub(crate) fn run(kills: usize) -> Result<(), String> {
    let mut sharded = Sharded::ready(3, 3, &[DEFAULT_TIMEOUT]);
    sharded.assert_converged();
    let mut command = JavaScript.command("bullmq_shards.mjs");
    command.arg(sharded.all.nodes[0].resp.to_string());
    command.args((0..sharded.count).map(|shard| sharded.key(shard)));
    let mut programs = [Program::start(NAME, command, sharded.all.dir())];
    let mut kill_times = Vec::new();
    for shard in (0..sharded.count).cycle().take(kills) {
        wait_for_jobs(&mut programs)?;
        let leader = sharded.leader(shard);
        sharded.all.nodes[leader].kill();
        kill_times.push(now());
        wait_for_jobs(&mut programs)?;
        restart_in_shard(&mut sharded, shard, leader);
    }
    let [program] = &mut programs;
    check_jobs(program, false, "redirect", &kill_times)?;
    if ["CROSSSLOT", "Script attempted"].iter().any(|error| program.stderr().contains(error)) {
        return Err(program.failure("a key was refused for its slot"));
    }
    sharded.assert_converged();
    Ok(())
}

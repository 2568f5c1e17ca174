//! Limited-user test: BullMQ and RQ run jobs as the user that `docs/operate/security.md`
//! recommends for an application.

use raftkv_test_support::process::{Cluster, FORWARD};

use super::journal::Journal;
use super::{finish, wait_for_jobs};
use crate::clients::language::Language;
use crate::clients::program::Program;

pub(crate) const NAME: &str = "limited-user";

const PAGE: &str = include_str!("../../../../docs/operate/security.md");

/// The name of each run, and its language and program.
pub(crate) const LIBRARIES: [(&str, Language, &str); 2] = [
    ("bullmq-limited-user", Language::JavaScript, "bullmq.mjs"),
    ("rq-limited-user", Language::Python, "rq_jobs.py"),
];

/// Runs both libraries, which must complete their jobs without any denied command.
pub(crate) fn run() -> Result<(), String> {
    let cluster = Cluster::ready(1, &[FORWARD]);
    let node = &cluster.nodes[0];
    for rule in PAGE.lines().filter(|line| line.starts_with("ACL SETUSER app ")) {
        assert_eq!(node.resp().say(rule), "OK");
    }
    let mut programs = LIBRARIES.map(|(name, language, program)| {
        let mut command = language.command(program);
        command.env("REDIS_URL", format!("redis://app:PASSWORD@127.0.0.1:{}", node.resp));
        Program::<Journal>::start(name, command, cluster.dir())
    });
    wait_for_jobs(&mut programs)?;
    programs.iter_mut().for_each(Program::request_stop);
    programs.iter_mut().try_for_each(|program| finish(program, true, "forward", &[]))?;
    let denials = node.resp().say("ACL LOG");
    if denials.contains("app") { Err(format!("{NAME}: denied: {denials}")) } else { Ok(()) }
}

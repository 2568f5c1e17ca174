//! Turns a counterexample into a scenario, and plays it to record the servers' output.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};

use goldenscript::{Context, Runner};
use raftkv_test_raft::Cluster;
use raftkv_test_raft::explore::Model;

use crate::model::{RaftModel, World};
use crate::script::{Command, Script};
use crate::steps::Step;

/// Takes the steps, and returns them as a scenario without output: one block for each exchange.
pub(crate) fn script(model: &mut RaftModel, world: &mut World, steps: &[Step]) -> String {
    let mut blocks = vec![model.search.setup().join("\n")];
    for (step, taken) in steps.iter().zip(1..) {
        model.script.get_or_insert_default();
        let is_quiet = model.apply(world, *step).is_ok() && world.in_flight.is_empty();
        if is_quiet || taken == steps.len() {
            blocks.push(block(&model.script.take().unwrap(), is_quiet));
        }
    }
    blocks.join("\n---\n\n") + "\n---\n"
}

/// Merges repeated commands. If the exchange has ended, its last deliveries become `stabilize`.
fn block(commands: &[String], is_quiet: bool) -> String {
    let mut lines = Vec::new();
    for run in commands.chunk_by(|one, next| one == next) {
        if run[0] == "deliver_next" || run[0].starts_with("tick ") {
            lines.push(format!("{} {}", run[0], run.len()));
        } else {
            lines.extend_from_slice(run);
        }
    }
    let last = lines.iter_mut().rfind(|line| *line != "heal");
    if let Some(last) = last.filter(|line| is_quiet && line.starts_with("deliver_next")) {
        *last = "stabilize".into();
    }
    lines.join("\n")
}

/// Plays a scenario, and returns it with its output, and the cluster at its end.
pub(crate) fn play(script: &str) -> (String, Cluster) {
    let mut player = Player(Script::new());
    (goldenscript::generate(&mut player, script).unwrap(), player.0.cluster)
}

/// Runs commands as the scenario tests do, but writes a violation to the output and goes on.
struct Player(Script);

impl Runner for Player {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        self.0.cluster.safety.violations = Some(Vec::new());
        let output = catch_unwind(AssertUnwindSafe(|| self.0.run(command, context)));
        let mut output = output.unwrap_or_else(|_| Ok("VIOLATION of an assertion".into()))?;
        for (property, how) in self.0.cluster.safety.violations.take().unwrap_or_default() {
            output += &format!("\nVIOLATION of {property}: {how}");
        }
        Ok(output.trim_start().into())
    }
}

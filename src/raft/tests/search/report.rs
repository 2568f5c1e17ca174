//! Turns a counterexample into a scenario, and plays it to record the servers' output.

use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};

use goldenscript::{Context, Runner};
use raftkv_raft::ReadId;
use raftkv_test_raft::Cluster;
use raftkv_test_raft::explore::Model;
use raftkv_test_raft::search::{At, Input, RaftModel, Record, Servers, Step, World};

use crate::bounds::Search;
use crate::script::{Command, Script};

/// Takes the steps, and returns them as a scenario without output: one block for each exchange.
pub(crate) fn script(
    search: &Search,
    model: &mut RaftModel,
    world: &mut World,
    steps: &[Step],
) -> String {
    let mut blocks = vec![search.setup().join("\n")];
    for (step, taken) in steps.iter().zip(1..) {
        model.journal.get_or_insert_default();
        let is_quiet = model.apply(world, *step).is_ok() && world.in_flight.is_empty();
        if is_quiet || taken == steps.len() {
            let journal = model.journal.take().unwrap();
            let commands = journal.iter().filter_map(|record| command(&model.servers, record));
            blocks.push(block(&Vec::from_iter(commands), is_quiet));
        }
    }
    blocks.join("\n---\n\n") + "\n---\n"
}

/// Returns a record's command in the scenario language, if it has one.
fn command(servers: &Servers, record: &Record) -> Option<String> {
    match *record {
        Record::Input(at, input, _) => input_command(servers, at, input),
        Record::Drop(_) => Some("drop_next".into()),
        Record::Block(_) | Record::Deliver => Some("deliver_next".into()),
        Record::Redeliver(number) => Some(format!("redeliver {number}")),
        Record::Isolate(at) => Some(format!("isolate {}", servers.ids[at])),
        Record::Heal => Some("heal".into()),
    }
}

/// Returns an input's command in the scenario language, unless it is part of a delivery.
fn input_command(servers: &Servers, at: At, input: Input) -> Option<String> {
    let id = servers.ids[at];
    let names = |set| Vec::from_iter(servers.members(set).map(|id| id.to_string())).join(" ");
    Some(match input {
        Input::Receive(_) | Input::ReportSnapshot { .. } => return None,
        Input::Tick => format!("tick {id}"),
        Input::Wait { ms } => format!("wait {id} {ms}"),
        Input::Propose => format!("propose {id} from_{id}"),
        Input::Read(ReadId(read)) => format!("read {id} {read} anywhere=yes"),
        Input::Restart => format!("restart {id}"),
        Input::LoseLog { is_wiped: true } => format!("wipe {id}"),
        Input::LoseLog { is_wiped: false } => format!("lose_log {id}"),
        Input::Snapshot => format!("snapshot {id}"),
        Input::StepDown => format!("step_down {id}"),
        Input::Transfer => format!("transfer {id}"),
        Input::StreamEnded(peer) => format!("stream_ended {id} {}", servers.ids[peer]),
        Input::Unreachable(peer) => format!("unreachable {id} {}", servers.ids[peer]),
        Input::Eager(peer) => format!("eager {id} {}", servers.ids[peer]),
        Input::Receiving(peer) => format!("receiving {id} {}", servers.ids[peer]),
        Input::SlowDisk => format!("slow_disk {id}"),
        Input::FastDisk => format!("fast_disk {id}"),
        Input::SyncOldest => format!("sync_oldest {id}"),
        Input::Change { add, promote, remove } => {
            let [add, promote, remove] = [add, promote, remove].map(names);
            format!("change {id} add={add:?} promote={promote:?} remove={remove:?}")
        }
        Input::ReplaceVoters(voters) => format!("replace_voters {id} {}", names(voters)),
        Input::Reconfigured => format!("reconfigured {id}"),
        Input::NeedAllFounders => format!("need_all_founders {id}"),
    })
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

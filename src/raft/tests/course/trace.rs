//! Traces a scenario of the course on the real core.
//!
//! Each block is a scene, and its comment is the scene's one sentence. Each command is a frame: the
//! messages that arrive or are lost, and the state afterwards. A command in parentheses shows no
//! messages. A command tagged `[detail]` is left out of the sequence diagram.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use goldenscript::{Block, Context, Runner};
use raftkv_test_raft::notation;
use raftkv_test_raft::trace::{Delivery, Frame, Scene, State};
use raftkv_types::NodeId;

use super::vocabulary::Vocabulary;
use crate::script::{Command, Script};

/// Returns the script with its current output, and its scenes.
pub(super) fn run(script: &str, vocabulary: &Vocabulary) -> Result<(String, Vec<Scene>), String> {
    let mut tracer = Tracer { script: Script::new(), vocabulary, scenes: Vec::new() };
    let output = goldenscript::generate(&mut tracer, script).map_err(|it| it.to_string())?;
    for (scene, block) in tracer.scenes.iter_mut().zip(output.split("\n\n")) {
        let comment = Vec::from_iter(block.lines().filter_map(|line| line.strip_prefix("# ")));
        scene.sentence = comment.join(" ");
        if !scene.sentence.ends_with('.') || scene.sentence.contains(". ") {
            return Err(format!("this block needs a comment of one sentence:\n{block}"));
        }
    }
    Ok((output, tracer.scenes))
}

/// As [`run`], for the script in a file. Panics on an error.
pub(super) fn run_file(script: &Path, vocabulary: &Vocabulary) -> (String, Vec<Scene>) {
    run(&std::fs::read_to_string(script).unwrap(), vocabulary)
        .unwrap_or_else(|error| panic!("{}: {error}", script.display()))
}

struct Tracer<'a> {
    script: Script,
    vocabulary: &'a Vocabulary,
    scenes: Vec<Scene>,
}

impl Runner for Tracer<'_> {
    type Command = Command;

    fn start_block(&mut self, _: &Block) -> Result<String, Box<dyn Error>> {
        self.scenes.push(Scene::default());
        Ok(String::new())
    }

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let carried = match command {
            Command::Forge { .. } => return Err("the course shows only real messages".into()),
            Command::Deliver { from, to, only } | Command::Drop { from, to, only }
                if !context.silent =>
            {
                let fits = self.script.matching(from, to, only);
                self.script.cluster.network.iter().filter(|it| fits(it)).cloned().collect()
            }
            _ => Vec::new(),
        };
        self.script.cluster.safety.violations = Some(Vec::new());
        self.script.run(command, context)?;
        for violation in self.script.cluster.safety.violations.take().unwrap_or_default() {
            if self.scenes.iter().flat_map(|it| &it.violations).all(|it| it.0 != violation.0) {
                self.scenes.last_mut().unwrap().violations.push(violation);
            }
        }
        let cluster = &self.script.cluster;
        let mut messages = Vec::new();
        for envelope in carried {
            let is_lost =
                cluster.trace.contains(&format!("lost: {}", notation::envelope(&envelope)));
            let (from, to, term) = (envelope.from, envelope.to, envelope.term);
            let text = self.vocabulary.describe(&envelope.message)?;
            messages.push(Delivery { from, to, term, text, is_lost });
        }
        let is_isolated = |id: NodeId| {
            cluster.nodes.keys().all(|to| *to == id || cluster.cut.contains(&(id, *to)))
        };
        let nodes = cluster.nodes.iter().map(|(id, node)| (*id, State::of(node, is_isolated(*id))));
        let nodes: BTreeMap<_, _> = nodes.collect();
        let cut = cluster.cut.iter().filter(|(from, to)| from < to);
        let cut = cut.map(|(from, to)| [from.to_string(), to.to_string()]).collect();
        let notes = self.notes(command, &nodes);
        let frame =
            Frame { messages, nodes, cut, notes, is_detail: context.tags.contains("detail") };
        self.scenes.last_mut().unwrap().frames.push(frame);
        Ok(String::new())
    }

    fn end_block(&mut self, _: &Block) -> Result<String, Box<dyn Error>> {
        let mut lines = Vec::new();
        for frame in &self.scenes.last().unwrap().frames {
            for Delivery { from, to, term, text, is_lost } in &frame.messages {
                let lost = if *is_lost { "lost: " } else { "" };
                lines.push(format!("{lost}{from}@{term} → {to} {text}"));
            }
            lines.extend(frame.notes.iter().map(|(id, note)| format!("{id} {note}")));
        }
        let violations = self.scenes.last().unwrap().violations.iter();
        lines.extend(violations.map(|(property, how)| format!("{property} is violated: {how}")));
        Ok(lines.join("\n"))
    }
}

impl Tracer<'_> {
    /// Describes the effects of a command. The first scene only sets up the cluster.
    fn notes(&self, command: &Command, nodes: &BTreeMap<NodeId, State>) -> Vec<(NodeId, String)> {
        let previous = self.scenes.iter().rev().find_map(|scene| scene.frames.last());
        let Some(previous) = previous.filter(|_| self.scenes.len() > 1) else { return Vec::new() };
        let mut notes = Vec::new();
        for (id, state) in nodes {
            let mut own = previous.nodes.get(id).map(|old| state.changes(old)).unwrap_or_default();
            if matches!(command, Command::Read { node, .. } if node == id.as_str()) {
                own.push("receives a read".to_owned());
            }
            for line in &self.script.cluster.trace {
                if line.starts_with(&format!("{id}@{} reads ", state.term)) {
                    own.push("answers the read".to_owned());
                } else if let Some(leader) =
                    line.strip_prefix(&format!("{id} refuses: the leader is "))
                {
                    own.push(format!("redirects to {leader}"));
                }
            }
            if !own.is_empty() {
                notes.push((*id, own.join(", ")));
            }
        }
        notes
    }
}

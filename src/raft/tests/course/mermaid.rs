//! Writes a step as a Mermaid sequence diagram.

use raftkv_test_raft::trace::{Delivery, Scene};

/// A diagram with more arrows and notes does not fit on a screen.
const ROWS_MAX: usize = 22;

pub(super) fn diagram(title: &str, scenes: &[Scene]) -> String {
    let mut rows = Vec::new();
    for (id, state) in &scenes[0].frames.last().unwrap().nodes {
        if state.role != "follower" {
            rows.push(format!("Note over {id}: is {} in term {}", state.role, state.term));
        }
    }
    let frames = Vec::from_iter(scenes.iter().flat_map(|scene| &scene.frames));
    for frame in frames.iter().filter(|frame| !frame.is_detail) {
        for Delivery { from, to, text, is_lost, .. } in &frame.messages {
            let is_response = text.contains("Response") || text.contains("Rejected");
            let line = if is_response { "--" } else { "-" };
            let head = if *is_lost { "x" } else { ">>" };
            rows.push(format!("{from} {line}{head} {to}: {text}"));
        }
        rows.extend(frame.notes.iter().map(|(id, note)| format!("Note over {id}: {note}")));
    }
    assert!(rows.len() <= ROWS_MAX, "{title}: tag some commands as [detail] to shorten {rows:#?}");
    let ids = frames.last().unwrap().nodes.keys();
    let is_used =
        |id: &str| rows.iter().any(|row| row.split([' ', ':']).take(3).any(|it| it == id));
    let participants = ids.filter(|id| is_used(id.as_str())).map(|id| format!("participant {id}"));
    let lines = Vec::from_iter(participants.chain(rows.iter().cloned()));
    format!("sequenceDiagram\n  {}\n", lines.join("\n  "))
}

//! Writes a step for the console's `course.js`: one line per scene, with only the changed state.

use serde_json::{Map, Value, json};

use super::paragraph;
use super::trace::{Frame, Scene};

/// Returns each scene's sentence and frames, followed by the violations that begin in it.
pub(super) fn scenes(scenes: &[Scene]) -> Vec<Value> {
    let (mut previous, mut lines) = (None, Vec::new());
    for scene in scenes {
        let mut frames = Vec::new();
        // Frames without messages take no time, so only the last of a run is needed.
        for run in scene.frames.chunk_by(|a, b| a.messages.is_empty() && b.messages.is_empty()) {
            let frame = run.last().unwrap();
            frames.push(changes(frame, previous.replace(frame)));
        }
        let violations = scene.violations.iter().map(|violation| json!(violation));
        lines.push([json!(scene.sentence), json!(frames)].into_iter().chain(violations).collect());
    }
    lines
}

pub(super) fn step(title: &str, section: &str, trace: &[Scene]) -> String {
    let lines = Vec::from_iter(scenes(trace).iter().map(Value::to_string));
    let text = ["Rule", "Why", "Code", "Messages"].map(|label| (label, paragraph(section, label)));
    let (title, text) = (json!(title), json!(text));
    let definitions = json!(paragraph(section, "Definitions"));
    format!(
        "{{\"title\":{title},\"definitions\":{definitions},\"text\":{text},\"scenes\":[\n{}]}}",
        lines.join(",\n")
    )
}

fn changes(frame: &Frame, previous: Option<&Frame>) -> Value {
    let mut changes = json!({});
    if !frame.messages.is_empty() {
        let messages = frame.messages.iter();
        changes["messages"] = messages
            .map(|it| json!([it.from.as_str(), it.to.as_str(), it.term, it.text, it.is_lost]))
            .collect();
    }
    if previous.is_none_or(|previous| previous.cut != frame.cut) {
        changes["cut"] = json!(frame.cut);
    }
    for (id, state) in &frame.nodes {
        let old = json!(previous.and_then(|previous| previous.nodes.get(id)));
        let mut fields: Map<String, Value> = serde_json::from_value(json!(state)).unwrap();
        fields.retain(|name, value| old[name.as_str()] != *value);
        if !fields.is_empty() {
            changes["nodes"][id.as_str()] = Value::Object(fields);
        }
    }
    changes
}

//! Writes a step for the console's `course.js`: one line per scene, with only the changed state.

use raftkv_test_raft::trace::{self, Scene};
use serde_json::{Value, json};

use super::paragraph;

pub(super) fn step(title: &str, section: &str, scenes: &[Scene]) -> String {
    let lines = Vec::from_iter(trace::to_json(scenes).iter().map(Value::to_string));
    let text = ["Rule", "Why", "Code", "Messages"].map(|label| (label, paragraph(section, label)));
    let (title, text) = (json!(title), json!(text));
    let definitions = json!(paragraph(section, "Definitions"));
    format!(
        "{{\"title\":{title},\"definitions\":{definitions},\"text\":{text},\"scenes\":[\n{}]}}",
        lines.join(",\n")
    )
}

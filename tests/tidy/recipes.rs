//! Recipes and shipped files found a cluster only in the safe way (`docs/internals/disk-loss.md`).

use std::fs;

use crate::sources::{assert_none, files, production, root};

/// Returns whether a text sets the peer list, as a flag, key or variable, without `--auto-join`.
fn is_unsafe(text: &str) -> bool {
    let text = text.to_lowercase().replace('_', "-");
    text.contains("grpc-peers") && !text.contains("auto-join")
}

/// Returns the commands of a page's shell blocks, its other blocks, and its inline commands.
fn recipes(page: &str) -> Vec<String> {
    let mut recipes = Vec::new();
    for (at, part) in page.replace("\\\n", " ").split("```").enumerate() {
        if at % 2 == 0 {
            let spans = part.split('`').skip(1).step_by(2);
            recipes.extend(spans.filter(|span| span.contains("serve ")).map(str::to_owned));
        } else if part.starts_with("sh") {
            recipes.extend(part.lines().map(str::to_owned));
        } else {
            recipes.push(part.to_owned());
        }
    }
    recipes
}

#[test]
fn every_peer_list_comes_with_auto_join() {
    let mut pages = files(&["docs"], ".md");
    pages.push(("README.md".to_owned(), fs::read_to_string(root().join("README.md")).unwrap()));
    let suffixes = [".yaml", ".toml", ".service", ".txt", ".rs"];
    let mut texts = suffixes.map(|suffix| files(&["docs"], suffix)).concat();
    for (path, page) in pages {
        texts.extend(recipes(&page).into_iter().map(|recipe| (path.clone(), recipe)));
    }
    for (path, source) in [production(&["src"]), files(&["src"], ".roff")].concat() {
        let source = source.replace("\\\n", " ").replace("\\-", "-");
        let commands = source.lines().filter(|line| line.contains("raftkv serve -"));
        texts.extend(commands.map(|command| (path.clone(), command.to_owned())));
    }
    texts.retain(|(_, text)| is_unsafe(text));
    assert_none(texts.iter().map(|(path, text)| format!("{path}: add auto-join to {text:.200}")));
}

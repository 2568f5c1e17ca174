//! Links in the manual, and references to the manual from the code, lead to existing targets.

use std::fs;
use std::path::Path;

use crate::sources::{assert_none, files, root};

/// Returns a Markdown text without its fenced code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the anchor that GitHub gives a line, if it is a heading.
fn anchor(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').trim().to_lowercase();
    let kept = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    Some(kept.map(|c| if c == ' ' { '-' } else { c }).collect())
}

/// Checks `link`, which is `PATH`, `PATH#ANCHOR` or `#ANCHOR`, relative to `page`.
fn resolves(page: &Path, link: &str) -> bool {
    let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    let has_heading = |text: String| prose(&text).lines().filter_map(anchor).any(|a| a == fragment);
    target.exists() && (fragment.is_empty() || fs::read_to_string(target).is_ok_and(has_heading))
}

fn read(page: &str) -> (String, String) {
    (page.to_owned(), fs::read_to_string(root().join(page)).unwrap())
}

#[test]
fn links_in_the_manual_resolve() {
    let mut findings = Vec::new();
    for (file, text) in files(&["docs", "benches"], ".md").into_iter().chain([read("README.md")]) {
        let text = prose(&text);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let broken = links.filter(|it| !it.contains("://") && !resolves(&root().join(&file), it));
        findings.extend(broken.map(|link| format!("{file} has a broken link to {link}")));
    }
    assert_none(findings);
}

#[test]
fn index_lists_every_page() {
    let (index, text) = read("docs/README.md");
    let pages = files(&["docs"], ".md").into_iter().map(|(page, _)| page);
    let is_listed = |page: &str| text.contains(&format!("]({}) |", &page["docs/".len()..]));
    let unlisted = pages.filter(|page| *page != index && !is_listed(page));
    assert_none(unlisted.map(|page| format!("{index} does not list {page}")));
}

/// Returns the words of a text that may be paths, each with its anchor if it has one.
fn paths_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_#".contains(c));
    words.map(|word| word.trim_end_matches('.')).filter(|word| word.contains('/'))
}

/// Covers the binary's messages and help, the console, the chart, the alert rules and comments.
#[test]
fn pages_and_headings_named_outside_the_manual_exist() {
    let suffixes = ".rs .txt .roff .js .json .html .yml .yaml .tpl .toml .cfg .service Dockerfile";
    let dirs = ["src", "storage", "frontends", "docs"];
    let shipped = suffixes.split(' ').flat_map(|suffix| files(&dirs, suffix));
    let mut findings = Vec::new();
    for (file, text) in shipped.chain(files(&["tests", "benches"], ".rs")) {
        for path in paths_in(&text) {
            let from_root = path.trim_start_matches(['.', '/']);
            let is_relative_link = file.starts_with("docs/") && path.contains(".md");
            if (from_root.starts_with("docs/") || is_relative_link)
                && !resolves(&root().join("README.md"), from_root)
                && !resolves(&root().join(&file), path)
            {
                findings.push(format!("{file} names {path}, which does not exist"));
            }
        }
    }
    assert_none(findings);
}

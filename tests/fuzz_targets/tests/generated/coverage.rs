//! Checks that the generator leaves out no command and no option.

use std::collections::BTreeSet;
use std::path::Path;

use raftkv_storage::keyspace::Reply;
use raftkv_test_support::generators::grammar::Command;
use raftkv_test_support::random::Random;

use crate::round::{Settings, call, show, start};

/// The commands and options that never succeed here: no script is running, and the Lua debugger is
/// not supported.
const ALWAYS_REFUSED: [&str; 4] =
    ["function|kill", "script|kill", "script|debug YES", "script|debug SYNC"];

/// Literals that are no options: a key flag, parts of replies and of numbers, and a keyword that
/// is only refused.
const NOT_KEYWORDS: [&str; 5] = ["RO", "AT", "E-", "STRING", "SKIPINITIALSCAN"];

/// A call that is always refused would never reach the code of its command.
#[test]
fn every_command_and_option_is_accepted_in_some_call() {
    let (grammar, mut missing) = (crate::grammar(), Vec::new());
    for command in &grammar.commands {
        let (mut wanted, random) = (names(command, command.tokens()), &mut Random(1));
        wanted.retain(|name| !ALWAYS_REFUSED.contains(&name.as_str()));
        let mut refusal = String::new();
        for _ in 0..100 {
            if wanted.is_empty() {
                break;
            }
            let mut driver = start(command.group, Settings::SMALL);
            for _ in 0..50 {
                let words = grammar.draw(command, random.below(command.forms()), 0, random);
                let mut tokens = command.tokens();
                tokens.retain(|token| words[1..].iter().any(|word| word == token.as_bytes()));
                let used = names(command, tokens);
                if used.is_disjoint(&wanted) {
                    continue;
                }
                match call(&mut driver, &words) {
                    Some(Reply::Error(text)) => {
                        refusal = format!("{} -> {}", show(&words), text.escape_ascii());
                    }
                    _ => wanted = &wanted - &used,
                }
                if wanted.is_empty() {
                    break;
                }
            }
        }
        missing.extend((!wanted.is_empty()).then(|| format!("{wanted:?}, as in {refusal}")));
    }
    assert!(missing.is_empty(), "always refused; check values.txt:\n{}", missing.join("\n"));
}

/// Returns the name of a command, and that name with each of these options.
fn names(command: &Command, tokens: Vec<&str>) -> BTreeSet<String> {
    let options = tokens.into_iter().map(|token| format!("{} {token}", command.name));
    options.chain([command.name.to_owned()]).collect()
}

/// Finds the options that a command parses and COMMAND DOCS does not list.
#[test]
fn every_keyword_in_the_source_of_the_commands_is_generated() {
    let keyspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../storage/src/keyspace");
    let (mut paths, mut keywords) =
        (vec![keyspace.join("commands"), keyspace.join("search")], vec![]);
    while let Some(path) = paths.pop() {
        if path.is_file() {
            keywords.extend(keywords_in(&std::fs::read_to_string(path).unwrap()));
        } else if !path.ends_with("internal") {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    let (grammar, mut keywords) = (crate::grammar(), BTreeSet::from_iter(keywords));
    assert!(keywords.contains("NOMKSTREAM") && keywords.contains("GROUPBY"), "{keywords:?}");
    keywords.retain(|it| !grammar.has_keyword(it) && !NOT_KEYWORDS.contains(&it.as_str()));
    assert!(keywords.is_empty(), "add these to COMMAND DOCS or to the generator: {keywords:?}");
}

/// Returns the literals of one word that are byte strings or in upper case, outside unit tests.
fn keywords_in(source: &str) -> Vec<String> {
    let parts = Vec::from_iter(source.split("#[cfg(test)]").next().unwrap().split('"'));
    let literals = parts.windows(2).filter_map(|pair| {
        let (before, word) = (pair[0], pair[1]);
        let is_word = word.len() > 1
            && word.starts_with(|it: char| it.is_ascii_alphabetic())
            && word.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it));
        let upper = word.to_ascii_uppercase();
        (is_word && (before.ends_with('b') || word == upper)).then_some(upper)
    });
    literals.collect()
}

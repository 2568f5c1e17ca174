//! The values of arguments. `values.txt` has the rules, and describes their format.

use std::collections::HashMap;

use crate::generators::json;
use crate::random::Random;

/// From this depth of nested rules on, each rule takes its first alternative.
const DEPTH_MAX: usize = 8;

#[derive(Clone, Debug, Default)]
struct Rule {
    ordinary: Vec<&'static str>,
    boundary: Vec<&'static str>,
    /// Whether spaces separate arguments.
    is_list: bool,
}

#[derive(Debug, Default)]
pub(super) struct Values {
    rules: HashMap<&'static str, Rule>,
    /// Values that only a running server can supply, such as DUMP payloads.
    pub(super) supplied: HashMap<&'static str, Vec<Vec<u8>>>,
}

/// The source of the choices between a rule's alternatives.
pub(super) struct Choices<'a> {
    pub(super) random: &'a mut Random,
    pub(super) boundary_per_mille: u64,
}

impl Values {
    pub(super) fn parse(text: &'static str) -> Self {
        let mut rules = HashMap::new();
        let mut lines = text.lines().filter(|it| !it.is_empty() && !it.starts_with('#')).peekable();
        while let Some(names) = lines.next() {
            let mut rule = Rule { is_list: names.ends_with("..."), ..Rule::default() };
            while let Some(line) = lines.next_if(|it| it.starts_with([' ', '!'])) {
                let list =
                    if line.starts_with('!') { &mut rule.boundary } else { &mut rule.ordinary };
                list.extend(line[2..].split(" | "));
            }
            for name in names.trim_end_matches("...").split_whitespace() {
                assert!(rules.insert(name, rule.clone()).is_none(), "two rules for {name}");
            }
        }
        Self { rules, ..Self::default() }
    }

    pub(super) fn has_rule(&self, name: &str) -> bool {
        self.rules.contains_key(name)
    }

    /// Returns the arguments that a rule yields.
    pub(super) fn draw(&self, name: &str, choices: &mut Choices<'_>) -> Vec<Vec<u8>> {
        let mut words = vec![Vec::new()];
        self.expand(name, 0, choices, &mut words);
        words
    }

    /// Continues the last of `words` with a rule's text.
    fn expand(
        &self,
        name: &str,
        depth: usize,
        choices: &mut Choices<'_>,
        words: &mut Vec<Vec<u8>>,
    ) {
        let Some(rule) = self.rules.get(name) else {
            return words.last_mut().unwrap().extend(self.built_in(name, choices.random));
        };
        let is_boundary =
            !rule.boundary.is_empty() && choices.random.per_mille(choices.boundary_per_mille);
        let mut rest = match depth {
            DEPTH_MAX.. => rule.ordinary[0],
            _ => choices.random.pick(if is_boundary { &rule.boundary } else { &rule.ordinary }),
        };
        while let Some(&byte) = rest.as_bytes().first() {
            let mut length = 1;
            if let Some(name) = reference(rest) {
                self.expand(name, depth + 1, choices, words);
                length = name.len() + 2;
            } else if let Some(hex) = rest.strip_prefix("\\x") {
                words.last_mut().unwrap().push(u8::from_str_radix(&hex[..2], 16).unwrap());
                length = 4;
            } else if byte == b' ' && rule.is_list {
                words.push(Vec::new());
            } else {
                words.last_mut().unwrap().push(byte);
            }
            rest = &rest[length..];
        }
    }

    fn built_in(&self, name: &str, random: &mut Random) -> Vec<u8> {
        match name {
            "empty" => Vec::new(),
            "long" => vec![b'x'; random.pick(&[64, 65, 255, 256, 1024, 4096, 8200, 70_000])],
            "up-to-300" => random.below(300).to_string().into_bytes(),
            "json" => json::value(random, 3).into_bytes(),
            "deep-json" => {
                let depth = random.pick(&[126, 127, 128, 129, 1000]);
                ["[", "]"].map(|it| it.repeat(depth)).concat().into_bytes()
            }
            _ => {
                let values = self.supplied.get(name).unwrap_or_else(|| panic!("no rule <{name}>"));
                values[random.below(values.len())].clone()
            }
        }
    }
}

/// Returns the name in a `<name>` at the start of `text`.
fn reference(text: &str) -> Option<&str> {
    let (name, _) = text.strip_prefix('<')?.split_once('>')?;
    let is_name = name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    (is_name && !name.is_empty()).then_some(name)
}

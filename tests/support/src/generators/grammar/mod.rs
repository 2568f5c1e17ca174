//! Generates well-formed calls of every command that reaches a replica.
//!
//! The syntax is that of COMMAND DOCS, so a new command or option is generated once it is
//! documented. `undocumented.txt` adds the options that Redis' documentation lacks. `values.txt`
//! has the ordinary and the boundary values of the arguments, which refer to the [`dataset`].

pub mod dataset;
mod syntax;
mod values;

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use raftkv_storage::keyspace::command::{Spec, all};

use crate::random::Random;
use syntax::{Argument, Expansion, Slot};
use values::{Choices, Values};

static SYNTAX: LazyLock<String> = LazyLock::new(|| {
    let files = path("../../frontends/src/resp/commands/command/docs").read_dir().unwrap();
    let undocumented = path("src/generators/grammar/undocumented.txt");
    let files = files.map(|file| file.unwrap().path()).chain([undocumented]);
    files.map(|file| read_to_string(file).unwrap() + "\n").collect()
});
static VALUES: LazyLock<String> =
    LazyLock::new(|| read_to_string(path("src/generators/grammar/values.txt")).unwrap());

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

/// A command's name and its arguments.
pub type Words = Vec<Vec<u8>>;

/// A command or a subcommand, with its syntax.
#[derive(Debug)]
pub struct Command {
    /// As in `set` or `xgroup|create`.
    pub name: &'static str,
    pub group: &'static str,
    syntax: Argument,
}

impl Command {
    /// Returns the number of combinations of its options.
    pub fn forms(&self) -> usize {
        self.syntax.forms()
    }

    /// Returns the keywords of its options.
    pub fn tokens(&self) -> Vec<&'static str> {
        self.syntax.tokens()
    }
}

#[derive(Debug)]
pub struct Grammar {
    pub commands: Vec<Command>,
    values: Values,
}

impl Grammar {
    /// Reads the syntax of the commands in the command table. Panics if a command has none.
    pub fn load() -> Self {
        let mut syntaxes = BTreeMap::new();
        for paragraph in SYNTAX.split("\n\n") {
            let name = paragraph.trim_start().lines().next().unwrap_or_default();
            syntaxes.entry(name).or_insert_with(Argument::alternatives).add(paragraph);
        }
        let commands = all()
            .iter()
            .flat_map(|spec| replicated_names(spec).into_iter().map(|name| (name, spec.group)));
        let commands = commands.map(|(name, group)| {
            let syntax = syntaxes.remove(name);
            Command {
                name,
                group,
                syntax: syntax.unwrap_or_else(|| panic!("{name} has no syntax")),
            }
        });
        Self { commands: commands.collect(), values: Values::parse(&VALUES) }
    }

    /// Adds a value for the references to `<name>` in `values.txt`.
    pub fn supply(&mut self, name: &'static str, value: Vec<u8>) {
        self.values.supplied.entry(name).or_default().push(value);
    }

    /// Returns whether a keyword is in a command's name, in its syntax or in a value.
    pub fn has_keyword(&self, keyword: &str) -> bool {
        let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"_.-".contains(it);
        let rules = VALUES.lines().filter(|line| line.starts_with([' ', '!']));
        let commands = self.commands.iter().flat_map(|it| it.name.split('|').chain(it.tokens()));
        let mut words = commands.chain(rules.flat_map(|line| line.split(is_separator)));
        words.any(|word| word.eq_ignore_ascii_case(keyword))
    }

    /// Draws a call of a form, which is a number below [`Command::forms`]. Each value is a boundary
    /// value with the given probability.
    pub fn draw(
        &self,
        command: &Command,
        form: usize,
        boundary_per_mille: u64,
        random: &mut Random,
    ) -> Words {
        // Collections change their representation above 128 elements.
        let is_long = random.per_mille(boundary_per_mille / 16);
        let repetitions = if is_long { 130 } else { random.pick(&[1, 1, 2, 3]) };
        let counts_words = command.group == "search";
        let mut expansion = Expansion { random, repetitions, counts_words, slots: Vec::new() };
        command.syntax.expand(form, &mut expansion);
        let slots = expansion.slots;
        let choices = &mut Choices { random, boundary_per_mille };
        let word = |text: &str| vec![text.as_bytes().to_vec()];
        // A count depends on the slots after it, so they are filled from the end.
        let mut filled = vec![Words::new(); slots.len()];
        for (at, slot) in slots.iter().enumerate().rev() {
            filled[at] = match *slot {
                Slot::Token(token) => word(token),
                Slot::Repetitions(count) => word(&count.to_string()),
                Slot::WordCount(count) => {
                    word(&filled[at + 1..][..count].iter().flatten().count().to_string())
                }
                Slot::Value { name, kind } => {
                    let rule = self.find_rule(command, slots.split_at(at), name, kind);
                    self.values.draw(&rule, choices)
                }
            };
        }
        command.name.split('|').flat_map(word).chain(filled.into_iter().flatten()).collect()
    }

    /// Returns the name of the most specific rule for an argument, given the slots around it.
    fn find_rule(
        &self,
        command: &Command,
        (before, after): (&[Slot], &[Slot]),
        name: &str,
        kind: &str,
    ) -> String {
        const NEARBY_SLOTS: usize = 8;
        let nearby = before.iter().rev().take(NEARBY_SLOTS).chain(after.iter().take(NEARBY_SLOTS));
        let tokens =
            nearby.filter_map(|it| if let Slot::Token(it) = it { Some(*it) } else { None });
        let scopes = tokens.chain([command.name, command.group]);
        let names = scopes.map(|scope| format!("{scope}/{name}"));
        let general = [name.to_owned(), format!("{}/{kind}", command.group), kind.to_owned()];
        let rule = names.chain(general).find(|it| self.values.has_rule(it));
        rule.unwrap_or_else(|| panic!("values.txt has no rule for `{name}` of {}", command.name))
    }
}

/// Returns the name of a command, or those of its subcommands, unless the frontend answers them.
fn replicated_names(spec: &'static Spec) -> Vec<&'static str> {
    match spec.subcommands {
        _ if spec.is_session() => Vec::new(),
        [] => vec![spec.name],
        subcommands => subcommands
            .iter()
            .filter(|it| it.short_name() != "help" && (spec.is_scripting() || it.first_key != 0))
            .map(|it| it.name)
            .collect(),
    }
}

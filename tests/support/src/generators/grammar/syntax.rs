//! The syntax of commands, in the text format behind COMMAND DOCS.
//!
//! A *form* is one combination of a command's options. Forms are numbered, so that a test can list
//! all of them or draw a sample.

use std::iter::Peekable;

use crate::random::Random;

/// An argument, or a group of arguments.
#[derive(Clone, Debug, Default)]
pub(super) struct Argument {
    name: &'static str,
    /// `block`, `oneof`, `pure-token`, or the type of a value.
    kind: &'static str,
    token: Option<&'static str>,
    /// In an addition to a documented syntax, the name of the argument that this one follows.
    after: Option<&'static str>,
    is_optional: bool,
    is_multiple: bool,
    repeats_token: bool,
    parts: Vec<Argument>,
}

/// A part of a form.
#[derive(Clone, Copy, Debug)]
pub(super) enum Slot {
    Token(&'static str),
    Value {
        name: &'static str,
        kind: &'static str,
    },
    /// The number of keys, fields or IDs that follow.
    Repetitions(usize),
    /// The number of words in this many following slots, as the search commands count.
    WordCount(usize),
}

/// The choices that turn a form into slots.
pub(super) struct Expansion<'a> {
    pub(super) random: &'a mut Random,
    /// How often a repeatable argument appears. All have the same number, so that a list of keys
    /// matches its list of weights or IDs.
    pub(super) repetitions: usize,
    pub(super) counts_words: bool,
    pub(super) slots: Vec<Slot>,
}

impl Argument {
    /// Returns the syntax of a command that has no syntax yet.
    pub(super) fn alternatives() -> Self {
        Self { kind: "oneof", ..Self::default() }
    }

    /// Adds a paragraph to a command: either a whole syntax, or options that have an `after=`.
    pub(super) fn add(&mut self, paragraph: &'static str) {
        let lines = paragraph.lines().filter_map(|line| {
            let text = line.trim_start();
            Some((line.len() - text.len(), text.strip_prefix("- ")?))
        });
        let parts = parse(&mut lines.peekable(), 0);
        if parts.iter().all(|it| it.after.is_none()) {
            return self.parts.push(Self { kind: "block", parts, ..Self::default() });
        }
        let documented = &mut self.parts[0].parts;
        for part in parts {
            let at = documented.iter().position(|it| Some(it.name) == part.after);
            documented.insert(at.expect("`after=` names an argument") + 1, part);
        }
    }

    pub(super) fn tokens(&self) -> Vec<&'static str> {
        self.token.into_iter().chain(self.parts.iter().flat_map(Self::tokens)).collect()
    }

    pub(super) fn forms(&self) -> usize {
        usize::from(self.is_optional) + self.present_forms()
    }

    fn present_forms(&self) -> usize {
        let each = self.parts.iter().map(Self::forms);
        if self.kind == "oneof" { each.sum() } else { each.product() }
    }

    /// Appends the slots of a form. Repetitions of an argument get random forms.
    pub(super) fn expand(&self, form: usize, out: &mut Expansion<'_>) {
        let Some(mut form) = form.checked_sub(self.is_optional.into()) else { return };
        let outer = out.repetitions;
        for repetition in 0..if self.is_multiple { outer } else { 1 } {
            if repetition > 0 {
                form = out.random.below(self.present_forms());
            }
            if self.is_multiple {
                out.repetitions = outer.min(1 + out.random.below(2));
            }
            let token = self.token.filter(|_| repetition == 0 || self.repeats_token);
            out.slots.extend(token.map(Slot::Token));
            match self.kind {
                "pure-token" => {}
                "oneof" => self.expand_one_part(form, out),
                "block" => self.expand_all_parts(form, out),
                kind => out.slots.push(Slot::Value { name: self.name, kind }),
            }
        }
        out.repetitions = outer;
    }

    fn expand_one_part(&self, mut form: usize, out: &mut Expansion<'_>) {
        for part in &self.parts {
            match form.checked_sub(part.forms()) {
                Some(rest) => form = rest,
                None => return part.expand(form, out),
            }
        }
    }

    fn expand_all_parts(&self, mut form: usize, out: &mut Expansion<'_>) {
        let mut previous = "";
        for part in &self.parts {
            let start = out.slots.len();
            part.expand(form % part.forms(), out);
            form /= part.forms();
            let added = out.slots.len() - start;
            match previous {
                "numkeys" | "numfields" | "numids" => {
                    out.slots[start - 1] = Slot::Repetitions(added.min(out.repetitions));
                }
                "count" if out.counts_words && part.is_multiple => {
                    out.slots[start - 1] = Slot::WordCount(added);
                }
                _ => {}
            }
            previous = part.name;
        }
    }
}

/// Parses the arguments at one indentation, with their nested arguments.
fn parse(
    lines: &mut Peekable<impl Iterator<Item = (usize, &'static str)>>,
    indent: usize,
) -> Vec<Argument> {
    let mut arguments = Vec::new();
    while let Some((_, text)) = lines.next_if(|(here, _)| *here == indent) {
        let words = Vec::from_iter(text.split(' '));
        let value = |prefix| words.iter().find_map(|word| word.strip_prefix(prefix));
        let (is_optional, kind) = (words.contains(&"optional"), words[1]);
        arguments.push(Argument {
            name: words[0],
            kind,
            token: value("token="),
            after: value("after="),
            is_optional,
            is_multiple: words.contains(&"multiple"),
            // REDUCE and GEOFILTER repeat their token, but lack the flag.
            repeats_token: words.contains(&"multiple_token") || is_optional && kind == "block",
            parts: parse(lines, indent + 2),
        });
    }
    arguments
}

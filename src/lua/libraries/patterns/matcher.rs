//! Backtracking matcher for Lua patterns.
//!
//! It does not recurse: its stack is a vector with at most one entry per item. Patterns have no
//! alternation, so every match passes every capture, and backtracking need not restore them.

use std::ops::Range;

use mlua::{MultiValue, Value};

use super::parser::{Capture, CaptureKind, Item, Parser};
use crate::budget::Reservation;
use crate::libraries::native::{Call, Error, Result, until_nul};

/// The meaning of a pattern's text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Pattern,
    /// A leading `^` is an ordinary character, as in `string.gmatch`.
    Unanchored,
    /// No character is special.
    Plain,
}

/// A repetition for which other lengths remain to be tried.
struct Choice {
    item: usize,
    /// The end of the shortest run allowed.
    min_end: usize,
    /// The end of the run being tried.
    end: usize,
}

/// A parsed pattern, its subject, and the last match.
pub(super) struct Matcher<'a> {
    call: &'a Call<'a>,
    subject: &'a [u8],
    is_anchored: bool,
    items: Vec<Item<'a>>,
    choices: Vec<Choice>,
    captures: Vec<Capture>,
    matched: Range<usize>,
    _memory: Reservation<'a>,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(
        call: &'a Call<'a>,
        subject: &'a [u8],
        pattern: &'a [u8],
        syntax: Syntax,
    ) -> Result<Self> {
        call.budget.spend(pattern.len())?;
        let is_anchored = syntax == Syntax::Pattern && pattern.starts_with(b"^");
        let mut memory = call.budget.reservation();
        let (mut items, mut captures) = (Vec::new(), Vec::new());
        if syntax == Syntax::Plain {
            items.push(Item::Literal(pattern));
        } else {
            let mut parser = Parser::new(until_nul(&pattern[is_anchored.into()..]), call.budget);
            while let Some(item) = parser.next_item()? {
                memory.grow(size_of::<(Item<'_>, Choice)>())?;
                items.push(item);
            }
            captures = parser.captures;
        }
        let (choices, matched) = (Vec::new(), 0..0);
        Ok(Self { call, subject, is_anchored, items, choices, captures, matched, _memory: memory })
    }

    pub(super) fn is_anchored(&self) -> bool {
        self.is_anchored
    }

    pub(super) fn has_captures(&self) -> bool {
        !self.captures.is_empty()
    }

    /// Finds the first match that starts at or after an offset.
    pub(super) fn find(&mut self, mut start: usize) -> Result<Option<Range<usize>>> {
        while start <= self.subject.len() {
            if !self.is_anchored {
                start += self.count_impossible_starts(start)?;
            }
            if let Some(end) = self.match_at(start)? {
                self.matched = start..end;
                return Ok(Some(start..end));
            }
            if self.is_anchored {
                break;
            }
            start += 1;
        }
        Ok(None)
    }

    /// Returns the offset at which to look for the next match. An empty match is not repeated.
    pub(super) fn resume_offset(&self) -> usize {
        self.matched.end + usize::from(self.matched.is_empty())
    }

    pub(super) fn matched_text(&self) -> &'a [u8] {
        &self.subject[self.matched.clone()]
    }

    /// Returns a capture of the last match. A pattern without captures has the match as its first.
    pub(super) fn capture(&self, index: usize) -> Result<Value> {
        match self.captures.get(index) {
            None if index == 0 => self.call.new_string(self.matched_text()),
            None => Err(Error::message("invalid capture index")),
            Some(&Capture { kind, start, end }) => match kind {
                CaptureKind::Text => self.call.new_string(&self.subject[start..end]),
                CaptureKind::Position => Ok(Value::Number((start + 1) as f64)),
                CaptureKind::Unfinished => Err(Error::message("unfinished capture")),
            },
        }
    }

    pub(super) fn captures(&self) -> Result<MultiValue> {
        (0..self.captures.len().max(1)).map(|index| self.capture(index)).collect()
    }

    /// Counts the bytes from `start` on that cannot be the first of a match.
    fn count_impossible_starts(&self, start: usize) -> Result<usize> {
        let rest = self.subject[start..].iter();
        let count = match self.items.iter().find(|item| !matches!(item, Item::OpenCapture(_))) {
            Some(Item::Literal([first, ..])) => rest.take_while(|byte| *byte != first).count(),
            Some(Item::Greedy { set, min: 1, .. }) => {
                rest.take_while(|byte| !set.contains(**byte)).count()
            }
            _ => 0,
        };
        self.call.budget.spend(1 + count)?;
        Ok(count)
    }

    /// Returns the end of the match that starts exactly at an offset.
    fn match_at(&mut self, mut offset: usize) -> Result<Option<usize>> {
        self.choices.clear();
        let mut item = 0;
        while item < self.items.len() {
            match self.step(item, offset)? {
                Some(length) => offset += length,
                None => match self.backtrack() {
                    Some(retry) => (item, offset) = retry,
                    None => return Ok(None),
                },
            }
            item += 1;
        }
        Ok(Some(offset))
    }

    /// Matches one item, and returns the number of bytes that it takes.
    fn step(&mut self, item: usize, offset: usize) -> Result<Option<usize>> {
        let rest = &self.subject[offset..];
        let (is_match, length) = match self.items[item] {
            Item::Literal(text) => (rest.starts_with(text), text.len()),
            Item::Greedy { ref set, min, max } => {
                let run = rest.iter().take(max).take_while(|byte| set.contains(**byte)).count();
                if run > min {
                    self.choices.push(Choice { item, min_end: offset + min, end: offset + run });
                }
                (run >= min, run)
            }
            Item::Lazy(_) => {
                self.choices.push(Choice { item, min_end: offset, end: offset });
                (true, 0)
            }
            Item::OpenCapture(index) => {
                self.captures[index].start = offset;
                (true, 0)
            }
            Item::CloseCapture(index) => {
                self.captures[index].end = offset;
                (true, 0)
            }
            Item::BackReference(index) => match self.captures[index] {
                Capture { kind: CaptureKind::Text, start, end } => {
                    (rest.starts_with(&self.subject[start..end]), end - start)
                }
                _ => (false, 0),
            },
            Item::Balanced { open, close } => balanced(rest, open, close),
            Item::Frontier(ref set) => {
                let contains = |byte: Option<&u8>| set.contains(byte.copied().unwrap_or(0));
                (!contains(self.subject[..offset].last()) && contains(rest.first()), 0)
            }
            Item::End => (rest.is_empty(), 0),
            Item::Malformed(ref reason) => return Err(Error::message(reason)),
        };
        self.call.budget.spend(1 + length)?;
        Ok(is_match.then_some(length))
    }

    /// Gives the latest open repetition its next length. Returns its item and its new end.
    fn backtrack(&mut self) -> Option<(usize, usize)> {
        loop {
            let choice = self.choices.last_mut()?;
            match (&self.items[choice.item], self.subject.get(choice.end)) {
                (Item::Lazy(set), Some(&next)) if set.contains(next) => choice.end += 1,
                (Item::Greedy { .. }, _) if choice.end > choice.min_end => choice.end -= 1,
                _ => {
                    self.choices.pop();
                    continue;
                }
            }
            return Some((choice.item, choice.end));
        }
    }
}

/// Returns whether the text begins with a balanced pair, and the number of bytes examined.
fn balanced(text: &[u8], open: u8, close: u8) -> (bool, usize) {
    let Some(inner) = text.strip_prefix(&[open]) else { return (false, 0) };
    let mut depth = 1_usize;
    let end = inner.iter().position(|&byte| {
        depth = if byte == close { depth - 1 } else { depth + usize::from(byte == open) };
        depth == 0
    });
    end.map_or((false, text.len()), |end| (true, end + 2))
}

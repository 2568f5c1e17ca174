//! Parser of Lua patterns (Lua 5.1 reference manual, section 5.4.1).

use super::byte_set::ByteSet;
use crate::budget::Budget;
use crate::libraries::native::{Error, Result, STEPS_PER_VALUE};

const MAX_CAPTURES: usize = 32;

pub(super) enum Item<'a> {
    Literal(&'a [u8]),
    /// A class, alone or with `?`, `*` or `+`: the longest run is tried first.
    Greedy {
        set: ByteSet,
        min: usize,
        max: usize,
    },
    /// A class with `-`: the shortest run is tried first.
    Lazy(ByteSet),
    OpenCapture(usize),
    CloseCapture(usize),
    /// `%1` to `%9`.
    BackReference(usize),
    /// `%bxy`.
    Balanced {
        open: u8,
        close: u8,
    },
    /// `%f[set]`.
    Frontier(ByteSet),
    /// `$`.
    End,
    /// A syntax error. Lua reports it only if matching gets this far.
    Malformed(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CaptureKind {
    /// The closing parenthesis has not been seen.
    Unfinished,
    Text,
    /// `()`.
    Position,
}

/// A capture, and the offsets that it last matched.
pub(super) struct Capture {
    pub(super) kind: CaptureKind,
    pub(super) start: usize,
    pub(super) end: usize,
}

/// Whether `string.find` treats a string that contains this byte as a pattern.
pub(super) fn is_special(byte: u8) -> bool {
    matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-')
}

pub(super) struct Parser<'a> {
    rest: &'a [u8],
    budget: &'a Budget,
    pub(super) captures: Vec<Capture>,
}

impl<'a> Parser<'a> {
    pub(super) fn new(pattern: &'a [u8], budget: &'a Budget) -> Self {
        Self { rest: pattern, budget, captures: Vec::new() }
    }

    /// Returns the next item. Fails only if the budget runs out.
    pub(super) fn next_item(&mut self) -> Result<Option<Item<'a>>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let (item, rest) = match self.item() {
            Err(Error::Message(reason)) => (Item::Malformed(reason), &[][..]),
            other => other?,
        };
        self.rest = rest;
        Ok(Some(item))
    }

    fn item(&mut self) -> Result<(Item<'a>, &'a [u8])> {
        Ok(match self.rest {
            [b'(', b')', rest @ ..] => (self.open_capture(CaptureKind::Position)?, rest),
            [b'(', rest @ ..] => (self.open_capture(CaptureKind::Unfinished)?, rest),
            [b')', rest @ ..] => (self.close_capture()?, rest),
            [b'$'] => (Item::End, &[]),
            [b'%'] => return Err(Error::message("malformed pattern (ends with '%')")),
            &[b'%', b'b', open, close, ref rest @ ..] => (Item::Balanced { open, close }, rest),
            [b'%', b'b', ..] => return Err(Error::message("unbalanced pattern")),
            [b'%', b'f', b'[', rest @ ..] => {
                let (set, rest) = self.set(rest)?;
                (Item::Frontier(set), rest)
            }
            [b'%', b'f', ..] => return Err(Error::message("missing '[' after '%f' in pattern")),
            [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(*digit)?, rest),
            [b'%', byte, rest @ ..] => repetition(ByteSet::escaped(*byte), rest),
            [b'.', rest @ ..] => repetition(ByteSet::ALL, rest),
            [b'[', rest @ ..] => {
                let (set, rest) = self.set(rest)?;
                repetition(set, rest)
            }
            text => literal(text),
        })
    }

    fn open_capture(&mut self, kind: CaptureKind) -> Result<Item<'a>> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::message("too many captures"));
        }
        self.captures.push(Capture { kind, start: 0, end: 0 });
        Ok(Item::OpenCapture(self.captures.len() - 1))
    }

    fn close_capture(&mut self) -> Result<Item<'a>> {
        let open = self.captures.iter().rposition(|open| open.kind == CaptureKind::Unfinished);
        let index = open.ok_or_else(|| Error::message("invalid pattern capture"))?;
        self.captures[index].kind = CaptureKind::Text;
        Ok(Item::CloseCapture(index))
    }

    fn back_reference(&self, digit: u8) -> Result<Item<'a>> {
        let index = usize::from(digit.wrapping_sub(b'1'));
        match self.captures.get(index).map(|capture| capture.kind) {
            None | Some(CaptureKind::Unfinished) => Err(Error::message("invalid capture index")),
            Some(_) => Ok(Item::BackReference(index)),
        }
    }

    /// Parses the text after a `[`.
    fn set(&self, text: &'a [u8]) -> Result<(ByteSet, &'a [u8])> {
        let is_complement = text.starts_with(b"^");
        let text = &text[usize::from(is_complement)..];
        let mut end = 0;
        loop {
            match text.get(end) {
                None => return Err(Error::message("malformed pattern (missing ']')")),
                Some(b']') if end > 0 => break,
                Some(b'%') => end += 2,
                Some(_) => end += 1,
            }
        }
        // The closing bracket is included because Lua reads the end of `[!-%%]` as `%]`.
        let (mut members, rest) = text.split_at(end + 1);
        let mut set = ByteSet::default();
        loop {
            self.budget.spend(STEPS_PER_VALUE)?;
            let (member, length) = match *members {
                [] | [_] => return Ok((if is_complement { !set } else { set }, rest)),
                [b'%', byte, ..] => (ByteSet::escaped(byte), 2),
                [first, b'-', last, _, ..] => (ByteSet::of(&[&[first, last]]), 3),
                [byte, ..] => (ByteSet::single(byte), 1),
            };
            set = set | member;
            members = &members[length..];
        }
    }
}

/// Parses the quantifier after a class, if there is one.
fn repetition(set: ByteSet, text: &[u8]) -> (Item<'_>, &[u8]) {
    match text {
        [b'?', rest @ ..] => (Item::Greedy { set, min: 0, max: 1 }, rest),
        [b'*', rest @ ..] => (Item::Greedy { set, min: 0, max: usize::MAX }, rest),
        [b'+', rest @ ..] => (Item::Greedy { set, min: 1, max: usize::MAX }, rest),
        [b'-', rest @ ..] => (Item::Lazy(set), rest),
        rest => (Item::Greedy { set, min: 1, max: 1 }, rest),
    }
}

/// Parses a run of bytes that stand for themselves. The first one is known to do so.
fn literal(text: &[u8]) -> (Item<'_>, &[u8]) {
    let run = 1 + text[1..].iter().take_while(|&&byte| !is_special(byte) && byte != b')').count();
    // A quantifier applies only to the last byte.
    match run - usize::from(matches!(text.get(run), Some(b'?' | b'*' | b'+' | b'-'))) {
        0 => repetition(ByteSet::single(text[0]), &text[1..]),
        length => (Item::Literal(&text[..length]), &text[length..]),
    }
}

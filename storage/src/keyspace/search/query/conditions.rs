//! Parses the conditions on one field: tags, numeric ranges, circles and patterns of words.

use std::rc::Rc;

use super::input::Input;
use super::{Node, Pattern, token};
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::field::{Field, Options};
use crate::keyspace::search::geo::Circle;
use crate::keyspace::search::terms;
use crate::keyspace::search::words::{check_limit, shown, unsupported};

/// The longest part of a pattern from its first wildcard on.
const GLOB_BYTES_MAX: usize = 512;

/// Builds a [`Pattern`] from literal parts and wildcards.
#[derive(Default)]
pub(super) struct PatternBuilder {
    prefix: Vec<u8>,
    rest: Vec<u8>,
}

impl PatternBuilder {
    pub(super) fn literal(&mut self, text: &[u8]) {
        if self.rest.is_empty() {
            return self.prefix.extend(text);
        }
        for byte in text {
            self.rest.extend(b"*?[\\".contains(byte).then_some(b'\\'));
            self.rest.push(*byte);
        }
    }

    fn wildcard(&mut self, wildcard: u8) {
        self.rest.push(wildcard);
    }

    /// Adds a text in which the unescaped `wildcards` are special.
    fn escaped(&mut self, text: &[u8], wildcards: &[u8]) {
        let (mut start, mut at) = (0, 0);
        while let Some(byte) = text.get(at) {
            if wildcards.contains(byte) {
                self.literal(&terms::unescape(&text[start..at]));
                self.wildcard(*byte);
                start = at + 1;
            }
            at += if *byte == b'\\' { 2 } else { 1 };
        }
        self.literal(&terms::unescape(&text[start..]));
    }

    /// Parses and adds a word or a parameter, which may have a `*` at either end.
    pub(super) fn word(&mut self, input: &mut Input<'_>) -> Result<(), Reply> {
        if input.accept_adjacent("*") {
            self.wildcard(b'*');
        }
        match input.parameter()? {
            Some(value) => self.escaped(value, &[]),
            None => match input.take(token::word_length(input.rest)) {
                [] => return Err(input.syntax_error()),
                word => self.escaped(word, &[]),
            },
        }
        if input.accept_adjacent("*") {
            self.wildcard(b'*');
        }
        Ok(())
    }

    pub(super) fn finish(self, keeps_case: bool) -> Result<Pattern, Reply> {
        check_limit("the length of a wildcard pattern", self.rest.len(), GLOB_BYTES_MAX)?;
        let [prefix, rest] = [self.prefix, self.rest]
            .map(|text| if keeps_case { text } else { terms::fold(&text).into_owned() });
        Ok(if rest.is_empty() { Pattern::Exact(prefix) } else { Pattern::Glob { prefix, rest } })
    }
}

/// Parses `w'pattern'`, if it follows. It may be in double quotes.
pub(super) fn wildcard_pattern(input: &mut Input<'_>) -> Result<Option<PatternBuilder>, Reply> {
    let is_quoted = input.rest.starts_with(b"\"w'");
    if !is_quoted && !input.rest.starts_with(b"w'") {
        return Ok(None);
    }
    input.take(1 + usize::from(is_quoted));
    let mut builder = PatternBuilder::default();
    builder.escaped(input.quoted()?, b"*?");
    if is_quoted {
        input.expect("\"")?;
    }
    Ok(Some(builder))
}

/// Parses one alternative between the braces of a tag condition.
pub(super) fn tag(input: &mut Input<'_>, field: &Field) -> Result<Pattern, Reply> {
    let mut builder = PatternBuilder::default();
    if matches!(input.peek(), None | Some(b'|' | b'}')) {
        return Err(input.syntax_error());
    } else if let Some(pattern) = wildcard_pattern(input)? {
        builder = pattern;
    } else if input.rest.starts_with(b"\"") || input.rest.starts_with(b"''") {
        builder.escaped(input.quoted()?, &[]);
    } else {
        if input.rest.starts_with(b"*$") {
            builder.wildcard(input.take(1)[0]);
        }
        builder.escaped(input.parameter()?.unwrap_or_default(), &[]);
        builder.escaped(trim_end(input.take_until(|byte| b"|{}".contains(&byte))), b"*");
    }
    let pattern = builder.finish(field.has(Options::CASESENSITIVE))?;
    if matches!(&pattern, Pattern::Exact(tag) if tag.is_empty()) {
        require_empty(field)?;
    }
    Ok(pattern)
}

/// Removes trailing white space, also if it is escaped: an indexed tag has none.
fn trim_end(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., last] = text
        && last.is_ascii_whitespace()
    {
        let backslashes = rest.iter().rev().take_while(|byte| **byte == b'\\').count();
        text = &rest[..rest.len() - backslashes % 2];
    }
    text
}

pub(super) fn require_empty(field: &Field) -> Result<(), Reply> {
    if field.has(Options::INDEXEMPTY) {
        return Ok(());
    }
    Err(Reply::error(
        "Use `INDEXEMPTY` in field creation in order to index and query for empty strings",
    ))
}

/// One end of a numeric range.
#[derive(Clone, Copy)]
struct Bound {
    term: u64,
    is_excluded: bool,
}

impl Bound {
    fn parse(text: &[u8]) -> Result<Self, Reply> {
        let digits = text.strip_prefix(b"(");
        let invalid = || Reply::error(format!("Syntax error: `{}` is not a number", shown(text)));
        let number = double::parse(digits.unwrap_or(text)).ok_or_else(invalid)?;
        Ok(Self { term: terms::number(number), is_excluded: digits.is_some() })
    }

    /// Parses `[(] [sign] (number | $parameter)`.
    fn read(input: &mut Input<'_>) -> Result<Self, Reply> {
        let exclusion: &[u8] = if input.accept("(") { b"(" } else { b"" };
        input.peek();
        let is_signed = matches!(input.rest, [b'-' | b'+', b'$', ..]);
        let is_negated = input.take(usize::from(is_signed)) == b"-";
        let value = input.value()?;
        let (sign, digits): (&[u8], _) = match value.strip_prefix(b"-") {
            Some(digits) if is_negated => (b"", digits),
            _ => (if is_negated { b"-" } else { b"" }, &value[..]),
        };
        Self::parse(&[exclusion, sign, digits].concat())
    }

    fn included(number: f64) -> Self {
        Self { term: terms::number(number), is_excluded: false }
    }
}

fn between(field: usize, low: Bound, high: Bound) -> Node {
    // The terms of numbers leave out those of NaN at both ends, so neither sum overflows.
    let range = low.term + u64::from(low.is_excluded)..=high.term - u64::from(high.is_excluded);
    if range.is_empty() { Node::Or(Vec::new()) } else { Node::Term(field, Pattern::Numbers(range)) }
}

/// Parses `low [high] ]`.
pub(super) fn range(
    input: &mut Input<'_>,
    field: usize,
    has_ranked_search: bool,
) -> Result<Node, Reply> {
    let low = Bound::read(input)?;
    input.accept(",");
    let high = if input.peek() == Some(b']') { low } else { Bound::read(input)? };
    if !input.accept("]") {
        let is_geo = Bound::read(input).is_ok() && input.peek() != Some(b']');
        return Err(match is_geo {
            true if has_ranked_search => input.error("Expected a GEO field", input.rest),
            true => unsupported("a GEO query"),
            false => input.syntax_error(),
        });
    }
    Ok(between(field, low, high))
}

/// Parses an operator such as `>=`, and a number.
pub(super) fn comparison(input: &mut Input<'_>, field: usize) -> Result<Node, Reply> {
    let operator = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|it| input.accept(it));
    let operator = operator.ok_or_else(|| input.syntax_error())?;
    let bound = Bound { is_excluded: operator.len() == 1, ..Bound::read(input)? };
    Ok(match operator {
        "==" => between(field, bound, bound),
        "!=" => Node::Not(Box::new(between(field, bound, bound))),
        ">=" | ">" => between(field, bound, Bound::included(f64::INFINITY)),
        _ => between(field, Bound::included(f64::NEG_INFINITY), bound),
    })
}

/// Returns the condition of FT.SEARCH's option `FILTER field low high`.
pub(crate) fn numeric_filter(field: usize, low: &[u8], high: &[u8]) -> Result<Node, Reply> {
    Ok(between(field, Bound::parse(low)?, Bound::parse(high)?))
}

/// Parses `longitude latitude radius unit ]`.
pub(super) fn circle(input: &mut Input<'_>, field: usize) -> Result<Node, Reply> {
    let mut value = || input.value().inspect(|_| _ = input.accept(","));
    let values = [value()?, value()?, value()?, value()?];
    input.expect("]")?;
    geo_filter(field, values.each_ref().map(|value| &**value))
}

/// Returns the condition of FT.SEARCH's option `GEOFILTER field longitude latitude radius unit`.
pub(crate) fn geo_filter(field: usize, values: [&[u8]; 4]) -> Result<Node, Reply> {
    let circle = Rc::new(Circle::parse(values)?);
    let part = |range| Node::Term(field, Pattern::Points(range, Rc::clone(&circle)));
    Ok(Node::Or(circle.ranges().into_iter().map(part).collect()))
}

//! Recursive-descent parser of paths.
//!
//! ```text
//! path      = "$" segment* | "." | [name | "*"] segment*          the last two are legacy paths
//! segment   = ("." | "..") (name | "*" | brackets) | brackets
//! brackets  = "[" selector ("," selector)* "]"
//! selector  = string | "*" | integer | [integer] ":" [integer] [":" [integer]] | "?" condition
//! condition = all ("||" all)*
//! all       = test ("&&" test)*
//! test      = "!" test | "(" condition ")" | operand [operator operand]
//! operand   = ("@" | "$") segment* | string | number | "true" | "false" | "null"
//! ```
//!
//! White space is allowed inside brackets.

use super::filter::{Condition, Operand, Operator, Pattern};
use super::{Path, Segment, Selector};
use crate::keyspace::values::json::error::JsonError;
use crate::keyspace::values::json::limits::{Budget, FILTERS_MAX, PARENTHESES_MAX};
use crate::keyspace::values::json::parse;
use crate::keyspace::values::json::value::Json;

type Parsed<T> = Result<T, JsonError>;

/// Longer operators come before their prefixes. The flag negates.
const OPERATORS: [(&str, Operator, bool); 7] = [
    ("==", Operator::Equal, false),
    ("!=", Operator::Equal, true),
    ("<=", Operator::LessOrEqual, false),
    (">=", Operator::GreaterOrEqual, false),
    ("<", Operator::Less, false),
    (">", Operator::Greater, false),
    ("=~", Operator::Matches, false),
];

pub(super) fn parse(text: &[u8], budget: &mut Budget) -> Parsed<Path> {
    let text = str::from_utf8(text).map_err(|error| JsonError::PathSyntax {
        position: error.valid_up_to() + 1,
        expected: "UTF-8",
    })?;
    let mut parser = PathParser {
        len: text.len(),
        rest: text,
        filters: 0,
        parentheses: 0,
        has_regex: false,
        refers_to_root: false,
        budget,
    };
    // A legacy name may begin with a dollar sign.
    let is_legacy = !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..]);
    let mut segments = Vec::new();
    if !is_legacy || text == "." {
        parser.rest = &text[1..];
    } else if !text.starts_with(['.', '[']) {
        segments.push(Segment { is_recursive: false, selector: parser.after_dot()? });
    }
    let segments = parser.segments(segments)?;
    parser.skip_space();
    if !parser.rest.is_empty() {
        return Err(parser.error("'.', '[' or the end"));
    }
    Ok(Path {
        segments,
        is_legacy,
        has_regex: parser.has_regex,
        refers_to_root: parser.refers_to_root,
    })
}

struct PathParser<'a> {
    /// The length of the whole text.
    len: usize,
    rest: &'a str,
    /// The filters and the parentheses that are open.
    filters: usize,
    parentheses: usize,
    has_regex: bool,
    refers_to_root: bool,
    budget: &'a mut Budget,
}

impl<'a> PathParser<'a> {
    fn error(&self, expected: &'static str) -> JsonError {
        JsonError::PathSyntax { position: self.len - self.rest.len() + 1, expected }
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_ascii_start();
    }

    /// Consumes a token if it is next.
    fn eat(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    /// As [`PathParser::eat`], after any white space.
    fn eat_spaced(&mut self, token: &str) -> bool {
        self.skip_space();
        self.eat(token)
    }

    /// Returns the characters from here on that are `wanted`, without consuming them.
    fn peek_while(&self, wanted: impl Fn(char) -> bool) -> &'a str {
        &self.rest[..self.rest.find(|it| !wanted(it)).unwrap_or(self.rest.len())]
    }

    fn segments(&mut self, mut segments: Vec<Segment>) -> Parsed<Vec<Segment>> {
        loop {
            let is_recursive = self.eat("..");
            let selector = if is_recursive || self.eat(".") {
                self.after_dot()?
            } else if self.eat("[") {
                self.brackets()?
            } else {
                return Ok(segments);
            };
            segments.push(Segment { is_recursive, selector });
        }
    }

    fn after_dot(&mut self) -> Parsed<Selector> {
        if self.eat("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("[") {
            return self.brackets();
        }
        let name = self.peek_while(|it| match it {
            '\0'..=' ' | '.' | '[' | ']' | '(' | ')' | '*' | ',' | '\'' | '"' => false,
            '=' | '!' | '<' | '>' | '&' | '|' | '+' => self.filters == 0,
            _ => true,
        });
        if name.is_empty() {
            return Err(self.error("a name, '*' or '['"));
        }
        self.eat(name);
        Ok(Selector::Name(name.to_owned()))
    }

    /// Parses the rest after `[`.
    fn brackets(&mut self) -> Parsed<Selector> {
        let selector = self.list(",", Self::selector, Selector::Union)?;
        if self.eat_spaced("]") { Ok(selector) } else { Err(self.error("',' or ']'")) }
    }

    /// Parses one item, or joins several.
    fn list<T>(
        &mut self,
        separator: &str,
        item: fn(&mut Self) -> Parsed<T>,
        join: fn(Vec<T>) -> T,
    ) -> Parsed<T> {
        let first = item(self)?;
        if !self.eat_spaced(separator) {
            return Ok(first);
        }
        let mut items = vec![first, item(self)?];
        while self.eat_spaced(separator) {
            items.push(item(self)?);
        }
        Ok(join(items))
    }

    fn selector(&mut self) -> Parsed<Selector> {
        if self.eat_spaced("*") {
            return Ok(Selector::Wildcard);
        }
        if self.eat("?") {
            self.filters += 1;
            if self.filters > FILTERS_MAX {
                return Err(JsonError::PathTooDeep);
            }
            let condition = self.condition()?;
            self.filters -= 1;
            return Ok(Selector::Filter(Box::new(condition)));
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }
        let start = self.integer()?;
        if !self.eat_spaced(":") {
            let expected = "an index, a slice, a quoted name, '*' or '?'";
            return start.map(Selector::Index).ok_or_else(|| self.error(expected));
        }
        let end = self.integer()?;
        let step = if self.eat_spaced(":") { self.integer()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn integer(&mut self) -> Parsed<Option<i64>> {
        self.skip_space();
        let digits = self.peek_while(|it| matches!(it, '0'..='9' | '-' | '+'));
        if digits.is_empty() {
            return Ok(None);
        }
        let integer = digits.parse().map_err(|_| self.error("an integer of at most 64 bits"))?;
        self.eat(digits);
        Ok(Some(integer))
    }

    /// Parses a string in either kind of quotes, with JSON's escapes. Any other backslash is kept,
    /// so that a regular expression can have `\d`.
    fn string(&mut self) -> Parsed<Option<String>> {
        let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.eat(quote)) else {
            return Ok(None);
        };
        let mut text = String::new();
        loop {
            let plain = self.peek_while(|it| it != '\\' && !quote.starts_with(it));
            text.push_str(plain);
            self.eat(plain);
            if self.eat(quote) {
                return Ok(Some(text));
            }
            if self.rest.is_empty() {
                return Err(self.error("a closing quote"));
            }
            self.escape(&mut text);
        }
    }

    fn escape(&mut self, text: &mut String) {
        if self.eat("\\'") {
            return text.push('\'');
        }
        // A simple escape, a code point, or a surrogate pair.
        for escape in [2, 6, 12].into_iter().filter_map(|length| self.rest.get(..length)) {
            if let Ok(character) = serde_json::from_str(&format!("\"{escape}\"")) {
                self.eat(escape);
                return text.push(character);
            }
        }
        self.eat("\\");
        text.push('\\');
    }

    fn condition(&mut self) -> Parsed<Condition> {
        self.list("||", |parser| parser.list("&&", Self::test, Condition::All), Condition::Any)
    }

    fn test(&mut self) -> Parsed<Condition> {
        let is_negated = self.eat_spaced("!");
        if !is_negated && !self.eat("(") {
            return self.comparison();
        }
        self.parentheses += 1;
        if self.parentheses > PARENTHESES_MAX {
            return Err(JsonError::PathTooDeep);
        }
        let condition =
            if is_negated { Condition::Not(Box::new(self.test()?)) } else { self.condition()? };
        self.parentheses -= 1;
        if is_negated || self.eat_spaced(")") { Ok(condition) } else { Err(self.error("')'")) }
    }

    fn comparison(&mut self) -> Parsed<Condition> {
        let left = self.operand()?;
        let found = OPERATORS.into_iter().find(|(token, ..)| self.eat_spaced(token));
        let Some((_, operator, is_negated)) = found else {
            return match left {
                Operand::Literal(_) => Err(self.error("a comparison operator")),
                path => Ok(Condition::Exists(path)),
            };
        };
        self.has_regex |= operator == Operator::Matches;
        let condition = match (operator, self.operand()?) {
            (Operator::Matches, Operand::Literal(Json::Str(text))) => {
                Condition::Matches(left, Pattern::compile(&text, self.budget)?)
            }
            (_, right) => Condition::Compares(left, operator, right),
        };
        Ok(if is_negated { Condition::Not(Box::new(condition)) } else { condition })
    }

    fn operand(&mut self) -> Parsed<Operand> {
        if self.eat_spaced("@") {
            return self.segments(Vec::new()).map(Operand::Relative);
        }
        if self.eat("$") {
            self.refers_to_root = true;
            return self.segments(Vec::new()).map(Operand::Absolute);
        }
        if let Some(text) = self.string()? {
            return Ok(Operand::Literal(text.into()));
        }
        let word = self.peek_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
        let expected = "a path, a string, a finite number, true, false or null";
        let literal = parse::parse(word.as_bytes()).map_err(|_| self.error(expected))?;
        self.eat(word);
        Ok(Operand::Literal(literal))
    }
}

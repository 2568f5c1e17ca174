//! Recursive-descent parser for the query language of FT.SEARCH.
//!
//! ```text
//! query        = union ["=>" "[" "KNN" ... "]"]
//! union        = intersection ("|" intersection)*
//! intersection = operand+
//! operand      = "-" operand | "(" union ")" | "*" | "@" fields ":" operand | condition | word
//! ```
//!
//! In dialect 1, `|` binds more tightly than a space, and a run of plain words is one operand.
//! An operand that has only stop words is left out, which the parser expresses as `None`. A
//! condition on a named field is never left out: that would widen a filter.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::conditions::{self, PatternBuilder};
use super::input::Input;
use super::similarity::{self, Clause};
use super::{Ball, Node, Pattern, Query};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::Options;
use crate::keyspace::search::terms::{self, StopWords};
use crate::keyspace::search::words::{check_limit, shown, unsupported};

const QUERY_BYTES_MAX: usize = 4 << 20;
const DEPTH_MAX: usize = 256;
/// A word counts once for each field that it is searched in, and for each KiB of its length.
const CONDITIONS_MAX: usize = 65_536;

/// The options of FT.SEARCH that affect the meaning of a query.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) definition: &'a Definition,
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub(crate) dialect: usize,
    pub(crate) stop_words: &'a StopWords,
    /// The fields in which a word without a field is searched.
    pub(crate) text_fields: Vec<usize>,
}

type Parsed = Result<Option<Node>, Reply>;

pub(crate) fn parse(text: &[u8], context: &Context<'_>) -> Result<Query, Reply> {
    check_limit("the length of the query in bytes", text.len(), QUERY_BYTES_MAX)?;
    let input = Input::new(text, &context.parameters);
    let (stop_words, distances) = (context.stop_words, Vec::new());
    let mut parser = Parser { input, context, stop_words, depth: 0, conditions: 0, distances };
    let is_empty = parser.input.peek().is_none();
    let filter = if is_empty { None } else { parser.expression(&context.text_fields)? };
    let mut nearest = None;
    if parser.input.accept_all(&["=>", "["]) {
        let (count, clause) = similarity::nearest(&mut parser.input, context.definition)?;
        parser.add_distance(clause)?;
        parser.distances.rotate_right(1);
        nearest = Some(count);
    }
    if parser.input.peek().is_some() {
        return Err(parser.input.syntax_error());
    }
    let Parser { conditions, distances, .. } = parser;
    Ok(Query { filter: filter.unwrap_or(Node::Or(Vec::new())), conditions, nearest, distances })
}

struct Parser<'a> {
    input: Input<'a>,
    context: &'a Context<'a>,
    stop_words: &'a StopWords,
    depth: usize,
    conditions: usize,
    distances: Vec<(Vec<u8>, Rc<Ball>)>,
}

/// Operators. `scope` has the fields in which words are searched.
impl Parser<'_> {
    fn expression(&mut self, scope: &[usize]) -> Parsed {
        // The operands of the outer operator, and those of the current inner one.
        let (mut outer, mut inner) = (Vec::new(), Vec::new());
        let is_legacy = self.context.dialect == 1;
        loop {
            inner.extend(self.operand(scope)?);
            let is_union = self.input.accept("|");
            let is_end = !is_union && self.is_at_end();
            if is_end || is_union != is_legacy {
                outer.extend(join(std::mem::take(&mut inner), is_legacy));
            }
            if is_end {
                return Ok(join(outer, !is_legacy));
            }
        }
    }

    fn is_at_end(&mut self) -> bool {
        matches!(self.input.peek(), None | Some(b')')) || self.input.rest.starts_with(b"=>")
    }

    fn operand(&mut self, scope: &[usize]) -> Parsed {
        self.depth += 1;
        check_limit("the nesting of the query", self.depth, DEPTH_MAX)?;
        self.count(1)?;
        self.skip_punctuation();
        let node = if self.input.accept("-") {
            self.operand(scope)?.map(|node| Node::Not(Box::new(node)))
        } else if self.input.accept("(") {
            let node = self.expression(scope)?;
            self.input.expect(")")?;
            node
        } else if self.input.accept("@") {
            self.qualified()?
        } else {
            self.leaf(scope)?
        };
        if self.input.accept_all(&["=>", "{"]) {
            return Err(unsupported("a query attribute such as $weight or $slop"));
        }
        self.skip_punctuation();
        self.depth -= 1;
        Ok(node)
    }

    /// Skips the punctuation that has no meaning in a query, and so only separates words.
    fn skip_punctuation(&mut self) {
        let is_legacy = self.context.dialect == 1;
        let is_skipped = |byte| b",.!?/&#^+`".contains(&byte) || is_legacy && byte == b'\'';
        while self.input.peek().is_some_and(is_skipped) {
            self.input.take(1);
        }
    }

    fn count(&mut self, conditions: usize) -> Result<(), Reply> {
        self.conditions += conditions;
        check_limit("the number of conditions in the query", self.conditions, CONDITIONS_MAX)
    }
}

/// Conditions on named fields.
impl Parser<'_> {
    /// Parses the rest of an operand that starts with `@`. A NOINDEX field matches nothing.
    fn qualified(&mut self) -> Parsed {
        let mut fields = vec![self.field()?];
        while self.input.accept_adjacent("|") {
            self.count(1)?;
            fields.push(self.field()?);
        }
        let has_colon = self.input.accept(":");
        if has_colon && !matches!(self.input.peek(), Some(b'{' | b'[')) {
            fields.iter().try_for_each(|field| self.require_type(*field, "TEXT"))?;
            fields.retain(|field| self.context.definition.fields[*field].is_indexed());
            return self.text(&fields);
        }
        let [field] = fields[..] else { return Err(self.input.syntax_error()) };
        let node = self.condition(field, has_colon)?;
        Ok(Some(self.if_indexed(field, node)))
    }

    fn if_indexed(&self, field: usize, node: Node) -> Node {
        if self.context.definition.fields[field].is_indexed() { node } else { Node::Or(Vec::new()) }
    }

    fn text(&mut self, fields: &[usize]) -> Parsed {
        let start = self.input.rest;
        match self.operand(fields)? {
            Some(Node::All) => {
                self.in_any_field(&Pattern::Glob { prefix: Vec::new(), rest: "*".into() }, fields)
            }
            None => {
                self.input.rest = start;
                let stop_words = std::mem::replace(&mut self.stop_words, StopWords::NONE);
                let node = self.operand(fields)?;
                self.stop_words = stop_words;
                Ok(node.or(Some(Node::Or(Vec::new()))))
            }
            node => Ok(node),
        }
    }

    fn condition(&mut self, field: usize, has_colon: bool) -> Result<Node, Reply> {
        let definition = self.context.definition;
        if !has_colon {
            let node = conditions::comparison(&mut self.input, field)?;
            self.require_type(field, "NUMERIC").map(|()| node)
        } else if self.input.accept("{") {
            self.require_type(field, "TAG")?;
            let mut tags = Vec::new();
            while tags.is_empty() || self.input.accept("|") {
                self.count(1)?;
                let pattern = conditions::tag(&mut self.input, &definition.fields[field])?;
                tags.push(Node::Term(field, pattern));
            }
            self.input.expect("}")?;
            Ok(Node::Or(tags))
        } else if self.input.accept_all(&["[", "VECTOR_RANGE"]) {
            let clause = similarity::range(&mut self.input, definition, field)?;
            self.add_distance(clause).map(Node::Within)
        } else {
            self.require_type(field, "NUMERIC")?;
            self.input.expect("[")?;
            conditions::range(&mut self.input, field)
        }
    }

    fn field(&mut self) -> Result<usize, Reply> {
        let (name, definition) = (self.input.token(b":|=!<>(){}[]")?, self.context.definition);
        definition.field(&name).ok_or_else(|| self.input.error("Unknown field", &name))
    }

    fn require_type(&self, field: usize, name: &str) -> Result<(), Reply> {
        let field = &self.context.definition.fields[field];
        if field.field_type.name() == name {
            return Ok(());
        }
        Err(self.input.error(&format!("Expected a {name} field"), &field.name))
    }

    /// Parses the rest of `ismissing(@field)`.
    fn missing(&mut self) -> Result<Node, Reply> {
        let number = self.field()?;
        let field = &self.context.definition.fields[number];
        if !field.has(Options::INDEXMISSING) {
            let name = shown(&field.name);
            return Err(Reply::error(format!(
                "'ismissing' requires field '{name}' to be defined with 'INDEXMISSING'"
            )));
        }
        self.input.expect(")").map(|()| self.if_indexed(number, Node::Missing(number)))
    }

    fn add_distance(&mut self, (ball, name): Clause) -> Result<Rc<Ball>, Reply> {
        const DISTANCES_MAX: usize = 64;
        self.count(ball.probe.dimensions() / 64)?;
        let ball = Rc::new(ball);
        if let Some(name) = name {
            if self.context.definition.field(&name).is_some()
                || self.distances.iter().any(|(other, _)| *other == name)
            {
                let name = shown(&name);
                return Err(Reply::error(format!("Property `{name}` already exists in schema")));
            }
            self.distances.push((name, Rc::clone(&ball)));
            check_limit("the number of named distances", self.distances.len(), DISTANCES_MAX)?;
        }
        Ok(ball)
    }
}

/// Words and phrases.
impl Parser<'_> {
    fn leaf(&mut self, scope: &[usize]) -> Parsed {
        if self.input.accept_all(&["ismissing", "(", "@"]) {
            return self.missing().map(Some);
        }
        self.input.peek();
        if let Some(builder) = conditions::wildcard_pattern(&mut self.input)? {
            return self.in_any_field(&builder.finish(false)?, scope);
        }
        match self.input.rest {
            [b'~', ..] => Err(unsupported("the optional operator ~")),
            [b'%', ..] => Err(unsupported("fuzzy matching with %")),
            [b'"' | b'\'', ..] => self.phrase(scope),
            [b'*', rest @ ..] if !starts_word(rest) => {
                self.input.take(1);
                Ok(Some(Node::All))
            }
            _ => {
                let mut words = Vec::from_iter(self.word(scope)?);
                while self.context.dialect == 1 && self.continues_words() {
                    self.count(1)?;
                    words.extend(self.word(scope)?);
                }
                Ok(join(words, false))
            }
        }
    }

    fn continues_words(&mut self) -> bool {
        self.skip_punctuation();
        let rest = self.input.rest;
        starts_word(rest) && !rest.starts_with(b"w'") && !rest.starts_with(b"ismissing(")
    }

    /// Parses a word or a parameter, which may have a `*` at either end.
    fn word(&mut self, scope: &[usize]) -> Parsed {
        let mut builder = PatternBuilder::default();
        if self.input.accept_adjacent("*") {
            builder.wildcard(b'*');
        }
        match self.input.parameter()? {
            Some(value) => builder.literal(value),
            None => match self.input.take(terms::word_length(self.input.rest)) {
                [] => return Err(self.input.syntax_error()),
                word => builder.escaped(word, &[]),
            },
        }
        if self.input.accept_adjacent("*") {
            builder.wildcard(b'*');
        }
        // An apostrophe after a word does not open a phrase.
        self.input.accept_adjacent("'");
        match builder.finish(false)? {
            Pattern::Exact(word) if self.stop_words.contains(&word) => Ok(None),
            pattern => self.in_any_field(&pattern, scope),
        }
    }

    fn phrase(&mut self, scope: &[usize]) -> Parsed {
        let text = self.input.quoted()?;
        if text.is_empty() {
            let fields = &self.context.definition.fields;
            if let [field] = scope {
                conditions::require_empty(&fields[*field])?;
            }
            return self.in_any_field(&Pattern::Exact(Vec::new()), scope);
        }
        let words: Vec<_> = terms::words(text, &self.context.definition.stop_words).collect();
        self.count((words.len() + text.len() / 1024) * scope.len())?;
        let in_field = |&field: &usize| {
            let exact = words.iter().map(|word| Node::Term(field, Pattern::Exact(word.to_vec())));
            match words.len() {
                1 => Node::And(exact.collect()),
                _ => Node::Phrase { field, words: exact.collect() },
            }
        };
        Ok((!words.is_empty()).then(|| Node::Or(scope.iter().map(in_field).collect())))
    }

    fn in_any_field(&mut self, pattern: &Pattern, scope: &[usize]) -> Parsed {
        let bytes = match pattern {
            Pattern::Exact(text) | Pattern::Glob { prefix: text, .. } => text.len(),
            Pattern::Numbers(_) => 0,
        };
        self.count((1 + bytes / 1024) * scope.len())?;
        Ok(Some(Node::Or(scope.iter().map(|it| Node::Term(*it, pattern.clone())).collect())))
    }
}

fn starts_word(text: &[u8]) -> bool {
    text.starts_with(b"$") || terms::word_length(&text[..text.len().min(2)]) > 0
}

/// Joins operands into a union or an intersection, and merges those of the same kind into it.
fn join(mut operands: Vec<Node>, is_union: bool) -> Option<Node> {
    if operands.len() <= 1 {
        return operands.pop();
    }
    let mut parts = Vec::new();
    for operand in operands {
        match operand {
            Node::Or(nested) if is_union => parts.extend(nested),
            Node::And(nested) if !is_union => parts.extend(nested),
            other => parts.push(other),
        }
    }
    Some(if is_union { Node::Or(parts) } else { Node::And(parts) })
}

//! Recursive-descent parser for the query language of FT.SEARCH.
//!
//! ```text
//! query        = expression ["=>" "[" "KNN" ... "]"]
//! operand      = ("(" expression ")" | "*" | condition | phrase | word | prefixed) [attributes]
//!
//! From dialect 2 on:
//! expression   = operand+ ("|" operand+)*
//! prefixed     = ("-" | "~" | "@" fields ":") operand (number | pattern | parameter)*
//!
//! In dialect 1, where a run of plain words is one operand:
//! expression   = union+
//! union        = operand ("|" operand)*
//! prefixed     = "@" fields ":" union | ("-" | "~") union+      up to the next of those, or phrase
//! ```
//!
//! An operand that has only stop words is left out, which the parser expresses as `None`. A
//! condition on a named field is never left out: that would widen a filter.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::conditions::{self, PatternBuilder};
use super::input::Input;
use super::phrase::Phrase;
use super::similarity::{self, Clause};
use super::token::Token;
use super::{Ball, Node, Pattern, Query, Word};
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::{FieldType, Options, WEIGHT_MAX};
use crate::keyspace::search::stem;
use crate::keyspace::search::terms::{self, StopWords};
use crate::keyspace::search::words::{bad_arguments, check_limit, shown, unsupported};

const QUERY_BYTES_MAX: usize = 4 << 20;
const DEPTH_MAX: usize = 256;
/// A word counts once for each field that it is searched in, and for each KiB of its length.
const CONDITIONS_MAX: usize = 65_536;
/// A circle is searched as several ranges of geohashes.
const CONDITIONS_PER_CIRCLE: usize = 8;

/// The options of FT.SEARCH that affect the meaning of a query.
#[derive(Debug)]
pub(crate) struct ParseOptions<'a> {
    pub(crate) definition: &'a Definition,
    pub(crate) parameters: &'a BTreeMap<&'a [u8], &'a [u8]>,
    pub(crate) dialect: usize,
    pub(crate) is_verbatim: bool,
    /// Whether the cluster has feature level 7. If not, newer syntax fails as in older releases.
    pub(crate) has_ranked_search: bool,
    /// See [`Word::share`].
    pub(crate) prefers_exact_words: bool,
    pub(crate) stop_words: &'a StopWords,
    /// The fields in which words may be searched, sorted.
    pub(crate) text_fields: Vec<usize>,
}

type Parsed = Result<Option<Node>, Reply>;

pub(crate) fn parse(text: &[u8], context: &ParseOptions<'_>) -> Result<Query, Reply> {
    check_limit("the length of the query in bytes", text.len(), QUERY_BYTES_MAX)?;
    let input = Input::new(text, context.parameters);
    let (stop_words, distances) = (context.stop_words, Vec::new());
    let scope = context.text_fields[..].into();
    let mut parser =
        QueryParser { input, context, scope, stop_words, depth: 0, conditions: 0, distances };
    let is_empty = parser.input.peek().is_none();
    let filter = if is_empty { None } else { parser.expression()? };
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
    let QueryParser { conditions, distances, .. } = parser;
    let filter = filter.unwrap_or(Node::Or(Vec::new()));
    Ok(Query { filter, conditions, nearest, distances })
}

struct QueryParser<'a> {
    input: Input<'a>,
    context: &'a ParseOptions<'a>,
    /// The fields in which words are searched at this point, sorted.
    scope: Rc<[usize]>,
    stop_words: &'a StopWords,
    depth: usize,
    conditions: usize,
    distances: Vec<(Vec<u8>, Rc<Ball>)>,
}

/// Operators.
impl QueryParser<'_> {
    fn is_legacy(&self) -> bool {
        self.context.dialect == 1
    }

    fn peek(&mut self) -> Token {
        self.skip_punctuation();
        Token::of(self.input.rest)
    }

    fn expression(&mut self) -> Parsed {
        if self.is_legacy() { self.intersection(|_| true) } else { self.union() }
    }

    fn union(&mut self) -> Parsed {
        let (mut parts, scope) = (Vec::new(), Rc::clone(&self.scope));
        loop {
            parts.extend(if self.is_legacy() {
                self.operand()
            } else {
                self.intersection(|_| true)
            }?);
            if !self.input.accept("|") {
                self.scope = scope;
                return Ok(join(parts, true));
            }
        }
    }

    /// Parses one part, and further ones while `continues` accepts their first token.
    fn intersection(&mut self, continues: fn(Token) -> bool) -> Parsed {
        let mut parts = Vec::new();
        loop {
            parts.extend(if self.is_legacy() { self.union() } else { self.operand() }?);
            let next = self.peek();
            if next == Token::End || self.input.peek() == Some(b'|') || !continues(next) {
                return Ok(join(parts, false));
            }
        }
    }

    /// Parses the operands to which a `-` or `~` applies, or from dialect 2 on also an `@field:`.
    fn covered(&mut self) -> Parsed {
        if self.is_legacy() {
            self.intersection(|next| !matches!(next, Token::Prefix | Token::Phrase))
        } else {
            self.intersection(|it| matches!(it, Token::Number | Token::Pattern | Token::Parameter))
        }
    }

    fn operand(&mut self) -> Parsed {
        self.depth += 1;
        check_limit("the nesting of the query", self.depth, DEPTH_MAX)?;
        self.count(1)?;
        let node = if self.peek() == Token::Prefix {
            let is_optional = self.input.take(1) == b"~";
            if is_optional && !self.context.has_ranked_search {
                return Err(unsupported("the optional operator ~"));
            }
            self.covered()?.map(Box::new).map(if is_optional { Node::Optional } else { Node::Not })
        } else if self.input.accept("(") {
            let node = self.expression()?;
            self.input.expect(")")?;
            node
        } else if self.input.accept("@") {
            self.qualified()?
        } else {
            self.leaf()?
        };
        let node = self.weighted(node)?;
        self.skip_punctuation();
        self.depth -= 1;
        Ok(node)
    }

    /// Parses the attributes of an operand, if they follow.
    fn weighted(&mut self, node: Option<Node>) -> Parsed {
        if !self.context.has_ranked_search && self.input.accept_all(&["=>", "{"]) {
            return Err(unsupported("a query attribute such as $weight or $slop"));
        }
        let mut weight = None;
        self.input.attributes(|name, value| {
            if name != "WEIGHT" {
                return Err(unsupported(&format!("the query attribute ${}", name.to_lowercase())));
            }
            let number = double::parse(value).filter(|it| (0.0..=WEIGHT_MAX).contains(it));
            let reason = || format!("`{}` is not a number from 0 to {WEIGHT_MAX}", shown(value));
            weight = Some(number.ok_or_else(|| bad_arguments("$weight", &reason()))?);
            Ok(())
        })?;
        Ok(node.map(|node| match weight {
            Some(weight) if !matches!(node, Node::All) => Node::Weighted(weight, Box::new(node)),
            _ => node,
        }))
    }

    /// Skips the punctuation that has no meaning in a query, and so only separates words.
    fn skip_punctuation(&mut self) {
        let is_legacy = self.is_legacy();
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
impl QueryParser<'_> {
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
            return self.in_fields(fields);
        }
        let [field] = fields[..] else { return Err(self.input.syntax_error()) };
        let node = self.condition(field, has_colon)?;
        Ok(Some(self.if_indexed(field, node)))
    }

    fn if_indexed(&self, field: usize, node: Node) -> Node {
        if self.context.definition.fields[field].is_indexed() { node } else { Node::Or(Vec::new()) }
    }

    fn in_fields(&mut self, mut fields: Vec<usize>) -> Parsed {
        let allowed = if self.is_legacy() { &self.scope[..] } else { &self.context.text_fields };
        fields.retain(|field| allowed.binary_search(field).is_ok());
        fields.sort_unstable();
        fields.dedup();
        let outer = std::mem::replace(&mut self.scope, fields.into());
        if self.is_legacy() {
            // The enclosing union restores `scope`, so a long union needs no recursion.
            return self.text(Self::operand);
        }
        let node = self.text(Self::covered);
        self.scope = outer;
        node
    }

    fn text(&mut self, parse: fn(&mut Self) -> Parsed) -> Parsed {
        let start = self.input.rest;
        match parse(self)? {
            Some(Node::All) => {
                self.in_any_field(&Pattern::Glob { prefix: Vec::new(), rest: "*".into() })
            }
            None => {
                self.input.rest = start;
                let stop_words = std::mem::replace(&mut self.stop_words, StopWords::NONE);
                let node = parse(self)?;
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
            self.tags(field)
        } else if self.input.accept_all(&["[", "VECTOR_RANGE"]) {
            let clause = similarity::range(&mut self.input, definition, field)?;
            self.add_distance(clause).map(Node::Within)
        } else if matches!(definition.fields[field].field_type, FieldType::Geo) {
            self.input.expect("[")?;
            self.count(CONDITIONS_PER_CIRCLE)?;
            conditions::circle(&mut self.input, field)
        } else {
            self.require_type(field, "NUMERIC")?;
            self.input.expect("[")?;
            conditions::range(&mut self.input, field, self.context.has_ranked_search)
        }
    }

    /// Parses the rest of `{tag | ...}`. In dialect 1, a union with words continues the list.
    fn tags(&mut self, number: usize) -> Result<Node, Reply> {
        let (mut tags, field) = (Vec::new(), &self.context.definition.fields[number]);
        while tags.is_empty() || self.input.accept("|") {
            self.count(1)?;
            tags.push(conditions::tag(&mut self.input, field)?);
        }
        self.input.expect("}")?;
        let mut end = self.input.rest;
        while self.is_legacy()
            && self.input.accept("|")
            && let first = self.peek()
            && (first.is_plain() || first == Token::Pattern)
        {
            self.count(1)?;
            let mut builder = PatternBuilder::default();
            builder.word(&mut self.input)?;
            while first.is_plain() && self.peek().is_plain() {
                builder.literal(b" ");
                builder.word(&mut self.input)?;
            }
            tags.push(builder.finish(field.has(Options::CASESENSITIVE))?);
            end = self.input.rest;
        }
        self.input.rest = end;
        Ok(Node::Or(tags.into_iter().map(|tag| Node::Term(number, tag)).collect()))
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
impl QueryParser<'_> {
    fn leaf(&mut self) -> Parsed {
        if self.input.accept_all(&["ismissing", "(", "@"]) {
            return self.missing().map(Some);
        }
        let first = self.peek();
        if let Some(builder) = conditions::wildcard_pattern(&mut self.input)? {
            return self.in_any_field(&builder.finish(false)?);
        }
        match self.input.rest {
            [b'%', ..] => Err(unsupported("fuzzy matching with %")),
            [b'"' | b'\'', ..] => self.phrase(),
            [b'*', ..] if first != Token::Pattern => {
                self.input.take(1);
                Ok(Some(Node::All))
            }
            _ if self.is_legacy() && first.is_plain() => self.run_of_words(),
            _ => self.word(),
        }
    }

    /// Parses plain words, up to a stop word that follows another word.
    fn run_of_words(&mut self) -> Parsed {
        let mut words = Vec::from_iter(self.word()?);
        while self.peek().is_plain() {
            let start = self.input.rest;
            let word = self.word()?;
            if word.is_none() && !words.is_empty() {
                self.input.rest = start;
                break;
            }
            self.count(1)?;
            words.extend(word);
        }
        Ok(join(words, false))
    }

    fn word(&mut self) -> Parsed {
        let mut builder = PatternBuilder::default();
        builder.word(&mut self.input)?;
        // An apostrophe after a word does not open a phrase.
        self.input.accept_adjacent("'");
        match builder.finish(false)? {
            Pattern::Exact(word) if self.stop_words.contains(&word) => Ok(None),
            Pattern::Exact(word) if !self.context.is_verbatim => self.with_stem(word),
            pattern => self.in_any_field(&pattern),
        }
    }

    /// Returns the condition of a word that also matches its other forms, in fields with stemming.
    fn with_stem(&mut self, word: Vec<u8>) -> Parsed {
        let definition = self.context.definition;
        let stem = stem::stem(&word, &definition.stop_words).map(Cow::into_owned);
        let preferred = (stem.is_some() && self.context.prefers_exact_words).then(|| word.clone());
        let mut node = self.in_any_field(&Pattern::Exact(word))?;
        if let (Some(Node::Word(word)), Some(stem)) = (&mut node, stem) {
            word.preferred = preferred;
            let stop_words = definition.stop_words.indexed();
            for (field, pattern) in &mut word.terms {
                if definition.stems(&definition.fields[*field]) {
                    *pattern = Pattern::Stem { stem: stem.clone(), stop_words };
                }
            }
        }
        Ok(node)
    }

    fn phrase(&mut self) -> Parsed {
        let text = self.input.quoted()?;
        if text.is_empty() {
            let fields = &self.context.definition.fields;
            if let [field] = &*self.scope {
                conditions::require_empty(&fields[*field])?;
            }
            return self.in_any_field(&Pattern::Exact(Vec::new()));
        }
        let stop_words = &self.context.definition.stop_words;
        let words: Vec<_> = terms::words(text, stop_words).take(CONDITIONS_MAX).collect();
        self.count((words.len() + text.len() / 1024) * self.scope.len())?;
        let (phrase, distinct) =
            (Rc::new(Phrase::new(&words, stop_words)), BTreeSet::from_iter(&words));
        let exact = |field, word: &[u8]| (field, Pattern::Exact(word.to_vec()));
        let in_scope = |word: &[u8]| Word::node(self.scope.iter().map(|it| exact(*it, word)));
        if words.len() <= 1 {
            return Ok(words.first().map(|word| in_scope(word)));
        }
        let in_field = |&field: &usize| {
            let words = distinct.iter().map(|it| Node::Term(field, exact(field, it).1)).collect();
            Node::Phrase { field, phrase: Rc::clone(&phrase), words }
        };
        // A phrase node has no score, so add its words as an optional condition that only scores.
        let scored = distinct.iter().filter(|word| !stop_words.contains(word));
        let scored = Node::Optional(Box::new(Node::Or(scored.map(|it| in_scope(it)).collect())));
        Ok(Some(Node::And(vec![Node::Or(self.scope.iter().map(in_field).collect()), scored])))
    }

    fn in_any_field(&mut self, pattern: &Pattern) -> Parsed {
        let bytes = match pattern {
            Pattern::Exact(text) | Pattern::Glob { prefix: text, .. } => text.len(),
            _ => 0,
        };
        self.count((1 + bytes / 1024) * self.scope.len())?;
        Ok(Some(Word::node(self.scope.iter().map(|it| (*it, pattern.clone())))))
    }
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

//! The text of a query with a position in it, and the parameters that it refers to.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::terms;
use crate::keyspace::search::words::{check_limit, shown};

/// The most bytes that parameters may add to a query, counting each use.
const EXPANSION_BYTES_MAX: usize = 16 << 20;

pub(crate) struct Input<'a> {
    length: usize,
    pub(crate) rest: &'a [u8],
    parameters: &'a BTreeMap<&'a [u8], &'a [u8]>,
    expansion: usize,
}

impl<'a> Input<'a> {
    pub(crate) fn new(text: &'a [u8], parameters: &'a BTreeMap<&'a [u8], &'a [u8]>) -> Self {
        Self { length: text.len(), rest: text, parameters, expansion: 0 }
    }

    /// Skips white space, and returns the next byte.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    /// Takes a symbol, if it follows directly.
    pub(crate) fn accept_adjacent(&mut self, symbol: &str) -> bool {
        let start = self.rest.get(..symbol.len());
        let is_next = start.is_some_and(|start| start.eq_ignore_ascii_case(symbol.as_bytes()));
        self.take(if is_next { symbol.len() } else { 0 });
        is_next
    }

    /// Takes a symbol, if it follows after any white space.
    pub(crate) fn accept(&mut self, symbol: &str) -> bool {
        self.peek();
        self.accept_adjacent(symbol)
    }

    /// Takes some symbols, if they all follow.
    pub(crate) fn accept_all(&mut self, symbols: &[&str]) -> bool {
        let start = self.rest;
        let is_next = symbols.iter().all(|symbol| self.accept(symbol));
        if !is_next {
            self.rest = start;
        }
        is_next
    }

    pub(crate) fn expect(&mut self, symbol: &str) -> Result<(), Reply> {
        if self.accept(symbol) { Ok(()) } else { Err(self.syntax_error()) }
    }

    pub(crate) fn take(&mut self, length: usize) -> &'a [u8] {
        self.rest.split_off(..length).unwrap_or_default()
    }

    /// Takes the text before the first unescaped byte that `is_end` accepts, with its escapes.
    pub(crate) fn take_until(&mut self, is_end: impl Fn(u8) -> bool) -> &'a [u8] {
        let mut length = 0;
        while let Some(byte) = self.rest.get(length).filter(|byte| !is_end(**byte)) {
            length += if *byte == b'\\' { 2 } else { 1 };
        }
        self.take(length.min(self.rest.len()))
    }

    /// Takes a text in the quotes that come next, with its escapes.
    pub(crate) fn quoted(&mut self) -> Result<&'a [u8], Reply> {
        let quote = self.take(1);
        let text = self.take_until(|byte| [byte] == quote);
        if self.take(1).is_empty() { Err(self.syntax_error()) } else { Ok(text) }
    }

    /// Takes a name or a number, which may have punctuation but for some delimiters.
    pub(crate) fn token(&mut self, delimiters: &[u8]) -> Result<Cow<'a, [u8]>, Reply> {
        self.peek();
        match self.take_until(|byte| byte.is_ascii_whitespace() || delimiters.contains(&byte)) {
            [] => Err(self.syntax_error()),
            token => Ok(terms::unescape(token)),
        }
    }

    /// Takes `$name`, if it follows, and returns the value of that parameter.
    pub(crate) fn parameter(&mut self) -> Result<Option<&'a [u8]>, Reply> {
        if !self.accept("$") {
            return Ok(None);
        }
        let name = self.take(terms::word_length(self.rest));
        let missing = || Reply::error(format!("No such parameter `{}`", shown(name)));
        let value = *self.parameters.get(name).ok_or_else(missing)?;
        self.expansion += value.len();
        check_limit(
            "the size of the used parameters in bytes",
            self.expansion,
            EXPANSION_BYTES_MAX,
        )?;
        Ok(Some(value))
    }

    /// Takes a parameter or a token.
    pub(crate) fn value(&mut self) -> Result<Cow<'a, [u8]>, Reply> {
        self.parameter()?.map_or_else(|| self.token(b"[](){};,|"), |value| Ok(value.into()))
    }

    /// Takes `=>{ $name: value; ... }`, if it follows. `set` gets each name in upper case.
    pub(super) fn attributes(
        &mut self,
        mut set: impl FnMut(&str, &[u8]) -> Result<(), Reply>,
    ) -> Result<(), Reply> {
        if !self.accept_all(&["=>", "{"]) {
            return Ok(());
        }
        while !self.accept("}") {
            self.expect("$")?;
            let name = shown(&self.token(b":")?).to_ascii_uppercase();
            self.expect(":")?;
            set(&name, &self.value()?)?;
            self.accept(";");
        }
        Ok(())
    }

    pub(crate) fn syntax_error(&self) -> Reply {
        let near = self.rest.trim_ascii_start().split(u8::is_ascii_whitespace).next();
        self.error("Syntax error", near.unwrap_or_default())
    }

    pub(crate) fn error(&self, problem: &str, near: &[u8]) -> Reply {
        let offset = self.length - self.rest.len();
        Reply::error(format!("{problem} at offset {offset} near {}", shown(near)))
    }
}

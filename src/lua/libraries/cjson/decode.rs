//! `cjson.decode`: recursive descent parser that builds Lua values.

use mlua::{Table, Value};

use super::ARRAY_MARK;
use super::lexer::{Lexer, Token};
use super::settings::{Settings, Switch};
use crate::libraries::native::{Call, Error, MAX_DEPTH, Result, STEPS_PER_VALUE, until_nul};

pub(super) fn decode(call: &Call<'_>, settings: &Settings) -> Result<Value> {
    let text = call.bytes(1)?;
    if let [0, _, ..] | [_, 0, ..] = *text {
        return Err(Error::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.budget.spend(text.len())?;
    let lexer = Lexer::new(until_nul(&text), settings.decode_invalid_numbers == Switch::On);
    let array_metatable = match settings.marks_arrays {
        Switch::On => Some(call.lua.create_table_from([(ARRAY_MARK, true)])?),
        _ => None,
    };
    let mut parser = JsonParser {
        call,
        lexer,
        array_metatable,
        max_depth: settings.decode_max_depth.min(MAX_DEPTH),
    };
    let first = parser.lexer.next_token();
    let value = parser.value(&first, 0)?;
    parser.require(&Token::End, "the end")?;
    Ok(value)
}

struct JsonParser<'a> {
    call: &'a Call<'a>,
    lexer: Lexer<'a>,
    array_metatable: Option<Table>,
    max_depth: usize,
}

impl JsonParser<'_> {
    /// Parses the value that begins with the token just read.
    fn value(&mut self, token: &Token<'_>, depth: usize) -> Result<Value> {
        self.call.budget.spend(STEPS_PER_VALUE)?;
        match token {
            Token::String(bytes) => self.call.new_string(bytes),
            Token::Number(numeral) => self.number(numeral).map(Value::Number),
            Token::Boolean(boolean) => Ok(Value::Boolean(*boolean)),
            Token::Null => Ok(Value::NULL),
            Token::ObjectBegin => self.object(depth + 1).map(Value::Table),
            Token::ArrayBegin => self.array(depth + 1).map(Value::Table),
            _ => Err(self.unexpected(token, "value")),
        }
    }

    fn number(&self, numeral: &[u8]) -> Result<f64> {
        if let Ok(Ok(number)) = str::from_utf8(numeral).map(str::parse) {
            return Ok(number);
        }
        // Lua calls `strtod`, which also knows the hexadecimal forms.
        let number = self.call.lua.coerce_number(self.call.new_string(numeral)?)?;
        number.ok_or_else(|| self.unexpected(&Token::Invalid("invalid number"), "value"))
    }

    fn array(&mut self, depth: usize) -> Result<Table> {
        let table = self.new_table(depth)?;
        if self.array_metatable.is_some() {
            table.set_metatable(self.array_metatable.clone())?;
        }
        let mut length = 0;
        self.list(&Token::ArrayEnd, "comma or array end", |parser, first| {
            length += 1;
            Ok(table.raw_seti(length, parser.value(first, depth)?)?)
        })?;
        Ok(table)
    }

    fn object(&mut self, depth: usize) -> Result<Table> {
        let table = self.new_table(depth)?;
        self.list(&Token::ObjectEnd, "comma or object end", |parser, first| {
            let Token::String(key) = first else {
                return Err(parser.unexpected(first, "object key string"));
            };
            parser.require(&Token::Colon, "colon")?;
            let token = parser.lexer.next_token();
            let value = parser.value(&token, depth)?;
            Ok(table.raw_set(parser.call.new_string(key)?, value)?)
        })?;
        Ok(table)
    }

    /// Parses comma-separated elements up to `end`. `element` receives the first token of each.
    fn list(
        &mut self,
        end: &Token<'_>,
        expected: &str,
        mut element: impl FnMut(&mut Self, &Token<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut first = self.lexer.next_token();
        if first == *end {
            return Ok(());
        }
        loop {
            element(self, &first)?;
            match self.lexer.next_token() {
                Token::Comma => first = self.lexer.next_token(),
                token if token == *end => return Ok(()),
                token => return Err(self.unexpected(&token, expected)),
            }
        }
    }

    fn new_table(&self, depth: usize) -> Result<Table> {
        if depth > self.max_depth {
            let position = self.lexer.position();
            let error = if depth > MAX_DEPTH { Error::Limit } else { Error::Message };
            return Err(error(format!(
                "Found too many nested data structures ({depth}) at character {position}"
            )));
        }
        Ok(self.call.lua.create_table()?)
    }

    fn require(&mut self, wanted: &Token<'_>, expected: &str) -> Result<()> {
        let token = self.lexer.next_token();
        if token == *wanted { Ok(()) } else { Err(self.unexpected(&token, expected)) }
    }

    fn unexpected(&self, token: &Token<'_>, expected: &str) -> Error {
        let (found, position) = (token.name(), self.lexer.position());
        Error::message(format!("Expected {expected} but found {found} at character {position}"))
    }
}

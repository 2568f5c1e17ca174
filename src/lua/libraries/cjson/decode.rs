//! `cjson.decode`: recursive descent parser that builds Lua values.

use mlua::Value;

use super::ARRAY_MARK;
use super::lexer::{Lexer, Token};
use super::settings::{Settings, Switch};
use crate::libraries::native::{Call, Error, MAX_DEPTH, Result, STEPS_PER_VALUE, until_nul};
use crate::vm::stack::{Slot, Stack};

pub(super) fn decode(call: &Call<'_>, settings: &Settings) -> Result<Value> {
    let text = call.bytes(1)?;
    if let [0, _, ..] | [_, 0, ..] = *text {
        return Err(Error::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    call.budget.spend(text.len())?;
    let lexer = Lexer::new(until_nul(&text), settings.decode_invalid_numbers == Switch::On);
    Stack::convert(call.lua, &Value::Nil, |stack| {
        let array_metatable = (settings.marks_arrays == Switch::On).then(|| {
            stack.push_table(0);
            stack.push_boolean(true);
            stack.set_field(-2, ARRAY_MARK);
            stack.top()
        });
        let max_depth = settings.decode_max_depth.min(MAX_DEPTH);
        let mut parser = JsonParser { call, stack, lexer, array_metatable, max_depth };
        let first = parser.lexer.next_token();
        parser.value(&first, 0)?;
        parser.require(&Token::End, "the end")
    })
}

struct JsonParser<'a, 's> {
    call: &'a Call<'a>,
    stack: &'a mut Stack<'s>,
    lexer: Lexer<'a>,
    array_metatable: Option<Slot>,
    max_depth: usize,
}

impl JsonParser<'_, '_> {
    /// Pushes the value that begins with the token just read.
    fn value(&mut self, token: &Token<'_>, depth: usize) -> Result<()> {
        self.call.budget.spend(STEPS_PER_VALUE)?;
        match token {
            Token::String(bytes) => self.string(bytes)?,
            Token::Number(numeral) => self.number(numeral)?,
            Token::Boolean(boolean) => self.stack.push_boolean(*boolean),
            Token::Null => self.stack.push_null(),
            Token::ObjectBegin => self.object(depth + 1)?,
            Token::ArrayBegin => self.array(depth + 1)?,
            _ => return Err(self.unexpected(token, "value")),
        }
        Ok(())
    }

    fn string(&mut self, bytes: &[u8]) -> Result<()> {
        self.call.budget.spend(STEPS_PER_VALUE + bytes.len())?;
        self.stack.push_string(bytes);
        Ok(())
    }

    fn number(&mut self, numeral: &[u8]) -> Result<()> {
        let mut number = str::from_utf8(numeral).ok().and_then(|text| text.parse().ok());
        if number.is_none() {
            // Lua calls `strtod`, which also knows the hexadecimal forms.
            self.string(numeral)?;
            number = self.stack.number(-1);
            self.stack.pop(1);
        }
        let invalid = || self.unexpected(&Token::Invalid("invalid number"), "value");
        let number = number.ok_or_else(invalid)?;
        self.stack.push_number(number);
        Ok(())
    }

    fn array(&mut self, depth: usize) -> Result<()> {
        let table = self.new_table(depth)?;
        if let Some(metatable) = self.array_metatable {
            self.stack.push_copy(metatable);
            self.stack.set_metatable(table);
        }
        let mut length = 0;
        self.list(&Token::ArrayEnd, "comma or array end", |parser, first| {
            length += 1;
            parser.value(first, depth).map(|()| parser.stack.set_item(table, length))
        })
    }

    fn object(&mut self, depth: usize) -> Result<()> {
        let table = self.new_table(depth)?;
        self.list(&Token::ObjectEnd, "comma or object end", |parser, first| {
            let Token::String(key) = first else {
                return Err(parser.unexpected(first, "object key string"));
            };
            parser.string(key)?;
            parser.require(&Token::Colon, "colon")?;
            let token = parser.lexer.next_token();
            parser.value(&token, depth).map(|()| parser.stack.set(table))
        })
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

    fn new_table(&mut self, depth: usize) -> Result<Slot> {
        if depth > self.max_depth {
            let position = self.lexer.position();
            let error = if depth > MAX_DEPTH { Error::Limit } else { Error::Message };
            return Err(error(format!(
                "Found too many nested data structures ({depth}) at character {position}"
            )));
        }
        self.stack.push_table(0);
        Ok(self.stack.top())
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

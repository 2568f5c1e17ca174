//! Recursive-descent parser for expressions.
//!
//! ```text
//! expression = unary (operator unary)*        see `OPERATORS`
//! unary      = ("!" | "-" | "+") unary | primary ["^" unary]
//! primary    = "(" expression ")" | "@" name | "$" name | number | text | "NULL"
//!            | function "(" expression ("," expression)* ")"
//! ```

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::functions::Function;
use super::{Expression, Instruction, Operator};
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::query::input::Input;
use crate::keyspace::search::terms;
use crate::keyspace::search::words::{check_limit, shown};

const BYTES_MAX: usize = 1 << 20;
const OPERATIONS_MAX: usize = 65_536;
const DEPTH_MAX: usize = 128;

/// The binary operators with their precedence. No symbol comes after a prefix of itself.
const OPERATORS: [(&str, u8, Operator); 13] = [
    ("||", 0, Operator::Or),
    ("&&", 1, Operator::And),
    ("==", 2, Operator::Equal),
    ("!=", 2, Operator::NotEqual),
    ("<=", 2, Operator::Compare(Ordering::is_le)),
    (">=", 2, Operator::Compare(Ordering::is_ge)),
    ("<", 2, Operator::Compare(Ordering::is_lt)),
    (">", 2, Operator::Compare(Ordering::is_gt)),
    ("+", 3, Operator::Arithmetic(|x, y| x + y)),
    ("-", 3, Operator::Arithmetic(|x, y| x - y)),
    ("*", 4, MULTIPLY),
    ("/", 4, Operator::Arithmetic(|x, y| x / y)),
    ("%", 4, Operator::Arithmetic(libm::fmod)),
];
const MULTIPLY: Operator = Operator::Arithmetic(|x, y| x * y);

/// The size of a request's expressions so far, including the parameters that they use.
#[derive(Debug, Default)]
pub(crate) struct ExpressionSize {
    bytes: usize,
    operations: usize,
}

impl ExpressionSize {
    fn add_bytes(&mut self, bytes: usize) -> Result<(), Reply> {
        self.bytes += bytes;
        check_limit("the length of the expressions in bytes", self.bytes, BYTES_MAX)
    }
}

/// `resolve` looks up the name of a property.
pub(crate) fn parse<P>(
    text: &[u8],
    parameters: &BTreeMap<&[u8], &[u8]>,
    size: &mut ExpressionSize,
    resolve: &mut dyn FnMut(&[u8]) -> Result<P, Reply>,
) -> Result<Expression<P>, Reply> {
    size.add_bytes(text.len())?;
    let input = Input::new(text, parameters);
    let mut parser = ExpressionParser { input, size, resolve, depth: 0, output: Vec::new() };
    parser.expression(0)?;
    match parser.input.peek() {
        None => Ok(Expression(parser.output)),
        Some(_) => Err(parser.input.syntax_error()),
    }
}

struct ExpressionParser<'a, P> {
    input: Input<'a>,
    size: &'a mut ExpressionSize,
    resolve: &'a mut dyn FnMut(&[u8]) -> Result<P, Reply>,
    depth: usize,
    output: Vec<Instruction<P>>,
}

impl<'a, P> ExpressionParser<'a, P> {
    fn emit(&mut self, operation: Instruction<P>) -> Result<(), Reply> {
        self.output.push(operation);
        self.size.operations += 1;
        check_limit("the number of operators and operands", self.size.operations, OPERATIONS_MAX)
    }

    /// Parses operands that are joined by operators whose precedence is at least `lowest`.
    fn expression(&mut self, lowest: u8) -> Result<(), Reply> {
        self.unary()?;
        while let Some((_, precedence, operator)) =
            OPERATORS.iter().find(|(symbol, it, _)| *it >= lowest && self.input.accept(symbol))
        {
            self.expression(precedence + 1)?;
            self.emit(Instruction::Binary(*operator))?;
        }
        Ok(())
    }

    fn unary(&mut self) -> Result<(), Reply> {
        check_limit("the nesting of the expression", self.depth, DEPTH_MAX)?;
        self.depth += 1;
        if self.input.accept("!") {
            self.unary()?;
            self.emit(Instruction::Not)?;
        } else if let Some(b'-' | b'+') = self.input.peek() {
            let sign = if self.input.take(1) == b"-" { -1.0 } else { 1.0 };
            self.emit(Instruction::Number(sign))?;
            self.unary()?;
            self.emit(Instruction::Binary(MULTIPLY))?;
        } else {
            let operation = self.primary()?;
            operation.map_or(Ok(()), |operation| self.emit(operation))?;
            if self.input.accept("^") {
                self.unary()?;
                self.emit(Instruction::Binary(Operator::Arithmetic(libm::pow)))?;
            }
        }
        self.depth -= 1;
        Ok(())
    }

    /// Parses a primary. Returns its final operation for the caller to emit, or `None` after
    /// `(...)`.
    fn primary(&mut self) -> Result<Option<Instruction<P>>, Reply> {
        if self.input.accept("(") {
            self.expression(0)?;
            return self.input.expect(")").map(|()| None);
        }
        Ok(Some(if self.input.accept("@") {
            let name = terms::unescape(self.word()?);
            Instruction::Property((self.resolve)(&name)?)
        } else if let Some(value) = self.input.parameter()? {
            self.size.add_bytes(value.len())?;
            Instruction::Text(value.to_vec())
        } else if let Some(b'"' | b'\'') = self.input.peek() {
            Instruction::Text(terms::unescape(self.input.quoted()?).into_owned())
        } else if let Some(b'0'..=b'9' | b'.') = self.input.peek() {
            self.number()?
        } else {
            let name = shown(self.word()?).to_ascii_lowercase();
            match name.as_str() {
                _ if self.input.accept("(") => self.call(&name)?,
                "null" => Instruction::Null,
                "inf" => Instruction::Number(f64::INFINITY),
                _ => return Err(self.input.error("Unknown symbol", name.as_bytes())),
            }
        }))
    }

    fn word(&mut self) -> Result<&'a [u8], Reply> {
        match self.input.take(terms::word_length(self.input.rest)) {
            [] => Err(self.input.syntax_error()),
            word => Ok(word),
        }
    }

    fn number(&mut self) -> Result<Instruction<P>, Reply> {
        let text = self.input.rest;
        let continues = |at: &usize| match text[*at] {
            b'+' | b'-' => matches!(text[at - 1], b'e' | b'E'),
            byte => byte.is_ascii_alphanumeric() || byte == b'.',
        };
        let digits = self.input.take((0..text.len()).take_while(continues).count());
        let number = double::parse(digits).ok_or_else(|| self.input.error("Bad number", digits))?;
        Ok(Instruction::Number(number))
    }

    fn call(&mut self, name: &str) -> Result<Instruction<P>, Reply> {
        let ((function, arity), mut count) = (Function::find(name)?, 0);
        while !self.input.accept(")") {
            if count > 0 {
                self.input.expect(",")?;
            }
            self.expression(0)?;
            count += 1;
        }
        if !arity.contains(&count) {
            return Err(Reply::error(format!("Function '{name}' cannot take {count} arguments")));
        }
        Ok(Instruction::Call(function, count))
    }
}

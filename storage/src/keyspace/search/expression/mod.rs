//! The expressions of FT.AGGREGATE's APPLY and FILTER.
//!
//! An expression is a program for a stack machine, so a long one needs no recursion.

mod functions;
pub(crate) mod parser;
pub(crate) mod value;

use std::cmp::Ordering;

use crate::keyspace::primitives::reply::Reply;
use functions::Function;
use value::Value;

/// Operations in postfix order. `P` identifies a property of a row.
#[derive(Debug)]
pub(crate) struct Expression<P>(Vec<Instruction<P>>);

#[derive(Debug)]
enum Instruction<P> {
    Number(f64),
    Text(Vec<u8>),
    Null,
    Property(P),
    Not,
    Binary(Operator),
    /// A function call, with its number of arguments.
    Call(Function, usize),
}

#[derive(Clone, Copy, Debug)]
enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Compare(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

/// The row on which an expression is evaluated.
pub(crate) trait Scope<'a, P> {
    fn get(&self, property: &'a P) -> Result<Value<'a>, Reply>;

    /// Counts the work on some bytes of values, while the evaluation holds `held` bytes.
    fn charge(&self, bytes: usize, held: usize) -> Result<(), Reply>;
}

impl<P> Expression<P> {
    /// Returns the number of operators and operands.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the total bytes of the string literals, or `None` if a result can far exceed its
    /// inputs.
    pub(crate) fn added_bytes(&self) -> Option<usize> {
        let bytes = self.0.iter().map(|operation| match operation {
            Instruction::Text(text) => Some(text.len()),
            Instruction::Call(Function::Format | Function::Split, _) => None,
            _ => Some(0),
        });
        bytes.sum()
    }

    /// Returns the property, if the expression consists only of one property.
    pub(crate) fn property(&self) -> Option<&P> {
        if let [Instruction::Property(property)] = &self.0[..] { Some(property) } else { None }
    }

    pub(crate) fn evaluate<'a>(&'a self, scope: &impl Scope<'a, P>) -> Result<Value<'a>, Reply> {
        let (mut stack, mut held): (Vec<Value<'a>>, _) = (Vec::new(), 0);
        for operation in &self.0 {
            let start = stack.len()
                - match operation {
                    Instruction::Not => 1,
                    Instruction::Binary(_) => 2,
                    Instruction::Call(_, count) => *count,
                    _ => 0,
                };
            let operands = &stack[start..];
            let result = match operation {
                Instruction::Number(number) => (*number).into(),
                Instruction::Text(text) => Value::Text(text.into()),
                Instruction::Null => Value::Null,
                Instruction::Property(property) => scope.get(property)?,
                Instruction::Not => (!operands[0].is_true()).into(),
                Instruction::Binary(operator) => operator.apply(&operands[0], &operands[1]),
                Instruction::Call(function, _) => {
                    let bytes = function.result_bytes(operands);
                    scope.charge(bytes, held + bytes)?;
                    function.call(operands)
                }
            };
            let bytes = result.bytes();
            held = held + bytes - stack.drain(start..).map(|it| it.bytes()).sum::<usize>();
            scope.charge(bytes, held)?;
            stack.push(result);
        }
        Ok(stack.pop().expect("an expression has one result"))
    }
}

impl Operator {
    fn apply<'a>(self, left: &Value<'_>, right: &Value<'_>) -> Value<'a> {
        let is_equal = || match (left, right) {
            (Value::Null, Value::Null) => true,
            _ => left.compare(right).is_some_and(Ordering::is_eq),
        };
        match self {
            Self::Or => (left.is_true() || right.is_true()).into(),
            Self::And => (left.is_true() && right.is_true()).into(),
            Self::Equal => is_equal().into(),
            Self::NotEqual => (!is_equal()).into(),
            Self::Compare(holds) => left.compare(right).is_some_and(holds).into(),
            Self::Arithmetic(apply) => {
                left.number().zip(right.number()).map(|(left, right)| apply(left, right)).into()
            }
        }
    }
}

//! The values of properties and expressions.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::rc::Rc;

use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::{Reply, shortest_text, significant};
use crate::keyspace::search::terms;

/// The significant digits of a computed number in a reply, as in Redis.
pub(crate) const DIGITS: usize = 12;

/// The value of a property or an expression. Values sort by variant, and then by content.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value<'a> {
    Number(Number),
    Text(Cow<'a, [u8]>),
    /// Numbers and texts.
    List(Rc<[Value<'a>]>),
    Null,
}

/// A double that is not NaN.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Number(f64);

impl Eq for Number {}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        terms::number(self.0).cmp(&terms::number(other.0))
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl From<f64> for Value<'_> {
    fn from(number: f64) -> Self {
        if number.is_nan() { Self::Null } else { Self::Number(Number(number + 0.0)) }
    }
}

impl From<bool> for Value<'_> {
    fn from(is_true: bool) -> Self {
        f64::from(u8::from(is_true)).into()
    }
}

impl From<Vec<u8>> for Value<'_> {
    fn from(mut text: Vec<u8>) -> Self {
        // Only the length counts toward the working memory.
        text.shrink_to_fit();
        Self::Text(text.into())
    }
}

impl<T: Into<Self>> From<Option<T>> for Value<'_> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, T::into)
    }
}

impl Value<'_> {
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Number(Number(number)) => Some(*number),
            Self::Text(text) => double::parse(text),
            Self::List(_) | Self::Null => None,
        }
    }

    pub(super) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(Number(number)) => Some(rounded_text(*number).into_bytes().into()),
            Self::Text(text) => Some(Cow::Borrowed(text)),
            Self::List(_) | Self::Null => None,
        }
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Number(Number(number)) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.is_empty(),
            Self::Null => false,
        }
    }

    /// Returns the elements of a list, or else the value itself.
    pub(crate) fn elements(&self) -> &[Self] {
        if let Self::List(list) = self { list } else { std::slice::from_ref(self) }
    }

    /// Compares the operands of an operator. Values of different types have no order.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Number(_), _) | (_, Self::Number(_)) => {
                self.number()?.partial_cmp(&other.number()?)
            }
            (Self::Text(_), Self::Text(_)) | (Self::List(_), Self::List(_)) => {
                Some(self.cmp(other))
            }
            _ => None,
        }
    }

    /// Returns its working memory, as if it shared nothing. It is the same on every platform.
    pub(crate) fn bytes(&self) -> usize {
        32 + match self {
            Self::Text(text) => text.len(),
            Self::List(list) => list.iter().map(Self::bytes).sum(),
            Self::Number(_) | Self::Null => 0,
        }
    }

    pub(crate) fn reply(&self, is_rounded: bool) -> Reply {
        match self {
            Self::Number(Number(number)) if is_rounded => Reply::bulk(rounded_text(*number)),
            Self::Number(Number(number)) => Reply::bulk(shortest_text(*number)),
            Self::Text(text) => Reply::bulk(text),
            Self::List(list) => Reply::Array(list.iter().map(|it| it.reply(is_rounded)).collect()),
            Self::Null => Reply::Null,
        }
    }
}

fn rounded_text(number: f64) -> String {
    let is_integer = number.trunc() == number && number.abs() < i64::MAX as f64;
    if is_integer { (number as i64).to_string() } else { significant(number, DIGITS).to_string() }
}

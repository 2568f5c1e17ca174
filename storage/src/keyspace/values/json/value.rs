//! A JSON value. Integers are kept apart from floats, so that no digit changes.

use std::cmp::Ordering;

use super::array::Array;
use super::object::Object;
use super::string::JsonString;
use super::tree::Entry;
use crate::keyspace::values::footprint::{self, JSON_VALUE};
use crate::keyspace::values::relocation::Relocation;

/// A JSON value. A clone takes O(1). An integer never equals a float.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Json {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    /// An integer above `i64::MAX`.
    Uint(u64),
    /// Always finite.
    Float(f64),
    Str(JsonString),
    Array(Array),
    Object(Object),
}

// The footprints assume this size.
const _: () = assert!(size_of::<Json>() == 16);

impl Json {
    /// Returns a float, if it is finite.
    pub(crate) fn float(value: f64) -> Option<Self> {
        value.is_finite().then_some(Self::Float(value))
    }

    pub(crate) fn as_integer(&self) -> Option<i128> {
        match self {
            Self::Int(value) => Some((*value).into()),
            Self::Uint(value) => Some((*value).into()),
            _ => None,
        }
    }

    /// Returns the value of any number, rounded if necessary.
    pub(crate) fn as_f64(&self) -> Option<f64> {
        match self {
            Self::Int(value) => Some(*value as f64),
            Self::Uint(value) => Some(*value as f64),
            Self::Float(value) => Some(*value),
            _ => None,
        }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::Str(text) = self { Some(text) } else { None }
    }

    /// Returns the name of its type, as JSON.TYPE does.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Int(_) => "integer",
            Self::Uint(_) | Self::Float(_) => "number",
            Self::Str(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    /// Returns the bytes that count toward the memory limit, in O(1). A subtree counts wherever it
    /// occurs, because loading a snapshot ends its sharing.
    pub(crate) fn footprint(&self) -> usize {
        JSON_VALUE
            + match self {
                Self::Str(text) => footprint::json_string(text.len()),
                Self::Array(array) => array.footprint(),
                Self::Object(object) => object.footprint(),
                _ => 0,
            }
    }

    /// Returns an upper bound of the number of values in it, itself included, in O(1).
    pub(crate) fn weight(&self) -> usize {
        self.footprint() / JSON_VALUE
    }

    /// Returns its levels of arrays and objects. It visits every value.
    pub(crate) fn depth(&self) -> usize {
        match self {
            Self::Array(_) | Self::Object(_) => {
                1 + self.children().map(Self::depth).max().unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// Returns the elements of an array, or the values of an object's members.
    pub(crate) fn children(&self) -> impl Iterator<Item = &Self> {
        let mut elements = if let Self::Array(array) = self { Some(array.iter()) } else { None };
        let mut members = if let Self::Object(object) = self { Some(object.iter()) } else { None };
        std::iter::from_fn(move || match &mut elements {
            Some(elements) => elements.next(),
            None => members.as_mut()?.next().map(|(_, value)| value),
        })
    }

    /// Returns the children of two versions of a container, skipping most that are in both. If one
    /// is an edited clone of the other, the time is proportional to the size of the edit.
    pub(crate) fn changed_children(versions: [&Self; 2]) -> [Vec<&Self>; 2] {
        let [mut old, mut new] = match versions {
            [Self::Array(old), Self::Array(new)] => Array::unshared([old, new]),
            [Self::Object(old), Self::Object(new)] => Object::unshared([old, new]),
            _ => versions.map(|version| version.children().collect()),
        };
        while old.last().zip(new.last()).is_some_and(|(old, new)| old.is_same(new)) {
            old.pop();
            new.pop();
        }
        let start = old.iter().zip(&new).take_while(|(old, new)| old.is_same(new)).count();
        [old.split_off(start), new.split_off(start)]
    }

    /// Changes the descendant at a location that a path has selected.
    pub(crate) fn edit_at(&mut self, location: &[u32], change: &mut dyn FnMut(&mut Self)) {
        let [first, rest @ ..] = location else { return change(self) };
        let descend = |child: &mut Self| child.edit_at(rest, change);
        match self {
            Self::Array(array) => array.edit(*first as usize, descend),
            Self::Object(object) => object.edit(*first as usize, descend),
            _ => unreachable!("a scalar has no children"),
        }
    }

    /// Orders two numbers exactly, or two strings by their bytes.
    pub(crate) fn compare(&self, other: &Self) -> Option<Ordering> {
        if let (Self::Str(one), Self::Str(other)) = (self, other) {
            return Some(one.as_str().cmp(other));
        }
        let rounded = self.as_f64()?.partial_cmp(&other.as_f64()?)?;
        // A float that equals a rounded integer is whole, and converts without loss.
        let exact = |number: &Self| number.as_integer().or(number.as_f64().map(|it| it as i128));
        Some(rounded.then_with(|| exact(self).cmp(&exact(other))))
    }

    /// Returns whether two values are the same allocation or equal scalars, in O(1).
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Str(one), Self::Str(other)) => one.is_same(other),
            (Self::Array(one), Self::Array(other)) => one.is_same(other),
            (Self::Object(one), Self::Object(other)) => one.is_same(other),
            _ => self == other,
        }
    }
}

impl Entry for Json {
    fn footprint(&self) -> usize {
        self.footprint()
    }

    fn relocate(&mut self, relocation: &mut Relocation) {
        if relocation.enter(JSON_VALUE) {
            relocation.pass(JSON_VALUE);
        }
        match self {
            Self::Str(text) => text.relocate(relocation),
            Self::Array(array) => array.relocate(relocation),
            Self::Object(object) => object.relocate(relocation),
            _ => {}
        }
    }
}

impl From<u64> for Json {
    fn from(value: u64) -> Self {
        i64::try_from(value).map_or(Self::Uint(value), Self::Int)
    }
}

impl From<String> for Json {
    fn from(text: String) -> Self {
        Self::Str(text.into())
    }
}

impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::Str(text.into())
    }
}

impl From<Array> for Json {
    fn from(array: Array) -> Self {
        Self::Array(array)
    }
}

impl From<Object> for Json {
    fn from(object: Object) -> Self {
        Self::Object(object)
    }
}

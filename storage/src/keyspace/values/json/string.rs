//! The text of a JSON string. A short one needs no allocation, and a clone shares a long one.

use std::ops::Deref;

use lean_string::LeanStr;
use triomphe::Arc;

use super::tree;
use crate::keyspace::values::footprint;
use crate::keyspace::values::relocation::{self, Relocation};

/// A [`LeanStr`] holds this many bytes without an allocation.
const INLINE_BYTES_MAX: usize = size_of::<LeanStr>();

/// A string. Its length decides its variant, so equal strings have the same one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum JsonString {
    Inline(LeanStr),
    /// The reference count has a block of its own. In front of the text, it would push common
    /// lengths such as 1,024 into the allocator's next size class.
    Shared(Arc<String>),
}

impl JsonString {
    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Inline(text) => text,
            Self::Shared(text) => text,
        }
    }

    pub(crate) fn push_str(&mut self, suffix: &str) {
        let Self::Shared(text) = self else {
            return *self = [self.as_str(), suffix].concat().into();
        };
        let text = Arc::make_mut(text);
        if text.capacity() - text.len() < suffix.len() {
            // The memory limit counts an eighth more than the length.
            text.reserve_exact(suffix.len() + text.len() / 8);
        }
        text.push_str(suffix);
    }

    /// Returns whether two strings are the same allocation, or are short and equal.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Shared(one), Self::Shared(other)) => Arc::ptr_eq(one, other),
            _ => self == other,
        }
    }

    pub(super) fn relocate(&mut self, relocation: &mut Relocation) {
        let footprint = footprint::json_string(self.len());
        match self {
            Self::Inline(_) if relocation.enter(footprint) => relocation.pass(footprint),
            Self::Inline(_) => {}
            Self::Shared(text) => {
                let Some(text) = tree::enter(text, footprint, relocation) else { return };
                if text.len() <= relocation::BYTES_MAX {
                    relocation.charge(text.len());
                    *text = text.as_str().to_owned();
                }
                relocation.pass(footprint);
            }
        }
    }
}

impl Deref for JsonString {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl From<String> for JsonString {
    fn from(text: String) -> Self {
        match text.len() {
            ..=INLINE_BYTES_MAX => Self::Inline(text.as_str().into()),
            _ => Self::Shared(Arc::new(text)),
        }
    }
}

impl From<&str> for JsonString {
    fn from(text: &str) -> Self {
        match text.len() {
            ..=INLINE_BYTES_MAX => Self::Inline(text.into()),
            _ => text.to_owned().into(),
        }
    }
}

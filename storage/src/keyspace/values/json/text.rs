//! Prints JSON values as Redis does: floats with the fewest digits that parse back, and always
//! with a fraction or an exponent.

use std::io::{self, Write};

use serde::Serialize;

use super::error::JsonError;
use super::value::Json;

/// Returns the compact text of a value.
pub(crate) fn to_text(value: &Json) -> Vec<u8> {
    to_text_within(value, usize::MAX).expect("the length is not limited")
}

/// As [`to_text`], and stops at a length.
pub(crate) fn to_text_within(value: &Json, bytes_max: usize) -> Result<Vec<u8>, JsonError> {
    let mut printer = Printer::new(Layout::default(), bytes_max);
    printer.value(value)?;
    Ok(printer.finish())
}

/// The white space of JSON.GET.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Layout<'a> {
    /// At the start of a line, once per level.
    pub(crate) indent: &'a [u8],
    /// Before each child, and after the last.
    pub(crate) newline: &'a [u8],
    /// After the colon of a member.
    pub(crate) space: &'a [u8],
}

/// Builds a text of limited length.
#[derive(Debug)]
pub(crate) struct Printer<'a> {
    output: TextOutput,
    layout: Layout<'a>,
    depth: usize,
}

#[derive(Debug)]
struct TextOutput {
    text: Vec<u8>,
    bytes_max: usize,
}

impl Write for TextOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() > self.bytes_max - self.text.len() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

type Printed = Result<(), JsonError>;

impl<'a> Printer<'a> {
    pub(crate) fn new(layout: Layout<'a>, bytes_max: usize) -> Self {
        Self { output: TextOutput { text: Vec::new(), bytes_max }, layout, depth: 0 }
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.output.text.shrink_to_fit();
        self.output.text
    }

    pub(crate) fn value(&mut self, value: &Json) -> Printed {
        match value {
            Json::Null => self.raw(b"null"),
            Json::Bool(value) => self.scalar(value),
            Json::Int(value) => self.scalar(value),
            Json::Uint(value) => self.scalar(value),
            Json::Float(value) => self.float(*value),
            Json::Str(text) => self.scalar(text.as_str()),
            Json::Array(array) => self.array(array.iter()),
            Json::Object(object) => self.object(object.iter(), Self::value),
        }
    }

    pub(crate) fn array<'v>(&mut self, elements: impl IntoIterator<Item = &'v Json>) -> Printed {
        self.container(*b"[]", elements, Self::value)
    }

    /// Prints an object whose values `print` prints.
    pub(crate) fn object<'n, T>(
        &mut self,
        members: impl IntoIterator<Item = (&'n str, T)>,
        print: impl Fn(&mut Self, T) -> Printed,
    ) -> Printed {
        self.container(*b"{}", members, |printer, (name, value)| {
            printer.scalar(name)?;
            printer.raw(b":")?;
            printer.raw(printer.layout.space)?;
            print(printer, value)
        })
    }

    fn container<T>(
        &mut self,
        [opening, closing]: [u8; 2],
        children: impl IntoIterator<Item = T>,
        print: impl Fn(&mut Self, T) -> Printed,
    ) -> Printed {
        self.raw(&[opening])?;
        self.depth += 1;
        let mut is_empty = true;
        for child in children {
            if !std::mem::take(&mut is_empty) {
                self.raw(b",")?;
            }
            self.new_line()?;
            print(self, child)?;
        }
        self.depth -= 1;
        if !is_empty {
            self.new_line()?;
        }
        self.raw(&[closing])
    }

    fn new_line(&mut self) -> Printed {
        let Layout { indent, newline, .. } = self.layout;
        if newline.is_empty() && indent.is_empty() {
            return Ok(());
        }
        self.raw(newline)?;
        let levels = if indent.is_empty() { 0 } else { self.depth };
        (0..levels).try_for_each(|_| self.raw(indent))
    }

    /// Redis prints `1e21`, where newer versions of `serde_json` print `1e+21`.
    fn float(&mut self, value: f64) -> Printed {
        let start = self.output.text.len();
        self.scalar(&value)?;
        if let Some(sign) = self.output.text[start..].iter().position(|byte| *byte == b'+') {
            self.output.text.remove(start + sign);
        }
        Ok(())
    }

    fn scalar(&mut self, value: &(impl Serialize + ?Sized)) -> Printed {
        serde_json::to_writer(&mut self.output, value).map_err(|_| self.too_long())
    }

    fn raw(&mut self, bytes: &[u8]) -> Printed {
        self.output.write_all(bytes).map_err(|_| self.too_long())
    }

    fn too_long(&self) -> JsonError {
        JsonError::OutputTooLarge(self.output.bytes_max)
    }
}

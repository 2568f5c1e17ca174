//! Token-level search in Rust source. Comments, line breaks and trailing commas never affect a
//! match.

use std::ops::Range;

use anyhow::{Result, anyhow};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// A source file as a flat list of tokens.
pub struct Tokens<'a> {
    source: &'a str,
    /// The byte range of each token.
    tokens: Vec<Range<usize>>,
    /// The name of each function and the byte range of its body, braces included.
    functions: Vec<(String, Range<usize>)>,
}

impl<'a> Tokens<'a> {
    pub fn parse(source: &'a str) -> Result<Self> {
        let mut parsed = Self { source, tokens: Vec::new(), functions: Vec::new() };
        parsed.flatten(source.parse().map_err(|error| anyhow!("{error}"))?);
        Ok(parsed)
    }

    fn flatten(&mut self, stream: TokenStream) {
        let mut function = None;
        let mut previous = "";
        for tree in stream {
            let range = tree.span().byte_range();
            let text = &self.source[range.clone()];
            match tree {
                // The lexer keeps doc comments, as attributes.
                _ if text.starts_with("//") || text.starts_with("/*") => continue,
                TokenTree::Group(group) => {
                    if group.delimiter() == Delimiter::Brace {
                        self.functions.extend(function.take().map(|name| (name, range)));
                    }
                    self.tokens.push(group.span_open().byte_range());
                    self.flatten(group.stream());
                    self.tokens.push(group.span_close().byte_range());
                }
                _ => {
                    if previous == "fn" {
                        function = Some(text.to_owned());
                    } else if text == ";" {
                        function = None;
                    }
                    self.tokens.push(range);
                }
            }
            previous = text;
        }
    }

    /// Returns the body of each function called `name`.
    pub fn bodies(&self, name: &str) -> impl Iterator<Item = Range<usize>> {
        let named = self.functions.iter().filter(move |(function, _)| function == name);
        named.map(|(_, body)| body.clone())
    }

    /// Returns the body of the function called `name` that contains `code`.
    pub fn body_around(&self, name: &str, code: &Range<usize>) -> Option<Range<usize>> {
        self.bodies(name).find(|body| body.start < code.start && code.end < body.end)
    }

    /// Returns the byte range of every run of whole tokens that spells `pattern`.
    pub fn find(&self, pattern: &str) -> Vec<Range<usize>> {
        (0..self.tokens.len()).filter_map(|first| self.match_at(first, pattern.trim())).collect()
    }

    fn match_at(&self, first: usize, mut pattern: &str) -> Option<Range<usize>> {
        for token in &self.tokens[first..] {
            let text = &self.source[token.clone()];
            if text == "," && pattern.starts_with([')', ']', '}']) {
                continue;
            }
            pattern = pattern.strip_prefix(text)?.trim_start();
            if pattern.is_empty() {
                return Some(self.tokens[first].start..token.end);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn match_ignores_comments_and_formatting() {
        let source = "/// § g(a, b)\nfn f() { g(\n a, // g(a, b)\n b,\n ); \"g(a, b)\"; gg(a, b) }";
        let found = Tokens::parse(source).unwrap().find("g(a, b)");
        let found: Vec<_> = found.into_iter().map(|range| &source[range]).collect();
        assert_eq!(found, ["g(\n a, // g(a, b)\n b,\n )"]);
    }
}

//! The pages that users read from start to end stay short. The reference and the internals have no
//! limit. To shorten a page, move or delete text; do not compress its sentences.

use std::fs;

use crate::sources::{assert_none, files, root};

const README_WORDS_MAX: usize = 1_200;
const PAGE_WORDS_MAX: usize = 1_500;
/// The limit for the README and all limited pages together.
const TOTAL_WORDS_MAX: usize = 26_000;

#[test]
fn readme_and_guides_are_within_their_word_limits() {
    // Counts as `wc -w` does, including code blocks and the borders of tables.
    let words = |text: &str| text.split_whitespace().count();
    let readme = fs::read_to_string(root().join("README.md")).unwrap();
    let mut counts = vec![("README.md".to_owned(), words(&readme), README_WORDS_MAX)];
    for (page, text) in files(&["docs"], ".md") {
        if !page.starts_with("docs/reference/") && !page.starts_with("docs/internals/") {
            counts.push((page, words(&text), PAGE_WORDS_MAX));
        }
    }
    let total = counts.iter().map(|(_, count, _)| count).sum();
    counts.push(("the manual".to_owned(), total, TOTAL_WORDS_MAX));
    counts.retain(|(_, count, max)| count > max);
    assert_none(counts.iter().map(|(page, count, max)| format!("{page}: {count} words of {max}")));
}

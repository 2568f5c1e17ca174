//! Random queries, each with the matches and scores that docs/reference/search.md gives it.

use super::WORDS;
use super::documents::{Document, Schema};
use crate::keyspace_support::Random;
use crate::keyspace_support::ranking::{Scores, bm25, have_one_stem};
use crate::search::geo::metres;

pub(super) struct Queries<'a> {
    schema: &'a Schema,
    documents: &'a [Document],
    /// The words of each value of each TEXT field of each document.
    words: Vec<[Vec<Vec<String>>; 2]>,
    pub(super) is_verbatim: bool,
}

impl<'a> Queries<'a> {
    pub(super) fn new(schema: &'a Schema, documents: &'a [Document]) -> Self {
        let words = documents.iter().map(|it| [0, 1].map(|field| it.words(field).collect()));
        Self { schema, documents, words: words.collect(), is_verbatim: false }
    }

    /// Returns a query in parentheses, and its scores without the index's SCORE.
    pub(super) fn draw(&self, random: &mut Random, depth: usize) -> (String, Scores) {
        let (text, scores) = match random.below(if depth == 0 { 3 } else { 10 }) {
            0 => self.filter(random),
            1 | 2 => self.text(random),
            _ => self.operator(random, depth - 1),
        };
        (format!("({text})"), scores)
    }

    fn operator(&self, random: &mut Random, depth: usize) -> (String, Scores) {
        let ((left, first), (right, second)) = (self.draw(random, depth), self.draw(random, depth));
        let join = |join: &dyn Fn(Option<f64>, Option<f64>) -> Option<f64>| -> Scores {
            first.iter().zip(&second).map(|(one, other)| join(*one, *other)).collect()
        };
        let weight = random.pick(&[0.0, 0.3, 2.0]);
        match random.below(9) {
            0 => (format!("-{left}"), join(&|one, _| one.is_none().then_some(0.0))),
            1 => (format!("~{left}"), join(&|one, _| one.or(Some(0.0)))),
            2 => (format!("{left}=>{{$weight: {weight}}}"), join(&|one, _| Some(one? * weight))),
            3..6 => (format!("{left} {right}"), join(&|one, other| Some(one? + other?))),
            _ => (
                format!("{left} | {right}"),
                join(&|one, other| one.into_iter().chain(other).reduce(|sum, it| sum + it)),
            ),
        }
    }

    /// Draws a condition that adds nothing to a score.
    fn filter(&self, random: &mut Random) -> (String, Scores) {
        let each = |is_match: &dyn Fn(&Document) -> bool| -> Scores {
            self.documents.iter().map(|it| is_match(it).then_some(0.0)).collect()
        };
        let tag = random.pick(&WORDS);
        let (low, length) = (random.below(20) as i64 - 10, random.pick(&[0, 1, 5, 30]));
        let is_near = |point: &[f64; 2]| metres([low as f64, 1.0], *point) <= length as f64 * 1e5;
        match random.below(8) {
            0 => (format!("@t:{{{tag}}}"), each(&|it| it.tags.iter().any(|it| it == tag))),
            1 => {
                (format!("@t:{{{tag}*}}"), each(&|it| it.tags.iter().any(|it| it.starts_with(tag))))
            }
            2 | 3 => (
                format!("@n:[({low} {}]", low + length),
                each(&|it| it.number.is_some_and(|n| low < n && n <= low + length)),
            ),
            4 => ("ismissing(@n)".to_owned(), each(&|it| it.number.is_none())),
            5 => (
                format!("@v:[VECTOR_RANGE {length} $v]"),
                each(&|it| it.distance().is_some_and(|distance| distance <= length)),
            ),
            6 => (
                format!("@g:[{low} 1 {} km]", length * 100),
                each(&|it| it.points.iter().any(is_near)),
            ),
            _ => ("*".to_owned(), each(&|_| true)),
        }
    }

    fn text(&self, random: &mut Random) -> (String, Scores) {
        let words = Vec::from_iter(WORDS.into_iter().filter(|it| !self.schema.is_stop_word(it)));
        let (word, next) = (random.pick(&words), random.pick(&words));
        let (prefix, fields) = random.pick(&[
            ("", &[0, 1][..]),
            ("", &[0, 1]),
            ("@s|u:", &[0, 1]),
            ("@s:", &[0]),
            ("@u:", &[1]),
        ]);
        let is_form = |field: usize, it: &str| {
            let is_exact =
                self.is_verbatim || self.schema.is_unstemmed[field] || self.schema.is_stop_word(it);
            if is_exact { it == word } else { have_one_stem(it, word) }
        };
        let start = &word[..word.len().min(3)];
        let (text, scores) = match random.below(9) {
            0 => (format!("{start}*"), self.word(fields, &|_, it| it.starts_with(start))),
            1 => (format!("*{word}"), self.word(fields, &|_, it| it.ends_with(word))),
            2 => (format!("\"{word}\""), self.word(fields, &|_, it| it == word)),
            3 => (format!("\"{word} {next}\""), self.phrase(fields, [word, next])),
            4 if self.schema.is_stop_word("the") => {
                (format!("the {word}"), self.word(fields, &is_form))
            }
            _ => (word.to_owned(), self.word(fields, &is_form)),
        };
        (format!("{prefix}({text})"), scores)
    }

    fn word(&self, fields: &[usize], is_match: &dyn Fn(usize, &str) -> bool) -> Scores {
        let measure = |words: &[Vec<Vec<String>>; 2]| {
            let (mut length, mut occurrences) = (0.0, Vec::new());
            for (field, values) in words.iter().enumerate() {
                let weight = self.schema.weights[field].max(0.0);
                for word in values.iter().flatten() {
                    let is_stop_word = self.schema.is_stop_word(word);
                    // Only the default stop words can be found.
                    let is_hidden = is_stop_word && self.schema.stop_words.is_some();
                    length += if is_stop_word { 0.0 } else { weight };
                    if !is_hidden && fields.contains(&field) && is_match(field, word) {
                        occurrences.push(weight);
                    }
                }
            }
            (length, occurrences)
        };
        bm25(&Vec::from_iter(self.words.iter().map(measure)))
    }

    fn phrase(&self, fields: &[usize], phrase: [&str; 2]) -> Scores {
        let [first, second] = phrase.map(|word| self.word(fields, &|_, it| it == word));
        let has_phrase = |value: &Vec<String>| {
            let words = Vec::from_iter(value.iter().filter(|it| !self.schema.is_stop_word(it)));
            words.windows(2).any(|pair| pair[0] == phrase[0] && pair[1] == phrase[1])
        };
        let score = |(at, words): (usize, &[Vec<Vec<String>>; 2])| {
            fields.iter().flat_map(|field| &words[*field]).any(has_phrase).then_some(())?;
            Some(first[at]? + if phrase[0] == phrase[1] { 0.0 } else { second[at]? })
        };
        self.words.iter().enumerate().map(score).collect()
    }
}

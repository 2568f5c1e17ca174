//! The arguments of FT.AGGREGATE, split into steps and options without regard to an index.

use std::ops::Range;

use crate::keyspace::commands::search::options::QueryOptions;
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::words::{Words, bad_arguments, check_limit};
use crate::keyspace::spec::args::{at, from};

const STEPS_MAX: usize = 256;
pub(super) const PROPERTIES_MAX: usize = 1024;

pub(super) struct Syntax<'s, 'a> {
    pub(super) query: &'a [u8],
    pub(super) options: QueryOptions<'s, 'a>,
    pub(super) steps: Vec<Clause<'s, 'a>>,
    pub(super) has_scores: bool,
    /// COUNT and MAXIDLE.
    pub(super) cursor: Option<(Option<usize>, Option<usize>)>,
}

pub(super) enum Clause<'s, 'a> {
    /// `None` for `*`.
    Load(Option<&'s [&'a [u8]]>),
    /// An expression and a name.
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    Group(&'s [&'a [u8]], Vec<Reduce<'s, 'a>>),
    /// The sort keys, and the value of MAX. As in Redis, `MAX 0` means no maximum.
    Sort(&'s [&'a [u8]], Option<usize>),
    Limit(Range<usize>),
}

pub(super) struct Reduce<'s, 'a> {
    pub(super) function: &'a [u8],
    pub(super) args: &'s [&'a [u8]],
    pub(super) name: Option<&'a [u8]>,
}

impl<'s, 'a> Syntax<'s, 'a> {
    /// Parses `index query (step | option)...`.
    pub(super) fn parse(args: &'s [&'a [u8]], level: FeatureLevel) -> Result<Self, Reply> {
        let (options, steps) = (QueryOptions::new(level), Vec::new());
        let mut syntax =
            Self { query: at(args, 1), options, steps, has_scores: false, cursor: None };
        let mut words = Words(from(args, 2));
        while let Some(keyword) = words.keyword() {
            if let Some(step) = Clause::parse(&keyword, &mut words)? {
                syntax.steps.push(step);
                check_limit("the number of aggregation steps", syntax.steps.len(), STEPS_MAX)?;
            } else {
                syntax.parse_option(&keyword, &mut words)?;
            }
        }
        if level.aggregates_like_redis() {
            syntax.steps = join_sorts_and_limits(syntax.steps);
        }
        Ok(syntax)
    }

    fn parse_option(&mut self, option: &str, words: &mut Words<'s, 'a>) -> Result<(), Reply> {
        match (option, &mut self.cursor) {
            ("ADDSCORES", _) => self.has_scores = true,
            ("WITHCURSOR", cursor) => _ = cursor.get_or_insert_default(),
            ("COUNT", Some((count, _))) => *count = Some(words.count(option)?),
            ("MAXIDLE", Some((_, idle_ms))) => *idle_ms = Some(milliseconds(option, words)?),
            _ => self.options.parse("FT.AGGREGATE", option, words)?,
        }
        Ok(())
    }

    pub(super) fn expression_bytes(&self) -> usize {
        let bytes = self.steps.iter().map(|step| match step {
            Clause::Apply(text, _) | Clause::Filter(text) => text.len(),
            _ => 0,
        });
        bytes.sum()
    }
}

impl<'s, 'a> Clause<'s, 'a> {
    /// Returns `None` if the keyword starts no step.
    fn parse(keyword: &str, words: &mut Words<'s, 'a>) -> Result<Option<Self>, Reply> {
        let name = |words: &mut Words<'s, 'a>| words.accept("AS").then(|| words.value("AS"));
        Ok(Some(match keyword {
            "LOAD" if words.accept("*") => Self::Load(None),
            "LOAD" => Self::Load(Some(list(keyword, words, 3)?)),
            "APPLY" => {
                let expression = words.value(keyword)?;
                Self::Apply(expression, name(words).unwrap_or(Ok(expression))?)
            }
            "FILTER" => Self::Filter(words.value(keyword)?),
            "GROUPBY" => {
                let (keys, mut reducers) = (list(keyword, words, 1)?, Vec::new());
                while words.accept("REDUCE") {
                    let (function, args) = (words.value("REDUCE")?, words.list("REDUCE")?);
                    reducers.push(Reduce { function, args, name: name(words).transpose()? });
                    check_limit("the number of properties", reducers.len(), PROPERTIES_MAX)?;
                }
                Self::Group(keys, reducers)
            }
            "SORTBY" => {
                let keys = list(keyword, words, 2)?;
                let count = words.accept("MAX").then(|| words.count("MAX")).transpose()?;
                Self::Sort(keys, count.filter(|count| *count > 0))
            }
            "LIMIT" => {
                let (offset, count) = (words.count(keyword)?, words.count(keyword)?);
                Self::Limit(offset..offset.saturating_add(count))
            }
            "REDUCE" => return Err(bad_arguments(keyword, "It must follow GROUPBY")),
            _ => return Ok(None),
        }))
    }
}

/// Joins the SORTBY and the LIMITs that no GROUPBY separates, as Redis does. They become one sort
/// and then one limit, at the place of the first. The last LIMIT gives the offset, and the last
/// LIMIT or MAX the count. Redis refuses a second SORTBY; here it starts a new sort.
fn join_sorts_and_limits<'s, 'a>(written: Vec<Clause<'s, 'a>>) -> Vec<Clause<'s, 'a>> {
    // `open` is the position of the sort that later steps join. Its limit is the next step.
    let (mut steps, mut open) = (Vec::with_capacity(written.len()), None);
    for step in written {
        let (keys, offset, count) = match step {
            Clause::Sort(keys, count) => (keys, None, count),
            Clause::Limit(range) => (&[][..], Some(range.start), Some(range.len())),
            _ => {
                open = open.filter(|_| !matches!(step, Clause::Group(..)));
                steps.push(step);
                continue;
            }
        };
        let can_join = |at: &usize| keys.is_empty() || matches!(steps[*at], Clause::Sort([], _));
        let at = open.filter(can_join).unwrap_or(steps.len());
        if at == steps.len() {
            steps.extend([Clause::Sort(&[], None), Clause::Limit(0..usize::MAX)]);
        }
        open = Some(at);
        if !keys.is_empty() {
            steps[at] = Clause::Sort(keys, None);
        }
        // `LIMIT 0 0` asks only for the total, whatever follows it.
        if let (Clause::Limit(range), Some(count)) = (&mut steps[at + 1], count)
            && range.start < range.end
        {
            let start = offset.unwrap_or(range.start);
            *range = start..start.saturating_add(count);
        }
    }
    steps.retain(|step| !matches!(step, Clause::Sort([], _)));
    steps
}

/// Parses a duration in milliseconds, rounded up, because redis-py may send a fraction.
fn milliseconds(option: &str, words: &mut Words<'_, '_>) -> Result<usize, Reply> {
    match words.number(option)? {
        ms @ 0.0.. => Ok(ms.ceil() as usize),
        _ => Err(bad_arguments(option, "It must not be negative")),
    }
}

/// Takes a list of properties, each of which has up to `width` arguments.
fn list<'s, 'a>(
    keyword: &str,
    words: &mut Words<'s, 'a>,
    width: usize,
) -> Result<&'s [&'a [u8]], Reply> {
    let list = words.list(keyword)?;
    check_limit("the number of properties", list.len().div_ceil(width), PROPERTIES_MAX)?;
    Ok(list)
}

//! Random steps of FT.AGGREGATE, each carried out on plain rows as docs/reference/search.md
//! describes it.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::keyspace::Reply;

use super::documents::Document;
use crate::keyspace_support::ranking::{entry, is_near, rows, text};
use crate::keyspace_support::{Random, show};

/// The variants are in the order of SORTBY.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
enum Value {
    Number(f64),
    Text(String),
    List(Vec<Value>),
    Null,
}

use Value::{List, Null, Number, Text};

impl Value {
    fn number(&self) -> Option<f64> {
        if let Number(number) = self { Some(*number) } else { None }
    }

    fn is_true(&self) -> bool {
        self.number().is_some_and(|number| number != 0.0)
    }

    fn order(&self, other: &Self, is_descending: bool) -> Ordering {
        let order = self.partial_cmp(other).unwrap();
        if is_descending && *self != Null && *other != Null { order.reverse() } else { order }
    }

    fn is_shown_as(&self, reply: &Reply) -> bool {
        match (self, reply) {
            (Number(number), _) => text(reply).parse().is_ok_and(|it| is_near(*number, it)),
            (Text(expected), Reply::Bulk(_)) => *expected == text(reply),
            (List(values), Reply::Array(items)) => {
                values.len() == items.len()
                    && values.iter().zip(items).all(|(value, item)| value.is_shown_as(item))
            }
            _ => false,
        }
    }
}

type Row = BTreeMap<String, Value>;

/// The text of an expression, the precedence of its outermost operator, and its value in each row.
struct Expression(String, usize, Vec<Value>);

const OPERATORS: [&[&str]; 5] =
    [&["||"], &["&&"], &["==", "!=", "<", "<=", ">", ">="], &["+", "-"], &["*", "/", "%"]];
const OPERAND: usize = 9;

fn operate(operator: &str, left: &Value, right: &Value) -> Value {
    let truth = |is_true: bool| Number(f64::from(u8::from(is_true)));
    let numbers = left.number().zip(right.number());
    let compute =
        |compute: fn(f64, f64) -> f64| numbers.map_or(Null, |(x, y)| Number(compute(x, y)));
    match operator {
        "||" => truth(left.is_true() || right.is_true()),
        "&&" => truth(left.is_true() && right.is_true()),
        "==" => truth(left == right),
        "!=" => truth(left != right),
        "<" => truth(numbers.is_some() && left < right),
        ">" => truth(numbers.is_some() && left > right),
        "<=" => truth(numbers.is_some() && left <= right),
        ">=" => truth(numbers.is_some() && left >= right),
        "+" => compute(|x, y| x + y),
        "-" => compute(|x, y| x - y),
        "*" => compute(|x, y| x * y),
        "/" => compute(|x, y| x / y),
        _ => compute(|x, y| x % y),
    }
}

/// Returns the distinct values other than null, sorted.
fn distinct<'a>(values: impl Iterator<Item = &'a Value>) -> Vec<Value> {
    let mut values = Vec::from_iter(values.filter(|it| **it != Null).cloned());
    values.sort_by(|one, other| one.order(other, false));
    values.dedup();
    values
}

fn reduce(function: &str, values: &[&Value]) -> Value {
    let distinct = distinct(values.iter().copied());
    let mut sorted = Vec::from_iter(values.iter().filter_map(|it| it.number()));
    sorted.sort_by(f64::total_cmp);
    let (count, sum) =
        (sorted.len() as f64, values.iter().filter_map(|it| it.number()).sum::<f64>());
    let squares: f64 = sorted.iter().map(|it| (it - sum / count).powi(2)).sum();
    match function {
        "COUNT" => Number(values.len() as f64),
        "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Number(distinct.len() as f64),
        "TOLIST" => List(distinct),
        "FIRST_VALUE" => values[0].clone(),
        "SUM" => Number(sum),
        "STDDEV" => Number(if count > 1.0 { (squares / (count - 1.0)).sqrt() } else { 0.0 }),
        _ if sorted.is_empty() => Null,
        "MIN" => Number(sorted[0]),
        "MAX" => Number(sorted[sorted.len() - 1]),
        "AVG" => Number(sum / count),
        _ => Number(sorted[(count * 0.75).ceil() as usize - 1]),
    }
}

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    pub(super) steps: String,
    rows: Vec<Row>,
    total: usize,
    /// The properties that a step may use, by their type.
    numbers: Vec<String>,
    texts: Vec<String>,
    lists: Vec<String>,
    /// The fields that no step has used yet.
    hidden: BTreeSet<String>,
    /// Whether a SORTBY or a LIMIT has been drawn since the last GROUPBY.
    is_arranged: bool,
    /// A clause that has taken effect, and is written just before the next GROUPBY or the end.
    postponed: String,
}

impl Pipeline {
    /// Draws the steps for these matches and their scores. A KNN query names its distance `d`.
    pub(super) fn draw(random: &mut Random, matches: &[(&Document, f64)], is_knn: bool) -> Self {
        let mut pipeline = Self { total: matches.len(), ..Self::default() };
        pipeline.rows = vec![Row::new(); matches.len()];
        let each = |value: &dyn Fn(&Document) -> Option<Value>| {
            Vec::from_iter(matches.iter().map(|(document, _)| value(document).unwrap_or(Null)))
        };
        pipeline.set("n", each(&|it| Some(Number(it.number? as f64))));
        pipeline.set("s", each(&|it| it.texts[0].first().cloned().map(Text)));
        pipeline.set("u", each(&|it| it.texts[1].first().cloned().map(Text)));
        pipeline.hidden = ["n", "s", "u"].map(String::from).into();
        (pipeline.numbers, pipeline.texts) = (vec!["n".into()], vec!["s".into(), "u".into()]);
        if is_knn {
            pipeline.set("d", each(&|it| Some(Number(it.distance()? as f64))));
            pipeline.numbers.push("d".into());
        }
        if random.one_in(3) {
            pipeline.steps += " ADDSCORES";
            pipeline.set("__score", matches.iter().map(|(_, score)| Number(*score)).collect());
            pipeline.numbers.push("__score".into());
        }
        if random.coin() {
            pipeline.steps += " LOAD 4 __key @s AS loaded";
            pipeline.set("__key", each(&|it| Some(Text(it.key.clone()))));
            pipeline.set("loaded", pipeline.column("s"));
            pipeline.texts.extend(["__key".into(), "loaded".into()]);
        }
        for step in 0..random.below(6) {
            pipeline.step(random, &format!("p{step}"));
        }
        pipeline.steps += &std::mem::take(&mut pipeline.postponed);
        pipeline
    }

    pub(super) fn check(&self, reply: &Reply, context: &str) {
        let context = format!("{context}\nreply: {}", show(reply.in_protocol(false)));
        let actual = rows(reply);
        assert_eq!(actual.len(), self.rows.len(), "{context}");
        let total = Reply::Integer(self.total as i64);
        assert_eq!(entry(reply, "total_results"), Some(&total), "{context}");
        for (actual, expected) in actual.iter().zip(&self.rows) {
            let mut expected = expected.clone();
            expected.retain(|name, value| *value != Null && !self.hidden.contains(name));
            let is_equal = actual.keys().eq(expected.keys())
                && expected.iter().all(|(name, value)| value.is_shown_as(&actual[name]));
            assert!(is_equal, "{context}\n{actual:?} is not {expected:?}");
        }
    }

    fn set(&mut self, name: &str, values: Vec<Value>) {
        for (row, value) in self.rows.iter_mut().zip(values) {
            row.insert(name.to_owned(), value);
        }
    }

    fn column(&self, name: &str) -> Vec<Value> {
        self.rows.iter().map(|row| row[name].clone()).collect()
    }

    /// Picks one of the names for a step, after which the rows show it.
    fn pick(&mut self, random: &mut Random, names: &[String]) -> String {
        let name = names[random.below(names.len())].clone();
        self.hidden.remove(&name);
        name
    }

    fn scalar(&mut self, random: &mut Random) -> String {
        self.pick(random, &[&self.numbers[..], &self.texts].concat())
    }

    fn step(&mut self, random: &mut Random, name: &str) {
        match random.below(10) {
            0 | 1 => {
                let Expression(text, _, values) = self.expression(random, 3);
                let name = if random.one_in(4) { self.numbers[0].clone() } else { name.into() };
                self.steps += &format!(" APPLY \"{text}\" AS {name}");
                self.set(&name, values);
                self.hidden.remove(&name);
                self.numbers.push(name);
            }
            2 if !self.texts.is_empty() => self.apply_to_text(random, name),
            2 | 3 => {
                let Expression(text, _, values) = self.expression(random, 2);
                self.steps += &format!(" FILTER \"{text}\"");
                let mut values = values.iter();
                self.rows.retain(|_| values.next().unwrap().is_true());
                self.total = self.rows.len();
            }
            4..7 => self.group(random, name),
            _ if self.is_arranged => {}
            _ => self.arrange(random),
        }
    }

    /// Draws a SORTBY, a LIMIT, or both in either order. The second may follow later steps.
    fn arrange(&mut self, random: &mut Random) {
        let mut clauses = Vec::new();
        if !random.one_in(4) {
            let has_max = random.one_in(3);
            let text = self.sort(random) + if has_max { " MAX 4" } else { "" };
            clauses.push((text, None, has_max.then_some(4)));
        }
        if clauses.is_empty() || random.coin() {
            let (offset, count) = (random.pick(&[0, 0, 2]), random.pick(&[1, 5, 30]));
            let limit = (format!(" LIMIT {offset} {count}"), Some(offset), Some(count));
            clauses.insert(random.below(clauses.len() + 1), limit);
        }
        let offset = clauses.iter().find_map(|it| it.1).unwrap_or(0);
        let count = clauses.iter().rev().find_map(|it| it.2).unwrap_or(usize::MAX);
        self.rows = self.rows.drain(..).skip(offset).take(count).collect();
        self.steps += &clauses[0].0;
        self.postponed = clauses.get(1).map(|it| it.0.clone()).unwrap_or_default();
        self.is_arranged = true;
    }

    fn apply_to_text(&mut self, random: &mut Random, name: &str) {
        let source = self.pick(random, &self.texts.clone());
        let (call, names, function): (_, _, fn(&str) -> Value) = match random.below(3) {
            0 => ("strlen(@)", &mut self.numbers, |it| Number(it.len() as f64)),
            1 => ("lower(substr(@, 0, 2))", &mut self.texts, |it| Text(it[..2].to_lowercase())),
            _ => ("split(@, ' ')", &mut self.lists, |it| {
                List(it.split(' ').map(|word| Text(word.into())).collect())
            }),
        };
        names.push(name.to_owned());
        self.steps += &format!(" APPLY \"{}\" AS {name}", call.replace('@', &format!("@{source}")));
        let apply = |value| if let Text(text) = value { function(&text) } else { Null };
        self.set(name, self.column(&source).into_iter().map(apply).collect());
    }

    fn expression(&mut self, random: &mut Random, depth: usize) -> Expression {
        let count = self.rows.len();
        let constant =
            |number: f64| Expression(number.to_string(), OPERAND, vec![Number(number); count]);
        match random.below(if depth == 0 { 3 } else { 10 }) {
            0 => constant(random.pick(&[0.0, 1.0, 3.0, 0.5])),
            1 | 2 => {
                let name = self.pick(random, &self.numbers.clone());
                Expression(format!("@{name}"), OPERAND, self.column(&name))
            }
            3 => {
                let (name, function) = random.pick::<(_, fn(&Value) -> Option<f64>)>(&[
                    ("abs", |it| Some(it.number()?.abs())),
                    ("floor", |it| Some(it.number()?.floor())),
                    ("-", |it| Some(-it.number()?)),
                    ("!", |it| Some(f64::from(u8::from(!it.is_true())))),
                ]);
                let Expression(text, _, values) = self.expression(random, depth - 1);
                let values = values.iter().map(|it| function(it).map_or(Null, Number));
                Expression(format!("{name}({text})"), OPERATORS.len(), values.collect())
            }
            _ => {
                let level = random.below(OPERATORS.len());
                let operator = random.pick(OPERATORS[level]);
                let left = self.expression(random, depth - 1);
                let right = match operator {
                    "/" | "%" => constant(random.pick(&[2.0, 4.0])),
                    _ => self.expression(random, depth - 1),
                };
                let enclosed = |Expression(text, inner, _): &Expression, least| {
                    if *inner < least { format!("({text})") } else { text.clone() }
                };
                let text = format!(
                    "{} {operator} {}",
                    enclosed(&left, level),
                    enclosed(&right, level + 1)
                );
                let values = left.2.iter().zip(&right.2).map(|(x, y)| operate(operator, x, y));
                Expression(text, level, values.collect())
            }
        }
    }

    /// Sorts the rows, and returns the clause.
    fn sort(&mut self, random: &mut Random) -> String {
        let keys = (0..=random.below(2)).map(|_| (self.scalar(random), random.coin()));
        let keys = Vec::from_iter(keys);
        let mut text = format!(" SORTBY {}", 2 * keys.len());
        for (name, is_descending) in &keys {
            text += &format!(" @{name} {}", if *is_descending { "DESC" } else { "ASC" });
        }
        for (name, is_descending) in keys.iter().rev() {
            self.rows.sort_by(|one, other| one[name].order(&other[name], *is_descending));
        }
        text
    }

    /// Returns the rows of each combination of values, in ascending order.
    fn groups(&self, keys: &[String]) -> Vec<(Vec<Value>, Vec<Row>)> {
        let mut groups: Vec<(Vec<Value>, Vec<Row>)> = Vec::new();
        for row in &self.rows {
            let mut combinations = vec![Vec::new()];
            for key in keys {
                let values = match &row[key] {
                    List(values) => distinct(values.iter()),
                    value => vec![value.clone()],
                };
                let extend = |start: Vec<Value>| {
                    values.iter().map(move |it| [&start[..], std::slice::from_ref(it)].concat())
                };
                combinations = combinations.into_iter().flat_map(extend).collect();
            }
            for combination in combinations {
                match groups.iter_mut().find(|(it, _)| *it == combination) {
                    Some((_, rows)) => rows.push(row.clone()),
                    None => groups.push((combination, vec![row.clone()])),
                }
            }
        }
        groups.sort_by(|(one, _), (other, _)| one.partial_cmp(other).unwrap());
        groups
    }

    fn group(&mut self, random: &mut Random, name: &str) {
        let mut keys = Vec::from_iter((0..random.below(3)).map(|_| self.scalar(random)));
        keys.dedup();
        keys.extend(self.lists.pop());
        let groups = self.groups(&keys);
        self.steps += &format!("{} GROUPBY {}", std::mem::take(&mut self.postponed), keys.len());
        self.is_arranged = false;
        keys.iter().for_each(|key| self.steps += &format!(" @{key}"));
        let row = |values: &[Value]| keys.iter().cloned().zip(values.iter().cloned()).collect();
        self.rows = groups.iter().map(|(values, _)| row(values)).collect();
        let (mut numbers, texts): (Vec<_>, Vec<_>) =
            keys.iter().cloned().partition(|key| self.numbers.contains(key));
        let functions = "COUNT COUNT_DISTINCT COUNT_DISTINCTISH SUM MIN MAX AVG QUANTILE \
                         STDDEV TOLIST FIRST_VALUE";
        let functions = Vec::from_iter(functions.split(' '));
        // Later steps use only the first result, which is a number that no rounding affects.
        for (at, functions) in [&functions[..8], &functions, &functions].into_iter().enumerate() {
            let (function, alias) = (random.pick(functions), format!("{name}r{at}"));
            let (source, by, is_descending) =
                (self.scalar(random), self.scalar(random), random.coin());
            let is_ordered = function == "FIRST_VALUE" && random.coin();
            let arguments = match function {
                "COUNT" => "0".to_owned(),
                "QUANTILE" => format!("2 @{source} 0.75"),
                _ if is_ordered && is_descending => format!("4 @{source} BY @{by} DESC"),
                _ if is_ordered => format!("3 @{source} BY @{by}"),
                _ => format!("1 @{source}"),
            };
            self.steps += &format!(" REDUCE {function} {arguments} AS {alias}");
            let reduced = groups.iter().map(|(_, rows)| {
                let mut rows = Vec::from_iter(rows);
                if is_ordered {
                    rows.sort_by(|one, other| one[&by].order(&other[&by], is_descending));
                }
                reduce(function, &Vec::from_iter(rows.iter().map(|row| &row[&source])))
            });
            self.set(&alias, reduced.collect());
        }
        numbers.push(format!("{name}r0"));
        (self.numbers, self.texts, self.total) = (numbers, texts, self.rows.len());
        self.lists.clear();
        self.hidden.clear();
    }
}

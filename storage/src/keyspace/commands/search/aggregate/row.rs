//! The rows of an aggregation, their properties, and the limits on the work that they cause.
//!
//! A row holds only computed values. It reads the others from its document when they are needed.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use crate::keyspace::commands::search::documents::Finder;
use crate::keyspace::commands::search::estimate::HIT_BYTES;
use crate::keyspace::commands::search::rank::Rank;
use crate::keyspace::commands::search::reply::key_value;
use crate::keyspace::commands::search::request::Returned;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::expression::value::Value;
use crate::keyspace::search::expression::{Expression, Scope};
use crate::keyspace::search::field::{Field, FieldType, Location};
use crate::keyspace::search::query::Query;
use crate::keyspace::search::source::{self, Source};
use crate::keyspace::search::terms;
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::json::value::Json;

/// Processing this many bytes of values counts as one step of the search's step limit.
const BYTES_PER_STEP: usize = 4;
const LOOKUP_STEPS: usize = 16;

#[derive(Clone)]
pub(super) struct Property {
    pub(super) origin: Origin,
    /// Whether its numbers are computed, and so are returned with fewer digits.
    pub(super) is_rounded: bool,
    pub(super) ignores_case: bool,
}

impl Property {
    pub(super) fn is_lower_case(&self) -> bool {
        matches!(self.origin, Origin::Document(_, _, Form::LowerCase))
    }
}

#[derive(Clone)]
pub(super) enum Origin {
    /// A value read from the document, with its field's position in the schema, if any.
    Document(Rc<Returned>, Option<usize>, Form),
    Slot(usize),
}

/// The form in which pipeline steps see a field of the schema.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Its first value. Each element of a JSON array is a value.
    First,
    /// The first match of its JSON path. An array is one text.
    WholeArray,
    /// Its text in lower case.
    LowerCase,
}

pub(super) struct SortKey {
    pub(super) property: Property,
    pub(super) is_descending: bool,
}

/// A row's value for one [`SortKey`], wrapped so that it compares in the requested order.
pub(super) type RowRank<'a> = Rank<Value<'a>>;

pub(super) struct Row<'a> {
    /// Empty after GROUPBY.
    pub(super) key: &'a [u8],
    source: OnceCell<Source<'a>>,
    pub(super) slots: Vec<Value<'a>>,
}

impl<'a> Row<'a> {
    pub(super) fn new(key: &'a [u8], slots: Vec<Value<'a>>) -> Self {
        Self { key, source: OnceCell::new(), slots }
    }

    pub(super) fn bytes(&self) -> usize {
        HIT_BYTES + self.slots.iter().map(Value::bytes).sum::<usize>()
    }
}

pub(super) struct Aggregation<'a> {
    pub(super) finder: &'a Finder<'a>,
    pub(super) query: &'a Query,
    /// The working memory of the matches, and of the rows that the stages hold.
    pub(super) held: Cell<usize>,
}

impl<'a> Aggregation<'a> {
    /// Charges the steps for processing `bytes` of values, and checks that `transient` more bytes
    /// of working memory fit.
    pub(super) fn charge(&self, bytes: usize, transient: usize) -> Result<(), Reply> {
        self.finder.steps.spend(bytes / BYTES_PER_STEP)?;
        self.finder.check_memory(self.held.get() + transient)
    }

    /// Counts working memory that a stage keeps.
    pub(super) fn hold(&self, bytes: usize) -> Result<(), Reply> {
        self.held.update(|held| held + bytes);
        self.charge(bytes, 0)
    }

    pub(super) fn release(&self, bytes: usize) {
        self.held.update(|held| held - bytes);
    }

    /// Evaluates an expression. The row counts toward the working memory meanwhile.
    pub(super) fn evaluate(
        &self,
        expression: &'a Expression<Property>,
        row: &Row<'a>,
    ) -> Result<Value<'a>, Reply> {
        let bytes = row.bytes();
        self.finder.steps.spend(bytes / Value::Null.bytes())?;
        let before = self.held.replace(self.held.get() + bytes);
        let result = expression.evaluate(&(self, row));
        self.held.set(before);
        result
    }

    pub(super) fn source(&self, row: &Row<'a>) -> Source<'a> {
        *row.source.get_or_init(|| self.finder.load(row.key).expect("a match is unexpired"))
    }

    pub(super) fn get(&self, row: &Row<'a>, property: &Property) -> Result<Value<'a>, Reply> {
        let value = match &property.origin {
            Origin::Slot(slot) => row.slots[*slot].clone(),
            Origin::Document(returned, field, form) => self.read(row, returned, *field, *form)?,
        };
        self.charge(value.bytes(), value.bytes()).map(|()| value)
    }

    fn read(
        &self,
        row: &Row<'a>,
        returned: &Returned,
        field: Option<usize>,
        form: Form,
    ) -> Result<Value<'a>, Reply> {
        self.charge_lookup(returned)?;
        let source = self.source(row);
        Ok(match returned {
            Returned::Key => Value::Text(key_value(row.key, source).into()),
            Returned::Distance(at) => {
                self.finder.distance(source, &self.query.distances[*at].1).map(f64::from).into()
            }
            Returned::Stored(location) => stored(
                self.finder,
                source,
                location,
                field.map(|at| &self.finder.index.definition.fields[at]),
                form,
            )?,
        })
    }

    /// Counts the steps of finding a value in a document, apart from those of a JSON path.
    pub(super) fn charge_lookup(&self, returned: &Returned) -> Result<(), Reply> {
        let further = match returned {
            Returned::Distance(at) => self.query.distances[*at].1.probe.dimensions() / 2,
            _ => 0,
        };
        self.finder.steps.spend(LOOKUP_STEPS + further)
    }

    /// Returns a row's sort value for each of `keys`, and their working memory in bytes.
    pub(super) fn sort_values(
        &self,
        row: &Row<'a>,
        keys: &[SortKey],
    ) -> Result<(Vec<RowRank<'a>>, usize), Reply> {
        let (mut places, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for SortKey { property, is_descending } in keys {
            let value = match self.get(row, property)? {
                Value::Text(text) if property.ignores_case => {
                    terms::fold(&text).into_owned().into()
                }
                value => value,
            };
            bytes += value.bytes();
            self.charge(0, bytes)?;
            places.push(match value {
                Value::Null => Rank::Missing,
                _ => Rank::of(value, *is_descending),
            });
        }
        Ok((places, bytes))
    }
}

impl<'a> Scope<'a, Property> for (&Aggregation<'a>, &Row<'a>) {
    fn get(&self, property: &'a Property) -> Result<Value<'a>, Reply> {
        self.0.get(self.1, property)
    }

    fn charge(&self, bytes: usize, held: usize) -> Result<(), Reply> {
        self.0.charge(bytes, held)
    }
}

/// Reads a value from a document. A JSON array that is no field of the schema becomes one text.
fn stored<'a>(
    finder: &Finder<'_>,
    source: Source<'a>,
    location: &Location,
    field: Option<&Field>,
    form: Form,
) -> Result<Value<'a>, Reply> {
    let root = match source {
        Source::Json(root) => root,
        Source::Hash(hash) => {
            let text = hash.get(&location.identifier).map(|found| found.value());
            return Ok(match field.map(|field| &field.field_type) {
                Some(FieldType::Numeric) => text.and_then(double::parse).into(),
                _ if form == Form::LowerCase => text.map(|it| Value::Text(terms::fold(it))).into(),
                _ => text.map(|text| Value::Text(text.into())).into(),
            });
        }
    };
    let nodes = finder.nodes(root, location)?;
    let first = match field.map(|field| &field.field_type) {
        None | Some(FieldType::Vector(..)) => nodes.first().copied(),
        Some(_) if form == Form::WholeArray && matches!(nodes[..], [Json::Array(_), ..]) => {
            nodes.first().copied()
        }
        Some(_) => source::elements(&nodes).next(),
    };
    let is_tag = field.is_some_and(|field| matches!(field.field_type, FieldType::Tag { .. }));
    Ok(match first {
        None | Some(Json::Null) => Value::Null,
        Some(Json::Bool(value)) => (*value).into(),
        // Keep an integer tag as text: distinct long IDs could round to the same double.
        Some(node @ Json::Int(_)) if is_tag => to_text(node).into(),
        Some(node) => match (node.as_f64(), node.as_str()) {
            (Some(number), _) => number.into(),
            (_, Some(text)) => Value::Text(text.as_bytes().into()),
            _ => to_text(node).into(),
        },
    })
}

//! The plan of an aggregation: its steps, with each name resolved to a property of the rows.

use std::ops::Range;
use std::rc::Rc;

use super::reducer::{Function, Reducer};
use super::row::{Form, Origin, Property, SortKey};
use super::syntax::{Clause, PROPERTIES_MAX, Reduce, Syntax};
use crate::keyspace::commands::search::request::{self, KEY, Returned, Scoring};
use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::{Definition, NAME_BYTES_MAX};
use crate::keyspace::search::expression::Expression;
use crate::keyspace::search::expression::parser::{self, ExpressionSize};
use crate::keyspace::search::field::{Field, FieldType, KeyType, Location, Options};
use crate::keyspace::search::query::Query;
use crate::keyspace::search::words::{Words, bad_arguments, check_limit, shown};

pub(super) struct Plan {
    pub(super) query: Query,
    pub(super) dialect: usize,
    /// If scores are returned, each row has its score in slot 0.
    pub(super) scoring: Scoring,
    pub(super) normalizes_scores: bool,
    pub(super) has_cursor: bool,
    /// Whether a JSON path may take much longer than reading its document.
    pub(super) has_costly_path: bool,
    pub(super) stages: Vec<Stage>,
    /// The properties of the rows after the last stage, with their names.
    pub(super) columns: Vec<(Vec<u8>, Property)>,
    /// Whether the final rows also show their whole document (`LOAD *`).
    pub(super) loads_all: bool,
    /// The number of values that each final row holds.
    slots: usize,
    is_grouped: bool,
    level: FeatureLevel,
}

pub(super) enum Stage {
    /// Stores the expression's result in the row's next slot.
    Apply(Expression<Property>),
    Filter(Expression<Property>),
    /// The slots of a new row are the keys, and then the results of the reducers.
    Group(Vec<Property>, Vec<Reducer>),
    /// Sorts the rows, and keeps at most the given number.
    Sort(Vec<SortKey>, usize),
    Limit(Range<usize>),
}

impl Plan {
    pub(super) fn new(definition: &Definition, syntax: &Syntax<'_, '_>) -> Result<Self, Reply> {
        let Syntax { options, has_scores, .. } = syntax;
        let mut plan = Self {
            query: options.query(definition, syntax.query)?,
            dialect: options.dialect,
            scoring: if *has_scores { Scoring::Returned } else { Scoring::None },
            normalizes_scores: options.normalizes_scores(),
            has_cursor: syntax.cursor.is_some(),
            has_costly_path: false,
            stages: Vec::new(),
            columns: Vec::new(),
            loads_all: false,
            slots: 0,
            is_grouped: false,
            level: options.level,
        };
        if *has_scores {
            options.check_scorer()?;
            plan.add_slot(b"__score", None)?;
        }
        for name in Vec::from_iter(plan.query.distances.iter().map(|(name, _)| name.clone())) {
            plan.resolve(definition, &name)?;
        }
        let mut size = ExpressionSize::default();
        for step in &syntax.steps {
            let mut parse = |plan: &mut Self, text| {
                let mut resolve = |name: &[u8]| plan.resolve(definition, name);
                parser::parse(text, &options.parameters, &mut size, &mut resolve)
            };
            let stage = match step {
                Clause::Load(names) => {
                    plan.load(definition, *names)?;
                    continue;
                }
                Clause::Apply(text, name) => {
                    let expression = parse(&mut plan, text)?;
                    plan.add_slot(name, expression.property())?;
                    Stage::Apply(expression)
                }
                Clause::Filter(text) => Stage::Filter(parse(&mut plan, text)?),
                Clause::Group(keys, reducers) => plan.group(definition, keys, reducers)?,
                Clause::Sort(keys, count) => {
                    let count = count.unwrap_or(usize::MAX);
                    Stage::Sort(plan.sort_keys(definition, Words(keys))?, count)
                }
                Clause::Limit(range) => {
                    if let Some(Stage::Sort(_, count)) = plan.stages.last_mut() {
                        *count = range.end.min(*count);
                    }
                    Stage::Limit(range.clone())
                }
            };
            plan.stages.push(stage);
        }
        Ok(plan)
    }

    /// Returns whether the result of a reducer may be the key of a later group.
    pub(super) fn has_lists_to_group(&self) -> bool {
        self.stages.iter().filter(|stage| matches!(stage, Stage::Group(..))).count() > 1
    }

    fn column(&self, name: &[u8]) -> Option<usize> {
        self.columns.iter().position(|(other, _)| other == strip_at_sign(name))
    }

    /// Adds a column, or replaces the one with its name.
    fn set(&mut self, name: &[u8], property: Property) -> Result<(), Reply> {
        check_limit("the length of a property's name in bytes", name.len(), NAME_BYTES_MAX)?;
        match self.column(name) {
            Some(at) => self.columns[at].1 = property,
            None => self.columns.push((strip_at_sign(name).to_vec(), property)),
        }
        check_limit("the number of properties", self.columns.len(), PROPERTIES_MAX)
    }

    /// Adds a named slot to the rows. It holds values of the property `source`, or else computed
    /// ones.
    fn add_slot(&mut self, name: &[u8], source: Option<&Property>) -> Result<(), Reply> {
        let (is_rounded, ignores_case) =
            source.map_or((true, false), |it| (it.is_rounded, it.ignores_case));
        self.slots += 1;
        self.set(name, Property { origin: Origin::Slot(self.slots - 1), is_rounded, ignores_case })
    }

    /// Looks up a property by name, and adds it to the columns if it is not among them.
    fn resolve(&mut self, definition: &Definition, name: &[u8]) -> Result<Property, Reply> {
        let name = strip_at_sign(name);
        if let Some(at) = self.column(name) {
            return Ok(self.columns[at].1.clone());
        }
        let is_known = request::property(definition, &self.query, name).is_some()
            || name == KEY
            || self.loads_all && definition.key_type == KeyType::Hash;
        if self.is_grouped || !is_known {
            let name = shown(name);
            return Err(Reply::error(format!("Property `{name}` not loaded nor in schema")));
        }
        let property = self.stored(definition, name, self.loads_all)?;
        self.set(name, property.clone()).map(|()| property)
    }

    /// Returns a property of the document: a distance, a field, the key or a path.
    fn stored(
        &mut self,
        definition: &Definition,
        identifier: &[u8],
        is_loaded: bool,
    ) -> Result<Property, Reply> {
        let nowhere = || Returned::Stored(Location { identifier: Vec::new(), path: None });
        let returned =
            Returned::parse(definition, &self.query, identifier)?.unwrap_or_else(nowhere);
        self.has_costly_path |= returned.is_costly();
        let field = definition.field(identifier);
        let form = field.map_or(Form::First, |at| {
            self.form(&definition.fields[at], definition.key_type, is_loaded)
        });
        Ok(Property {
            is_rounded: matches!(returned, Returned::Distance(_)),
            ignores_case: field.is_some_and(|at| definition.fields[at].ignores_case_in_order()),
            origin: Origin::Document(Rc::new(returned), field, form),
        })
    }

    /// Returns the form in which pipeline steps see a field. As in Redis, they see the sort value
    /// of a SORTABLE field, unless LOAD has loaded the field.
    fn form(&self, field: &Field, key_type: KeyType, is_loaded: bool) -> Form {
        let is_sort_value = !is_loaded && field.has(Options::SORTABLE);
        match (key_type, &field.field_type) {
            _ if !self.level.aggregates_like_redis() => Form::First,
            (KeyType::Hash, FieldType::Tag { .. } | FieldType::Text { .. })
                if is_sort_value && field.ignores_case_in_order() =>
            {
                Form::LowerCase
            }
            (KeyType::Json, FieldType::Numeric) if is_sort_value => Form::First,
            (KeyType::Json, _) if self.dialect < 3 => Form::WholeArray,
            _ => Form::First,
        }
    }

    fn load(&mut self, definition: &Definition, names: Option<&[&[u8]]>) -> Result<(), Reply> {
        if self.is_grouped {
            return Err(bad_arguments("LOAD", "It cannot follow GROUPBY"));
        }
        if names.is_none() {
            self.loads_all = true;
            for (_, property) in &mut self.columns {
                if let Origin::Document(_, _, form @ Form::LowerCase) = &mut property.origin {
                    *form = Form::First;
                }
            }
        }
        let mut words = Words(names.unwrap_or_default());
        while let Some(identifier) = words.next() {
            let identifier = strip_at_sign(identifier);
            let name = if words.accept("AS") { words.value("LOAD")? } else { identifier };
            let is_missing = self.column(name).is_none_or(|at| self.columns[at].1.is_lower_case());
            if name != identifier || is_missing {
                let property = self.stored(definition, identifier, true)?;
                self.set(name, property)?;
            }
        }
        Ok(())
    }

    /// Parses `(name [ASC | DESC])...`.
    fn sort_keys(
        &mut self,
        definition: &Definition,
        mut words: Words<'_, '_>,
    ) -> Result<Vec<SortKey>, Reply> {
        let mut keys = Vec::new();
        while let Some(name) = words.next() {
            let is_descending = !words.accept("ASC") && words.accept("DESC");
            let mut property = self.resolve(definition, name)?;
            // As in FT.SEARCH, an array is ordered by its first element.
            if let Origin::Document(_, _, form @ Form::WholeArray) = &mut property.origin {
                *form = Form::First;
            }
            keys.push(SortKey { property, is_descending });
        }
        Ok(keys)
    }

    fn group(
        &mut self,
        definition: &Definition,
        names: &[&[u8]],
        reduces: &[Reduce<'_, '_>],
    ) -> Result<Stage, Reply> {
        let (mut keys, mut reducers, mut columns) = (Vec::new(), Vec::new(), Vec::new());
        for name in names {
            let property = self.resolve(definition, name)?;
            columns.push((strip_at_sign(name).to_vec(), Some(property.clone())));
            keys.push(property);
        }
        for reduce in reduces {
            let reducer = self.reducer(definition, reduce)?;
            let name = reduce.name.map_or_else(|| default_name(reduce), <[u8]>::to_vec);
            let input = reducer.input.clone().filter(|_| reducer.function.returns_input_values());
            columns.push((name, input));
            reducers.push(reducer);
        }
        (self.columns, self.slots, self.loads_all, self.is_grouped) = (Vec::new(), 0, false, true);
        for (name, source) in columns {
            if self.column(&name).is_some() {
                let name = shown(&name);
                return Err(Reply::error(format!("Property `{name}` specified more than once")));
            }
            self.add_slot(&name, source.as_ref())?;
        }
        Ok(Stage::Group(keys, reducers))
    }

    fn reducer(
        &mut self,
        definition: &Definition,
        reduce: &Reduce<'_, '_>,
    ) -> Result<Reducer, Reply> {
        let (name, mut words) = (shown(reduce.function).to_ascii_uppercase(), Words(reduce.args));
        let input = words.next();
        let function = Function::parse(&name, &mut words)?;
        let is_ordered = matches!(function, Function::First) && words.accept("BY");
        let order = Words(if is_ordered { std::mem::take(&mut words.0) } else { &[] });
        if input.is_none() != matches!(function, Function::Count)
            || !words.0.is_empty()
            || is_ordered && order.0.is_empty()
        {
            return Err(bad_arguments(&name, "Wrong number of arguments"));
        }
        check_limit("the number of properties", order.0.len() / 2, PROPERTIES_MAX)?;
        let input = input.map(|name| self.resolve(definition, name)).transpose()?;
        Ok(Reducer { function, input, order: self.sort_keys(definition, order)? })
    }
}

/// Returns a name without its optional `@`.
fn strip_at_sign(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

/// Returns the name that Redis gives to a reducer without AS.
fn default_name(reduce: &Reduce<'_, '_>) -> Vec<u8> {
    let args = Vec::from_iter(reduce.args.iter().map(|arg| strip_at_sign(arg)));
    [b"__generated_alias", reduce.function, &args.join(&b',')].concat().to_ascii_lowercase()
}

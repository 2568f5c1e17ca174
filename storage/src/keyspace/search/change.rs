//! The change that a write makes to one field of a document. In JSON it has only the edited values.

use super::field::{Field, FieldType, Values};
use super::source::{Source, elements, scalar_values};
use crate::keyspace::values::json::path::difference::Tally;
use crate::keyspace::values::json::value::Json;

/// The change to one field. The default value changes nothing.
#[derive(Debug, Default)]
pub(super) struct Change<'a> {
    /// The removed and the added values. Vectors are always replaced together.
    pub(super) values: [Values<'a>; 2],
    /// Whether the document is in the index without a value, before and after.
    pub(super) is_missing: [bool; 2],
    /// The step and match counts of the field's JSON path in the new document, if known.
    pub(super) tally: Option<Tally>,
}

impl<'a> Change<'a> {
    /// Compares the indexed version of a document with the new one, given the indexed version's
    /// [`Tally`] if it is known. Returns `None` if the new values do not fit the field.
    pub(super) fn between(
        versions: [Option<Source<'a>>; 2],
        field: &Field,
        tally: Option<Tally>,
    ) -> Option<Self> {
        match versions {
            [Some(Source::Json(old)), Some(Source::Json(new))] => {
                Self::of_json([old, new], field, tally)
            }
            [Some(Source::Hash(old)), Some(Source::Hash(new))] => {
                let name = &field.location.identifier;
                match [old, new].map(|hash| hash.get(name).map(|it| it.value())) {
                    [Some(old), Some(new)] if std::ptr::eq(old, new) || old == new => {
                        Some(Self::default())
                    }
                    _ => Self::of_all(versions, field),
                }
            }
            _ => Self::of_all(versions, field),
        }
    }

    fn of_all(versions: [Option<Source<'a>>; 2], field: &Field) -> Option<Self> {
        let mut change = Self::default();
        for (side, version) in versions.into_iter().enumerate() {
            if let Some(source) = version {
                change.values[side] = source.values(field)?;
                change.is_missing[side] = change.values[side] == Values::Missing;
            }
        }
        Some(change)
    }

    fn of_json(roots: [&'a Json; 2], field: &Field, tally: Option<Tally>) -> Option<Self> {
        let path = field.location.path.as_ref().expect("a JSON field has a path");
        let before = tally.or_else(|| path.tally(roots[0]).ok())?;
        let (nodes, after) = path.difference(roots, before)?;
        let values = match &field.field_type {
            FieldType::Vector(..) if nodes[0] == nodes[1] => Default::default(),
            FieldType::Vector(..) => {
                Self::of_all(roots.map(|root| Some(Source::Json(root))), field)?.values
            }
            field_type => {
                let lists = changed_elements(&nodes);
                let [old, new] = lists.map(|list| scalar_values(list.into_iter(), field_type));
                [old?, new?]
            }
        };
        let is_missing = [before, after].map(|tally| tally.values == 0);
        Some(Self { values, is_missing, tally: Some(after) })
    }
}

/// Returns the [`elements`] of the old and the new nodes, skipping most that are in both.
fn changed_elements<'a>([old, new]: &[Vec<&'a Json>; 2]) -> [Vec<&'a Json>; 2] {
    let paired = old.len().min(new.len());
    let mut lists = [old, new].map(|nodes| Vec::from_iter(elements(&nodes[paired..])));
    for (old, new) in old.iter().zip(new).filter(|(old, new)| !old.is_same(new)) {
        let changed = match [*old, *new] {
            pair @ [Json::Array(_), Json::Array(_)] => Json::changed_children(pair),
            pair => pair.map(|node| elements(&[node]).collect()),
        };
        for (list, changed) in lists.iter_mut().zip(changed) {
            list.extend(changed.into_iter().filter(|node| !matches!(node, Json::Null)));
        }
    }
    lists
}

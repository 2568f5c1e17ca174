//! Parses the vector clauses of a query: `KNN` and `VECTOR_RANGE`, with their attributes.

use super::Ball;
use super::input::Input;
use crate::keyspace::primitives::float::double;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::search::definition::Definition;
use crate::keyspace::search::field::FieldType;
use crate::keyspace::search::vector::Probe;
use crate::keyspace::search::words::{self, check_limit, shown, unsupported};

/// The most neighbours that a query may ask for.
const NEIGHBOURS_MAX: usize = 1_000_000;

/// The attributes that trade accuracy for speed in Redis. An exact search satisfies them all.
const HINTS: [&str; 5] = ["EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE", "SHARD_K_RATIO"];

/// A vector clause, and the name that it gives to the distance.
pub(super) type Clause = (Ball, Option<Vec<u8>>);

/// Parses `KNN count @field $vector (attribute value)... ]`. The distance always has a name.
pub(super) fn nearest(
    input: &mut Input<'_>,
    definition: &Definition,
) -> Result<(usize, Clause), Reply> {
    input.expect("KNN")?;
    let count = words::count("KNN", &input.value()?)?;
    check_limit("the number of neighbours", count, NEIGHBOURS_MAX)?;
    input.expect("@")?;
    let name = input.token(b"$]")?;
    let field = definition.field(&name).ok_or_else(|| input.error("Unknown field", &name))?;
    let ball = ball(input, definition, field, f32::INFINITY)?;
    let mut alias = Some([b"__", &name[..], b"_score"].concat());
    while !input.accept("]") {
        let attribute = shown(&input.token(b"]")?).to_ascii_uppercase();
        set_attribute(&attribute, &input.value()?, &mut alias)?;
    }
    input.attributes(|name, value| set_attribute(name, value, &mut alias))?;
    Ok((count, (ball, alias)))
}

/// Parses `radius $vector ]`.
pub(super) fn range(
    input: &mut Input<'_>,
    definition: &Definition,
    field: usize,
) -> Result<Clause, Reply> {
    let text = input.value()?;
    let radius = double::parse(&text).filter(|radius| *radius >= 0.0);
    let reason = || format!("`{}` is not a radius of at least zero", shown(&text));
    let radius = radius.ok_or_else(|| words::bad_arguments("VECTOR_RANGE", &reason()))?;
    let (ball, mut alias) = (ball(input, definition, field, radius as f32)?, None);
    input.expect("]")?;
    input.attributes(|name, value| set_attribute(name, value, &mut alias))?;
    Ok((ball, alias))
}

fn ball(
    input: &mut Input<'_>,
    definition: &Definition,
    field: usize,
    radius: f32,
) -> Result<Ball, Reply> {
    let FieldType::Vector(space, _) = definition.fields[field].field_type else {
        return Err(input.error("Expected a VECTOR field", &definition.fields[field].name));
    };
    let blob = input.parameter()?.ok_or_else(|| input.syntax_error())?;
    let vector = space.decode(blob).ok_or_else(|| {
        let (given, expected) = (blob.len(), space.bytes());
        let reason = if given == expected {
            "query vector has an element that is not finite".to_owned()
        } else {
            format!(
                "query vector blob size ({given}) does not match index's expected size ({expected})"
            )
        };
        Reply::error(format!("Error parsing vector similarity query: {reason}."))
    })?;
    Ok(Ball { field, probe: Probe::new(vector, space.metric), radius })
}

fn set_attribute(name: &str, value: &[u8], alias: &mut Option<Vec<u8>>) -> Result<(), Reply> {
    match name {
        "AS" | "YIELD_DISTANCE_AS" => *alias = Some(value.to_vec()),
        name if HINTS.contains(&name) => {}
        name => return Err(unsupported(&format!("the vector query attribute {name}"))),
    }
    Ok(())
}

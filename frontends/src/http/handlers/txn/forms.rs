//! The OpenAPI schemas of comparisons and operations. Each combination of fields that `parse`
//! accepts is one alternative.

use utoipa::PartialSchema;
use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{
    AdditionalProperties, Array, ArrayBuilder, ObjectBuilder, OneOfBuilder, Schema, SchemaType,
    Type,
};

use crate::http::schema::{Base64, Ttl, null};

/// The most elements of each list.
pub(super) const STEPS_MAX: usize = 10_000;

type Field = (&'static str, RefOr<Schema>);

pub(super) fn comparisons() -> Array {
    let ordered = ["eq", "ne", "lt", "le", "gt", "ge"];
    let [text, binary] = values();
    let conditions = [
        (("version", u64::schema()), &ordered[..]),
        (text, &ordered),
        (binary, &ordered),
        (("exists", bool::schema()), &ordered[..2]),
    ];
    let forms = conditions.into_iter().map(|(condition, relations)| {
        let relation = OneOfBuilder::new().item(one_of(relations)).item(null());
        form(&["version", "value", "value_base64", "exists"], [condition]).property("op", relation)
    });
    list(forms)
}

pub(super) fn operations() -> Array {
    const OPTIONAL: &[&str] = &["value", "value_base64", "ttl_ms"];
    let puts = values().map(|value| {
        let ttl = OneOfBuilder::new().item(Ttl::schema()).item(null());
        form(OPTIONAL, [("op", one_of(&["put"])), value]).property("ttl_ms", ttl)
    });
    list(puts.into_iter().chain([form(OPTIONAL, [("op", one_of(&["get", "delete"]))])]))
}

fn values() -> [Field; 2] {
    [("value", String::schema()), ("value_base64", Base64::schema())]
}

fn one_of(words: &[&str]) -> RefOr<Schema> {
    ObjectBuilder::new().schema_type(Type::String).enum_values(Some(words.iter().copied())).into()
}

/// Returns an object with the `required` fields. Its `other` fields must be absent or null.
fn form(other: &[&str], required: impl IntoIterator<Item = Field>) -> ObjectBuilder {
    let closed =
        ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(false)));
    let object = other.iter().fold(closed, |object, name| object.property(*name, null()));
    required.into_iter().fold(object, |object, (name, it)| object.property(name, it).required(name))
}

/// Returns a list of these forms, each with a key as text or as base64.
fn list(forms: impl Iterator<Item = ObjectBuilder>) -> Array {
    let mut alternatives = OneOfBuilder::new();
    for form in forms.map(ObjectBuilder::build) {
        for (name, other, mut key) in
            [("key", "key_base64", String::schema()), ("key_base64", "key", Base64::schema())]
        {
            if let RefOr::T(Schema::Object(key)) = &mut key {
                key.min_length = Some(1);
            }
            let object = ObjectBuilder::from(form.clone()).property(other, null());
            alternatives = alternatives.item(object.property(name, key).required(name));
        }
    }
    ArrayBuilder::new()
        .schema_type(SchemaType::from_iter([Type::Array, Type::Null]))
        .items(alternatives)
        .max_items(Some(STEPS_MAX))
        .build()
}

//! Changes single values in a TOML file, and keeps the operator's other edits and comments.

use std::fmt::Display;
use std::ops::Range;

use anyhow::{Context, anyhow, ensure};
use toml::de::{DeTable, DeValue};

/// Returns a TOML string. JSON has the same escapes.
pub(super) fn string(text: impl Display) -> String {
    serde_json::Value::from(text.to_string()).to_string()
}

/// Returns a TOML array of strings.
pub(super) fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items.into_iter().map(string)).join(", "))
}

/// Returns a key's value, and where the text has it.
fn find<'a>(text: &'a str, key: &str) -> anyhow::Result<Option<(Range<usize>, DeValue<'a>)>> {
    let table = DeTable::parse(text).map_err(|it| anyhow!("invalid TOML: {}", it.message()))?;
    let mut entries = table.into_inner().into_iter();
    let Some((name, value)) = entries.find(|(it, _)| it.get_ref().replace('_', "-") == key) else {
        return Ok(None);
    };
    let between = text.get(name.span().end..value.span().start);
    ensure!(between.is_some_and(|it| it.trim() == "="), "write its key {key} as {key} = VALUE");
    Ok(Some((value.span(), value.into_inner())))
}

pub(super) fn has_key(text: &str, key: &str) -> bool {
    !matches!(find(text, key), Ok(None))
}

/// Replaces a key's value with this TOML. A key that the text lacks is not added.
pub(super) fn set(text: &mut String, key: &str, value: &str) -> anyhow::Result<()> {
    if let Some(span) = find(text, key)?.map(|(span, _)| span) {
        text.replace_range(span, value);
    }
    Ok(())
}

/// Returns the items of a key whose value is an array, or a string with commas.
pub(super) fn items(text: &str, key: &str) -> anyhow::Result<Vec<String>> {
    let items = find(text, key)?.and_then(|(_, value)| match value {
        DeValue::String(all) => Some(all.split(',').map(|it| it.trim().to_owned()).collect()),
        DeValue::Array(all) => all.iter().map(|it| it.get_ref().as_str().map(Into::into)).collect(),
        _ => None,
    });
    items.with_context(|| format!("its key {key} must be a list of strings"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_changes() {
        let mut text = "# a-b = 1\na_b = [\n  'x', # one\n  'y',\n] # end\n[c]\nd = 1\n".to_owned();
        assert_eq!(items(&text, "a-b").unwrap(), ["x", "y"]);
        set(&mut text, "a-b", "2").unwrap();
        set(&mut text, "d", "3").unwrap();
        set(&mut text, "c", "4").unwrap_err();
        assert_eq!(text, "# a-b = 1\na_b = 2 # end\n[c]\nd = 1\n");
    }
}

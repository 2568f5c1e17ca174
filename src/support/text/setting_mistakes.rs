//! Finds values that are almost surely mistakes, for the settings that both a flag and CONFIG SET
//! can change. Each error is the reason, with the fix.

/// Refuses a `maxmemory` that is a small number without a unit, at which a whole cache is evicted.
pub fn check_maxmemory(text: &str) -> Result<(), String> {
    match text.trim().parse::<u64>() {
        Ok(number @ 1..100_000) => {
            Err(format!("needs a unit: write {number}mb or {number}gb, or {number}b for bytes"))
        }
        _ => Ok(()),
    }
}

/// Refuses a prefix that was meant as a list, as a pattern or as no prefix. It would match no key.
pub fn check_cache_prefixes(prefixes: &str) -> Result<(), String> {
    let is_mistake = |prefix: &&str| *prefix == "none" || prefix.contains([',', ';', '*']);
    let Some(prefix) = prefixes.split(' ').find(is_mistake) else { return Ok(()) };
    let prefix = &prefix[..prefix.floor_char_boundary(100)];
    Err(format!(
        "{prefix:?} would be one literal prefix; separate prefixes with spaces, write them without \
         '*', and give an empty value for no prefix"
    ))
}

//! A brute-force model of search scores, written from docs/reference/search.md, and readers for the
//! replies that it is compared with.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::Reply;

use super::show;

/// The words of each family share a stem. Every other word in the tests has a stem of its own.
const FAMILIES: [&[&str]; 3] =
    [&["run", "runs", "running"], &["connect", "connected", "connection"], &["will", "willing"]];

/// The score of each document, or `None` if it does not match.
pub type Scores = Vec<Option<f64>>;
/// Keys with their scores.
pub type Ranking = Vec<(String, f64)>;

pub fn have_one_stem(one: &str, other: &str) -> bool {
    one == other || FAMILIES.iter().any(|family| family.contains(&one) && family.contains(&other))
}

/// Scores one word. Each document has its length, and the weight of each occurrence.
pub fn bm25(documents: &[(f64, Vec<f64>)]) -> Scores {
    const K1: f64 = 1.2;
    const B: f64 = 0.5;
    let all = documents.len() as f64;
    let found = documents.iter().filter(|(_, weights)| !weights.is_empty()).count() as f64;
    let mean = documents.iter().map(|(length, _)| length).sum::<f64>() / all;
    let rarity = (1.0 + (all - found + 0.5) / (found + 0.5)).ln();
    let score = |(length, weights): &(f64, Vec<f64>)| {
        let frequency: f64 = weights.iter().sum();
        let ratio = if mean > 0.0 { length / mean } else { 1.0 };
        let score = rarity * frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * ratio));
        (!weights.is_empty()).then_some(score)
    };
    documents.iter().map(score).collect()
}

pub fn is_near(one: f64, other: f64) -> bool {
    (one - other).abs() <= 1e-9 * one.abs().max(1.0)
}

/// Returns whether `found` is in order of score and key, and has the expected keys and scores.
pub fn is_ranking_of(found: &Ranking, expected: &Ranking) -> bool {
    let is_found = |(key, score): &(String, f64)| {
        found.iter().any(|(other, actual)| key == other && is_near(*score, *actual))
    };
    found.len() == expected.len()
        && expected.iter().all(is_found)
        && found.is_sorted_by_key(|(key, score)| (-score, key))
}

/// Returns an entry of a RESP3 map.
pub fn entry<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Map(pairs) = reply.in_protocol(true) else { panic!("not a map: {}", show(reply)) };
    pairs.iter().find(|(key, _)| text(key) == name).map(|(_, value)| value)
}

/// Shows a reply, but a string without quotes.
pub fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) | Reply::Status(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        _ => show(reply),
    }
}

fn results(reply: &Reply) -> &[Reply] {
    let Some(Reply::Array(results)) = entry(reply, "results") else { panic!("{}", show(reply)) };
    results
}

/// Reads the reply of FT.SEARCH with WITHSCORES.
pub fn ranking(reply: &Reply) -> Ranking {
    let read = |result| match (entry(result, "id"), entry(result, "score")) {
        (Some(key), Some(Reply::Double(score))) => (text(key), *score),
        _ => panic!("no key and score: {}", show(result)),
    };
    results(reply).iter().map(read).collect()
}

/// Reads the rows of FT.AGGREGATE, without their nulls.
pub fn rows(reply: &Reply) -> Vec<BTreeMap<String, Reply>> {
    let read = |result| {
        let Some(Reply::Map(pairs)) = entry(result, "extra_attributes") else {
            panic!("no properties: {}", show(result));
        };
        let pairs = pairs.iter().filter(|(_, value)| *value != Reply::Null);
        pairs.map(|(name, value)| (text(name), value.clone())).collect()
    };
    results(reply).iter().map(read).collect()
}

//! The model's view of an index: a random definition, and the documents as a scan reads them back.

use raftkv_storage::keyspace::Reply;
use serde_json::Value;

use crate::common::{bytes_of, call, items};
use crate::keyspace_support::{Db, Random};

pub(super) const TEXT_FIELDS: [&str; 2] = ["s", "u"];

#[derive(Clone, Debug, Default)]
pub(super) struct Schema {
    pub(super) is_json: bool,
    pub(super) score: f64,
    /// The WEIGHT of each TEXT field.
    pub(super) weights: [f64; 2],
    /// Whether each TEXT field has NOSTEM.
    pub(super) is_unstemmed: [bool; 2],
    /// The argument of STOPWORDS.
    pub(super) stop_words: Option<&'static [&'static str]>,
}

impl Schema {
    pub(super) fn draw(random: &mut Random, is_json: bool) -> Self {
        Self {
            is_json,
            score: random.pick(&[1.0, 1.0, 0.3]),
            weights: [random.pick(&[1.0, 0.1, 7.0]), random.pick(&[1.0, 2.7, 0.3, 0.0, -1.0])],
            is_unstemmed: [random.one_in(5), random.coin()],
            stop_words: random.pick(&[None, None, Some(&[][..]), Some(&["runs", "the"][..])]),
        }
    }

    pub(super) fn create(&self) -> String {
        let (on, root) = if self.is_json { ("JSON", "$.") } else { ("HASH", "") };
        let mut line = format!("FT.CREATE i ON {on} PREFIX 1 doc SCORE {}", self.score);
        if let Some(words) = self.stop_words {
            line += &format!(" STOPWORDS {} {}", words.len(), words.join(" "));
        }
        line += &format!(
            " SCHEMA {root}t AS t TAG {root}n AS n NUMERIC INDEXMISSING {root}g AS g GEO \
             {root}v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
        );
        for (at, name) in TEXT_FIELDS.iter().enumerate() {
            let option = if self.is_unstemmed[at] { "NOSTEM" } else { "" };
            let path = if self.is_json { ["$.s", "$.u[*]"][at] } else { name };
            line += &format!(" {path} AS {name} TEXT WEIGHT {} {option}", self.weights[at]);
        }
        line
    }

    pub(super) fn is_stop_word(&self, word: &str) -> bool {
        self.stop_words.unwrap_or(&["the", "will"]).contains(&word)
    }
}

#[derive(Debug, Default)]
pub(super) struct Document {
    pub(super) key: String,
    pub(super) tags: Vec<String>,
    /// The values of each TEXT field, as they are stored.
    pub(super) texts: [Vec<String>; 2],
    pub(super) number: Option<i64>,
    pub(super) vector: Option<Vec<f32>>,
    pub(super) points: Vec<[f64; 2]>,
}

impl Document {
    /// Reads a key back. Returns `None` unless it is a valid document.
    pub(super) fn read(db: &mut Db, key: String, is_json: bool) -> Option<Self> {
        let document = if is_json { Self::read_json(db, &key) } else { Self::read_hash(db, &key) };
        Some(Self { key, ..document? })
    }

    fn read_json(db: &mut Db, key: &str) -> Option<Self> {
        let Reply::Bulk(text) = call(db, &format!("JSON.GET {key}")) else { return None };
        let value: Value = serde_json::from_slice(&text).unwrap();
        let strings = |name: &str| -> Vec<String> {
            let values = value[name].as_array().cloned().unwrap_or(vec![value[name].clone()]);
            values.iter().filter_map(|it| Some(it.as_str()?.to_owned())).collect()
        };
        Some(Self {
            key: String::new(),
            tags: strings("t").iter().map(|tag| tag.to_lowercase()).collect(),
            texts: TEXT_FIELDS.map(strings),
            number: if value["n"].is_null() { None } else { Some(value["n"].as_i64()?) },
            vector: serde_json::from_value(value["v"].clone()).unwrap(),
            points: strings("g").iter().map(|text| point(text)).collect::<Option<_>>()?,
        })
    }

    fn read_hash(db: &mut Db, key: &str) -> Option<Self> {
        (db.run(&format!("TYPE {key}")) == "hash").then_some(())?;
        let mut document = Self::default();
        for pair in items(call(db, &format!("HGETALL {key}"))).chunks(2) {
            let value = bytes_of(pair[1].clone());
            let text = String::from_utf8_lossy(&value);
            match &bytes_of(pair[0].clone())[..] {
                b"t" => document.tags = text.split(',').map(str::to_lowercase).collect(),
                b"s" => document.texts[0].push(text.into()),
                b"u" => document.texts[1].push(text.into()),
                b"n" => document.number = Some(text.parse().ok()?),
                b"g" => document.points.push(point(&text)?),
                _ => {
                    let elements = value.as_chunks().0.iter().map(|it| f32::from_le_bytes(*it));
                    document.vector = Some(elements.collect());
                }
            }
        }
        Some(document)
    }

    /// Returns the squared distance from the origin.
    pub(super) fn distance(&self) -> Option<i64> {
        Some(self.vector.as_ref()?.iter().map(|element| (element * element) as i64).sum())
    }

    /// Returns the words of each value of a TEXT field.
    pub(super) fn words(&self, field: usize) -> impl Iterator<Item = Vec<String>> {
        self.texts[field].iter().map(|text| text.split(' ').map(str::to_lowercase).collect())
    }
}

fn point(text: &str) -> Option<[f64; 2]> {
    let (longitude, latitude) = text.split_once(',')?;
    Some([longitude.parse().ok()?, latitude.parse().ok()?])
}

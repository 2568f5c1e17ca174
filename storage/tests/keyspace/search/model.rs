//! Compares random queries with a scan that reads every key back, through all kinds of key changes.
//! The scan shares no code with the engine.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use serde_json::{Value, json};

use super::{blob, keys_of, search};
use crate::common::{batch, bytes_of, call, items, restart, restore};
use crate::keyspace_support::{Db, Random, seed};

/// The keys from 60 on have another prefix.
const KEYS: usize = 70;
/// The first is by far the most frequent.
const WORDS: [&str; 8] = ["ab", "ab", "ab", "abc", "bc", "cab", "dd", "longer_than_eight"];
const FIELDS: [&str; 4] = ["t", "s", "n", "v"];

fn key(number: usize) -> String {
    format!("{}{number}", if number < 60 { "doc" } else { "other" })
}

#[derive(Debug, Default)]
struct Document {
    tags: Vec<String>,
    words: Vec<String>,
    number: Option<i64>,
    vector: Option<Vec<f32>>,
}

/// Reads a key back. Returns `None` unless it is a valid document.
fn read(db: &mut Db, key: &str, is_json: bool) -> Option<Document> {
    let parts = |text: &str, separator| text.split(separator).map(str::to_lowercase).collect();
    let mut document = Document::default();
    if is_json {
        let Reply::Bulk(text) = call(db, &format!("JSON.GET {key}")) else { return None };
        let value: Value = serde_json::from_slice(&text).unwrap();
        let tags = value["t"].as_array().into_iter().flatten();
        document.tags = tags.map(|tag| tag.as_str().unwrap().to_lowercase()).collect();
        document.words = value["s"].as_str().map(|text| parts(text, ' ')).unwrap_or_default();
        document.number = if value["n"].is_null() { None } else { Some(value["n"].as_i64()?) };
        document.vector = serde_json::from_value(value["v"].clone()).unwrap();
        return Some(document);
    }
    (db.run(&format!("TYPE {key}")) == "hash").then_some(())?;
    for pair in items(call(db, &format!("HGETALL {key}"))).chunks(2) {
        let value = bytes_of(pair[1].clone());
        let text = String::from_utf8_lossy(&value);
        match &bytes_of(pair[0].clone())[..] {
            b"t" => document.tags = parts(&text, ','),
            b"s" => document.words = parts(&text, ' '),
            b"n" => document.number = Some(text.parse().ok()?),
            _ => {
                let elements = value.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes));
                document.vector = Some(elements.collect());
            }
        }
    }
    Some(document)
}

/// Returns the squared distance from the origin.
fn distance(document: &Document) -> Option<i64> {
    Some(document.vector.as_ref()?.iter().map(|element| (element * element) as i64).sum())
}

type Predicate = Box<dyn Fn(&Document) -> bool>;

/// Returns the text of a random query, and its meaning.
fn query(random: &mut Random, depth: usize) -> (String, Predicate) {
    let (word, next) = (random.pick(&WORDS), random.pick(&WORDS));
    let (low, length) = (random.below(20) as i64 - 10, random.pick(&[0, 1, 5, 30]));
    let has = |list: &[String], word: &str| list.iter().any(|it| it == word);
    match random.below(if depth == 0 { 9 } else { 17 }) {
        0 => (format!("@t:{{{word}}}"), Box::new(move |it| has(&it.tags, word))),
        1 => (
            format!("@t:{{{word}*}}"),
            Box::new(move |it| it.tags.iter().any(|it| it.starts_with(word))),
        ),
        2 => (word.to_owned(), Box::new(move |it| has(&it.words, word))),
        3 => (
            format!("@s:*{word}"),
            Box::new(move |it| it.words.iter().any(|it| it.ends_with(word))),
        ),
        4 => (
            format!("\"{word} {next}\""),
            Box::new(move |it| it.words.windows(2).any(|pair| pair == [word, next])),
        ),
        5 | 6 => (
            format!("@n:[({low} {}]", low + length),
            Box::new(move |it| it.number.is_some_and(|n| low < n && n <= low + length)),
        ),
        7 => ("ismissing(@n)".to_owned(), Box::new(|it| it.number.is_none())),
        8 => (
            format!("@v:[VECTOR_RANGE {length} $v]"),
            Box::new(move |it| distance(it).is_some_and(|distance| distance <= length)),
        ),
        9 => ("*".to_owned(), Box::new(|_| true)),
        operator => {
            let ((left, first), (right, second)) =
                (query(random, depth - 1), query(random, depth - 1));
            match operator {
                10 | 11 => (format!("-({left})"), Box::new(move |it| !first(it))),
                12 | 13 => {
                    (format!("({left} | {right})"), Box::new(move |it| first(it) || second(it)))
                }
                _ => (format!("({left} {right})"), Box::new(move |it| first(it) && second(it))),
            }
        }
    }
}

struct Run {
    db: Db,
    random: Random,
    is_json: bool,
}

impl Run {
    fn create(&mut self) {
        let vector = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
        let (on, root) = if self.is_json { ("JSON", "$.") } else { ("HASH", "") };
        let schema = format!(
            "{root}t AS t TAG {root}s AS s TEXT {root}n AS n NUMERIC INDEXMISSING \
             {root}v AS v {vector}"
        );
        assert_eq!(self.db.run(&format!("FT.CREATE i ON {on} PREFIX 1 doc SCHEMA {schema}")), "OK");
    }

    fn write(&mut self, key: &str, field: &str) {
        let random = &mut self.random;
        let mut words =
            Vec::from_iter((0..=random.below(3)).map(|_| random.pick(&WORDS).to_owned()));
        if random.coin() {
            words[0].make_ascii_uppercase();
        }
        let number = random.below(20) as i64 - 10;
        let vector = [(); 2].map(|()| random.below(7) as f32 - 3.0);
        let (plain, json) = match field {
            "t" => (words.join(",").into_bytes(), json!(words)),
            "s" => (words.join(" ").into_bytes(), json!(words.join(" "))),
            "n" if random.one_in(10) => (b"invalid".to_vec(), json!("invalid")),
            "n" => (number.to_string().into_bytes(), json!(number)),
            _ => (blob(&vector), json!(vector)),
        };
        if self.is_json != random.one_in(20) {
            self.db.run(&format!("JSON.SET {key} $ {{}} NX"));
            let (path, text) = (format!("$.{field}"), json.to_string());
            self.db.call(&[b"JSON.SET", key.as_bytes(), path.as_bytes(), text.as_bytes()]);
        } else {
            self.db.call(&[b"HSET", key.as_bytes(), field.as_bytes(), &plain]);
        }
    }

    fn change(&mut self) {
        let [one, other] = [(); 2].map(|()| key(self.random.below(KEYS)));
        let (field, ttl) = (self.random.pick(&FIELDS), 2 + self.random.below(40));
        let lines = match self.random.below(100) {
            0..35 => return FIELDS.into_iter().for_each(|field| self.write(&one, field)),
            35..55 => return self.write(&one, field),
            55..60 => format!("HDEL {one} {field}; JSON.DEL {one} $.{field}"),
            60..62 => {
                format!("HINCRBY {one} n 1; JSON.NUMINCRBY {one} $.n 1; JSON.ARRPOP {one} $.t")
            }
            62..64 => format!("SET {one} string; DEL {one} {other}"),
            64..67 => format!("PEXPIRE {one} {ttl}"),
            67..73 => format!("HPEXPIRE {one} {ttl} FIELDS 1 {field}"),
            73..76 => format!("RENAME {one} {other}"),
            76..79 => format!("COPY {one} {other} REPLACE"),
            79..81 => format!("MOVE {one} 1; SELECT 1; MOVE {other} 0"),
            81 => "SWAPDB 0 1".to_owned(),
            82 => "SWAPDB 0 1; SWAPDB 0 1".to_owned(),
            83..86 => {
                if let Reply::Bulk(payload) = call(&mut self.db, &format!("DUMP {one}")) {
                    assert_eq!(restore(&mut self.db, &other, &payload), Reply::Ok);
                }
                return;
            }
            86..88 => return restart(&mut self.db),
            88 if self.random.one_in(4) => {
                self.db.run(self.random.pick(&["FT.DROPINDEX i", "FT.DROPINDEX i", "FLUSHALL"]));
                return self.create();
            }
            89 if self.random.one_in(3) => return self.expire_many(),
            88..92 => return self.db.pass(10),
            _ => return drop(self.db.execute(Batch::building_index(self.random.below(800)))),
        };
        self.db.execute(batch(&lines));
    }

    /// Lets more fields expire than one entry removes, so that documents stay after their deadline.
    fn expire_many(&mut self) {
        let fields: String = (0..1100).map(|field| format!(" {field} v")).collect();
        self.db.run(&format!("HSETEX filler PX 1 FIELDS 1100{fields}"));
        for _ in 0..5 {
            let [one, other] = [(); 2].map(|()| key(self.random.below(KEYS)));
            self.db.execute(batch(&format!("PEXPIRE {one} 2; HPEXPIRE {other} 2 FIELDS 2 t n")));
        }
        self.db.pass(50);
        self.compare();
    }

    fn compare(&mut self) {
        let (db, random) = (&mut self.db, &mut self.random);
        let documents =
            (0..60).map(key).filter_map(|key| Some((read(db, &key, self.is_json)?, key)));
        let documents: Vec<(Document, String)> = documents.collect();
        for _ in 0..8 {
            let (mut text, is_match) = query(random, 3);
            let mut matches: Vec<_> = documents.iter().filter(|(it, _)| is_match(it)).collect();
            matches.sort_by_key(|(_, key)| key);
            let (offset, count) = (random.pick(&[0, 0, 3]), random.pick(&[0, 4, 100, 100]));
            let mut options = format!("NOCONTENT DIALECT 2 LIMIT {offset} {count}");
            if random.one_in(3) {
                text += "=>[KNN 7 @v $v]";
                matches.retain(|(it, _)| it.vector.is_some());
                matches.sort_by_key(|(it, _)| distance(it));
                matches.truncate(7);
            }
            if random.one_in(3) {
                options += " SORTBY n DESC";
                matches.sort_by_key(|(it, key)| (std::cmp::Reverse(it.number), key));
            } else if random.one_in(3) {
                options += " SORTBY n";
                matches.sort_by_key(|(it, key)| (it.number.is_none(), it.number, key));
            }
            let reply = search(db, &text, &options, &[0.0, 0.0]);
            let page = matches.iter().skip(offset).take(count).map(|(_, key)| key.as_str());
            let context = format!("{text} {options}");
            assert_eq!(keys_of(reply.clone()), page.collect::<Vec<_>>().join(" "), "{context}");
            assert_eq!(items(reply)[0], Reply::Integer(matches.len() as i64), "{context}");
        }
    }
}

fn run(is_json: bool) {
    let mut run = Run { db: Db::upgraded(), random: Random(seed()), is_json };
    run.create();
    let mut compared = [0, 0];
    for _ in 0..250 {
        (0..8).for_each(|_| run.change());
        run.compare();
        compared[usize::from(run.db.keyspace.is_building_index())] += 1;
    }
    assert!(!compared.contains(&0), "complete and incomplete indexes: {compared:?}");
}

#[test]
fn searches_of_hashes_agree_with_a_scan() {
    run(false);
}

#[test]
fn searches_of_json_agree_with_a_scan() {
    run(true);
}

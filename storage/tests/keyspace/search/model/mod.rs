//! Compares random searches and aggregations with a scan that reads every key back, through all
//! kinds of key changes. The scan shares no code with the engine.

mod documents;
mod pipelines;
mod queries;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_test_support::needs;
use serde_json::json;

use super::{blob, finish_builds, keys_of, request, unbuild};
use crate::common::{batch, call, items, reloaded, restart, restore};
use crate::keyspace_support::ranking::{Ranking, is_ranking_of, ranking, text};
use crate::keyspace_support::{Db, Random, seed};
use documents::{Document, Schema};
use pipelines::Pipeline;
use queries::Queries;

/// The keys from 60 on have another prefix.
const KEYS: usize = 70;
/// The first is by far the most frequent.
const WORDS: [&str; 16] = [
    "ab",
    "ab",
    "ab",
    "abc",
    "bc",
    "cab",
    "longer_than_eight",
    "run",
    "runs",
    "running",
    "connect",
    "connected",
    "connection",
    "will",
    "willing",
    "the",
];
const FIELDS: [&str; 6] = ["t", "s", "u", "n", "v", "g"];

fn key(number: usize) -> String {
    format!("{}{number}", if number < 60 { "doc" } else { "other" })
}

struct Run {
    db: Db,
    random: Random,
    schema: Schema,
    /// Other states of the same documents and index, which must give the same replies.
    twins: Vec<Db>,
}

impl Run {
    fn create(&mut self) {
        self.schema = Schema::draw(&mut self.random, self.schema.is_json);
        assert_eq!(self.db.run(&self.schema.create()), "OK");
    }

    fn write(&mut self, key: &str, field: &str) {
        let random = &mut self.random;
        let mut words =
            Vec::from_iter((0..=random.below(6)).map(|_| random.pick(&WORDS).to_owned()));
        if random.coin() {
            words[0].make_ascii_uppercase();
        }
        let number = random.below(20) as i64 - 10;
        let vector = [(); 2].map(|()| random.below(7) as f32 - 3.0);
        let points = [number, -number].map(|it| format!("{it},{}", random.below(3)));
        let (plain, json) = match field {
            "t" => (words.join(",").into_bytes(), json!(words)),
            "s" => (words.join(" ").into_bytes(), json!(words.join(" "))),
            "u" => {
                let values = Vec::from_iter(words.chunks(3).map(|words| words.join(" ")));
                (words.join(" ").into_bytes(), json!(values))
            }
            "n" | "g" if random.one_in(15) => (b"invalid".to_vec(), json!("invalid")),
            "n" => (number.to_string().into_bytes(), json!(number)),
            "g" if random.coin() => (points[0].clone().into_bytes(), json!(points[0])),
            "g" => (points[0].clone().into_bytes(), json!(points)),
            _ => (blob(&vector), json!(vector)),
        };
        if self.schema.is_json != random.one_in(20) {
            self.db.run(&format!("JSON.SET {key} $ {{}} NX"));
            let (path, text) = (format!("$.{field}"), json.to_string());
            self.db.call(&[b"JSON.SET", key.as_bytes(), path.as_bytes(), text.as_bytes()]);
        } else {
            self.db.call(&[b"HSET", key.as_bytes(), field.as_bytes(), &plain]);
        }
    }

    /// Changes a part of a JSON field.
    fn edit(&mut self, key: &str) {
        let word = self.random.pick(&WORDS);
        let (command, path, value) = match self.random.below(7) {
            0 => ("JSON.STRAPPEND", "$.s", json!(format!(" {word}"))),
            1 => ("JSON.STRAPPEND", "$.u[-1]", json!(format!(" {word} {word}"))),
            // This changes the last word, and no word of the tests has the stem of the result.
            2 => ("JSON.STRAPPEND", "$.s", json!("x")),
            3 => ("JSON.ARRAPPEND", "$.u", json!(word)),
            4 => ("JSON.SET", "$.u[0]", json!(word)),
            5 => ("JSON.ARRPOP", "$.g", json!(0)),
            _ => ("JSON.ARRPOP", "$.u", json!(0)),
        };
        self.db.call(&[command, key, path, &value.to_string()].map(str::as_bytes));
    }

    fn change(&mut self) {
        let [one, other] = [(); 2].map(|()| key(self.random.below(KEYS)));
        let (field, ttl) = (self.random.pick(&FIELDS), 2 + self.random.below(40));
        let lines = match self.random.below(100) {
            0..35 => return FIELDS.into_iter().for_each(|field| self.write(&one, field)),
            35..48 => return self.write(&one, field),
            48..55 => return self.edit(&one),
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
            88 => {
                self.db.run(if self.random.one_in(12) { "FLUSHALL" } else { "FT.DROPINDEX i" });
                return self.create();
            }
            89 if self.random.one_in(3) => return self.expire_many(),
            89..92 => return self.db.pass(10),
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
            self.db.execute(batch(&format!("PEXPIRE {one} 2; HPEXPIRE {other} 2 FIELDS 3 t n s")));
        }
        self.db.pass(50);
        self.compare(true);
    }

    /// Makes a reloaded, an unbuilt and a rebuilt copy of the index.
    fn make_twins(&mut self) {
        let Db { keyspace, index, now } = &self.db;
        let [reloaded, mut unbuilt, mut rebuilt, mut finished] =
            [(); 4].map(|()| Db { keyspace: reloaded(keyspace), index: *index, now: *now });
        unbuild(&mut unbuilt);
        unbuild(&mut rebuilt);
        for db in [&mut rebuilt, &mut finished] {
            // Each entry removes some of the expired keys and fields.
            (0..5).for_each(|_| db.pass(0));
            finish_builds(db, 500);
        }
        assert_eq!(rebuilt.keyspace.used_memory(), finished.keyspace.used_memory());
        self.twins = vec![reloaded, unbuilt, rebuilt];
    }

    fn request(&mut self, command: &str, query: &str, options: &str) -> Reply {
        let reply = request(&mut self.db, command, query, options, &[0.0, 0.0]);
        assert!(!matches!(reply, Reply::Error(_)), "{query} {options}: {reply:?}");
        for (at, twin) in self.twins.iter_mut().enumerate() {
            let other = request(twin, command, query, options, &[0.0, 0.0]);
            assert_eq!(other, reply, "twin {at}: {query} {options}");
        }
        reply
    }

    fn compare(&mut self, has_twins: bool) {
        let schema = self.schema.clone();
        let read = |key| Document::read(&mut self.db, key, schema.is_json);
        let documents = BTreeSet::from_iter((0..60).map(key)).into_iter().filter_map(read);
        let documents = Vec::from_iter(documents);
        self.twins.clear();
        if has_twins {
            self.make_twins();
        }
        let tags = BTreeSet::from_iter(documents.iter().flat_map(|it| it.tags.clone()));
        for db in self.twins.iter_mut().chain([&mut self.db]) {
            let actual = items(call(db, "FT.TAGVALS i t").into_protocol(false));
            assert_eq!(Vec::from_iter(actual.iter().map(text)), Vec::from_iter(tags.clone()));
        }
        let mut queries = Queries::new(&schema, &documents);
        for _ in 0..6 {
            queries.is_verbatim = self.random.one_in(5);
            let options = if queries.is_verbatim { "DIALECT 2 VERBATIM" } else { "DIALECT 2" };
            let (query, scores) = queries.draw(&mut self.random, 3);
            let matches = documents.iter().zip(scores);
            let matches = matches.filter_map(|(it, score)| Some((it, score? * schema.score)));
            self.compare_query(query, options, matches.collect());
        }
    }

    /// The matches have their expected scores, and are in the order of their keys.
    fn compare_query(&mut self, mut query: String, options: &str, mut matches: Vec<Match<'_>>) {
        let all = format!("{options} NOCONTENT WITHSCORES LIMIT 0 100");
        let found = ranking(&self.request("FT.SEARCH", &query, &all));
        let expected = keyed(&matches);
        let context = format!("{:?}\n{query} {options}", self.schema);
        assert!(is_ranking_of(&found, &expected), "{context}\n{found:?}\nis not {expected:?}");
        // Rounding can break a tie, so the exact scores of the engine decide the order of a page.
        for (document, score) in &mut matches {
            *score = found.iter().find(|(key, _)| *key == document.key).unwrap().1;
        }
        let is_knn = self.random.one_in(4);
        if is_knn {
            query += "=>[KNN 7 @v $v AS d]";
            matches.retain(|(it, _)| it.vector.is_some());
            matches.sort_by_key(|(it, _)| it.distance());
            matches.truncate(7);
        }
        let pipeline = Pipeline::draw(&mut self.random, &matches, is_knn);
        let steps = format!("{options}{}", pipeline.steps);
        pipeline.check(&self.request("FT.AGGREGATE", &query, &steps), &format!("{query} {steps}"));
        if !is_knn {
            matches.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        }
        self.compare_page(&query, options, matches);
    }

    /// The matches are in the order that they have without SORTBY.
    fn compare_page(&mut self, query: &str, options: &str, mut matches: Vec<Match<'_>>) {
        let (offset, count) = (self.random.pick(&[0, 0, 3]), self.random.pick(&[0, 1, 4, 4, 100]));
        let mut options = format!("{options} NOCONTENT LIMIT {offset} {count}");
        if self.random.one_in(5) {
            options += " SORTBY n DESC";
            matches.sort_by_key(|(it, _)| (Reverse(it.number), &it.key));
        } else if self.random.one_in(5) {
            options += " SORTBY n";
            matches.sort_by_key(|(it, _)| (it.number.is_none(), it.number, &it.key));
        }
        let page = Ranking::from_iter(keyed(&matches).into_iter().skip(offset).take(count));
        let context = format!("{query} {options}");
        let reply = self.request("FT.SEARCH", query, &options).into_protocol(false);
        let keys = Vec::from_iter(page.iter().map(|(key, _)| key.as_str()));
        assert_eq!(keys_of(reply.clone()), keys.join(" "), "{context}");
        assert_eq!(items(reply)[0], Reply::Integer(matches.len() as i64), "{context}");
        let reply = self.request("FT.SEARCH", query, &format!("{options} WITHSCORES"));
        assert_eq!(ranking(&reply), page, "{context}");
    }
}

type Match<'a> = (&'a Document, f64);

fn keyed(matches: &[Match<'_>]) -> Ranking {
    matches.iter().map(|(document, score)| (document.key.clone(), *score)).collect()
}

fn run(is_json: bool) {
    let schema = Schema { is_json, ..Schema::default() };
    let mut run = Run { db: Db::upgraded(), random: Random(seed()), schema, twins: Vec::new() };
    run.create();
    let mut compared = [0, 0];
    for round in 0..160 {
        (0..8).for_each(|_| run.change());
        run.compare(round % 10 == 0);
        compared[usize::from(run.db.keyspace.is_building_index())] += 1;
    }
    assert!(!compared.contains(&0), "complete and incomplete indexes: {compared:?}");
}

#[needs("slow-tests")]
#[test]
fn searches_of_hashes_agree_with_a_scan() {
    run(false);
}

#[needs("slow-tests")]
#[test]
fn searches_of_json_agree_with_a_scan() {
    run(true);
}

//! The ordered index: a listing with it equals one that scans, whenever it was built.

use raftkv_storage::keyspace::{DbIndex, http};

use crate::keyspace_support::{Db, Random, seed};

fn word(random: &mut Random, letters_max: usize) -> String {
    (0..random.below(letters_max + 1)).map(|_| random.pick(&['a', 'b', 'c'])).collect()
}

#[test]
fn indexed_listing_equals_a_scan_through_random_writes() {
    let mut random = Random(seed());
    let [mut indexed, mut plain] = [Db::upgraded(), Db::upgraded()];
    let (mut complete, mut items) = (0, 0);
    for _ in 0..6_000 {
        let [key, other] = [(); 2].map(|()| word(&mut random, 5));
        let line = match random.below(1_000) {
            0 => "FLUSHDB".to_owned(),
            1 => "SWAPDB 0 1".to_owned(),
            2..100 => format!(r#"RENAME "{key}" "{other}""#),
            100..200 => format!(r#"DEL "{key}""#),
            200..300 => format!(r#"SET "{key}" v PX 40"#),
            300..400 => format!(r#"HSETEX "{key}" PX 40 FIELDS 1 f v"#),
            400..500 => format!(r#"LPOP "{key}""#),
            500..600 => format!(r#"RPUSH "{key}" v"#),
            _ => format!(r#"SET "{key}" v"#),
        };
        for db in [&mut indexed, &mut plain] {
            db.now += 1;
            db.run(&line);
        }
        if random.one_in(300) {
            indexed.keyspace.drop_ordered_indexes();
        }
        complete += usize::from(indexed.keyspace.build_ordered_index(DbIndex::ZERO, 3));

        let prefix = word(&mut random, 2);
        let after = random.coin().then(|| word(&mut random, 4));
        let patterns: Vec<_> = (0..random.below(4))
            .map(|_| word(&mut random, 2) + random.pick(&["*", "", "?b*", "[ab]*", "\\a*"]))
            .collect();
        let patterns: Vec<_> = patterns.iter().map(String::as_bytes).collect();
        let after = after.as_ref().map(String::as_bytes);
        let batch = http::list_matching(prefix.as_bytes(), after, 1 + random.below(20), &patterns);
        let page = plain.execute(batch.clone());
        assert_eq!(indexed.execute(batch), page, "{prefix} {after:?} {patterns:?}");
        items += http::listed(&page[0]).unwrap().0.len();
    }
    assert!(complete > 2_000 && items > 5_000, "{complete} indexed pages, {items} items");
}

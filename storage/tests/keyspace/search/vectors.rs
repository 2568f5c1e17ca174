//! Vector fields: metrics, element types, KNN and range queries.

use super::{assert_like, blob, check, info, keys_of, prepared, search, set_json};
use crate::keyspace_support::{Db, Random, seed, show};

fn indexed(metric: &str, vectors: &[Vec<f32>]) -> Db {
    let dimensions = vectors[0].len();
    let mut db = prepared(&format!(
        "FT.CREATE i SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM {dimensions} \
         DISTANCE_METRIC {metric}"
    ));
    for (number, vector) in vectors.iter().enumerate() {
        let number = number.to_string().into_bytes();
        db.call(&[b"HSET", &number, b"n", &number, b"v", &blob(vector)]);
    }
    db
}

fn plane(metric: &str) -> Db {
    indexed(metric, &[[3.0, 4.0], [0.0, 2.0], [-1.0, 0.0], [0.0, 0.0]].map(Vec::from))
}

#[test]
fn distances_follow_the_metric() {
    for (metric, expected) in [
        ("L2", r#"[4 "3" {"d": "1"} "2" {"d": "4"} "1" {"d": "5"} "0" {"d": "20"}]"#),
        ("IP", r#"[4 "0" {"d": "-2"} "1" {"d": "1"} "3" {"d": "1"} "2" {"d": "2"}]"#),
        (
            "COSINE",
            r#"[4 "0" {"d": "0.40000000596"} "1" {"d": "1"} "3" {"d": "1"} "2" {"d": "2"}]"#,
        ),
    ] {
        let reply = search(&mut plane(metric), "*=>[KNN 9 @v $v AS d]", "RETURN 1 d", &[1.0, 0.0]);
        assert_eq!(show(&reply), expected, "{metric}");
    }
}

#[test]
fn knn_and_ranges_combine_with_filters_and_sorting() {
    let db = &mut plane("L2");
    check(
        db,
        "DIALECT 2 PARAMS 2 k 2",
        "*=>[KNN $k @v $v] -> 3 2
         (@n:[0 1])=>[KNN 1 @v $v EF_RUNTIME 10] -> 1
         *=>[KNN 0 @v $v] ->
         @v:[VECTOR_RANGE 4 $v] -> 1 2 3
         @v:[VECTOR_RANGE 1 $v] | @n:[0 0] -> 0 2 3
         *=>[KNN 1 @n $v] -> Expected a VECTOR field…
         *=>[KNN 1 @v $k] -> Error parsing vector similarity query: query vector blob size (1)…
         *=>[KNN 1 @v $v AS n] -> Property `n` already exists in schema
         *=>[KNN 1000001 @v $v] -> ERR the number of neighbours exceeds…
         @v:[VECTOR_RANGE -1 $v] -> Bad arguments for VECTOR_RANGE…",
    );
    check(db, "SORTBY n", "*=>[KNN 3 @v $v] -> 1 2 3");
    check(
        db,
        "SORTBY d DESC LIMIT 0 2",
        "@v:[VECTOR_RANGE 4 $v]=>{$YIELD_DISTANCE_AS: d; $EPSILON: 0.1} (*) -> 1 2
         *=>[KNN 2 @v $v]=>{$yield_distance_as: d} -> 2 3",
    );
    let whole = show(&search(db, "*=>[KNN 1 @v $v]", "", &[0.0, 0.0]));
    assert_like(&whole, r#"[1 "3" {"__v_score": "0", "n": "3", "v": …"#, "");
}

#[test]
fn long_vectors_are_ranked_as_in_double_precision() {
    let mut random = Random(seed());
    let mut draw = || Vec::from_iter((0..1000).map(|_| random.below(17) as f32 - 8.0));
    let (vectors, probe) = (Vec::from_iter((0..100).map(|_| draw())), draw());
    let db = &mut indexed("L2", &vectors);
    (0..100).step_by(3).for_each(|key| drop(db.run(&format!("HDEL {key} v"))));
    let distance = |key: usize| {
        vectors[key].iter().zip(&probe).map(|(x, y)| f64::from(x - y).powi(2)).sum::<f64>() as u64
    };
    let mut ranked: Vec<_> =
        (0..100).filter(|key| key % 3 > 0).map(|key| (distance(key), key.to_string())).collect();
    ranked.sort();
    let expected: Vec<_> = ranked.into_iter().take(10).map(|(_, key)| key).collect();
    for query in ["*=>[KNN 10 @v $v]", "@n:[0 99]=>[KNN 10 @v $v]"] {
        assert_eq!(keys_of(search(db, query, "NOCONTENT", &probe)), expected.join(" "));
    }
}

#[test]
fn every_element_type_is_decoded() {
    for (name, minus_two, one) in [
        ("FLOAT64", &(-2f64).to_le_bytes()[..], &1f64.to_le_bytes()[..]),
        ("FLOAT16", &[0, 0xc0], &[0, 0x3c]),
        ("BFLOAT16", &[0, 0xc0], &[0x80, 0x3f]),
        ("INT8", &[0xfe], &[1]),
        ("UINT8", &[0xfe], &[0xfb]),
    ] {
        let schema = format!("SCHEMA v VECTOR FLAT 6 TYPE {name} DIM 1 DISTANCE_METRIC L2");
        let mut db = prepared(&format!("FT.CREATE i {schema}"));
        db.call(&[b"HSET", b"k", b"v", minus_two]);
        let query = b"*=>[KNN 1 @v $v AS d]";
        let reply = db.call(&[
            b"FT.SEARCH",
            b"i",
            query,
            b"RETURN",
            b"1",
            b"d",
            b"PARAMS",
            b"2",
            b"v",
            one,
        ]);
        assert_eq!(show(reply.in_protocol(false)), r#"[1 "k" {"d": "9"}]"#, "{name}");
    }
}

#[test]
fn malformed_vector_leaves_its_document_out_until_it_is_repaired() {
    let db = &mut plane("L2");
    db.call(&[b"HSET", b"0", b"v", b"short"]);
    db.call(&[b"HSET", b"1", b"v", &blob(&[f32::NAN, 0.0])]);
    check(db, "", "* -> 2 3");
    assert_eq!(info(db, "hash_indexing_failures"), "2");
    db.run("HDEL 0 v");
    check(db, "", "@n:[0 1] -> 0");
    assert_eq!(info(db, "hash_indexing_failures"), "1");
}

#[test]
fn document_with_several_vectors_counts_once_by_the_nearest() {
    let db = &mut prepared(
        "FT.CREATE i ON JSON SCHEMA $.v[*] AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 \
         DISTANCE_METRIC L2",
    );
    set_json(db, "a", r#"{"v":[[9,9],[1,0.5],[1,1]]}"#);
    set_json(db, "b", r#"{"v":[[2,0]]}"#);
    let reply = search(db, "*=>[KNN 2 @v $v AS d]", "RETURN 1 d", &[0.0, 0.0]);
    assert_eq!(show(&reply), r#"[2 "a" {"d": "1.25"} "b" {"d": "4"}]"#);
}

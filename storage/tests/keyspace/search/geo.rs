//! GEO fields: values, queries, and a comparison with the haversine formula.

use super::{built_and_unbuilt, check, check_refusals, found, info, prepared, resp2, set_json};
use crate::keyspace_support::{Random, seed};

const LATITUDE_MAX: f64 = 85.051_128_78;
const CITIES: &str = r#"FT.CREATE i SCHEMA g GEO INDEXMISSING t TAG hidden GEO NOINDEX
    HSET berlin g 13.405,52.52 t de hidden 0,0
    HSET potsdam g "13.0645 52.3906" t de
    HSET paris g 2.3522,48.8566 t fr
    HSET nowhere t de"#;

/// Returns the distance between two pairs of longitude and latitude, on Redis' sphere.
pub(super) fn metres(one: [f64; 2], other: [f64; 2]) -> f64 {
    let haversine = |at: usize| ((one[at] - other[at]).to_radians() / 2.0).sin().powi(2);
    let cosines = one[1].to_radians().cos() * other[1].to_radians().cos();
    2.0 * 6_372_797.560_856 * (haversine(1) + cosines * haversine(0)).min(1.0).sqrt().asin()
}

/// Returns a point that is often at or near an edge of the map, or of its largest cells.
fn point(random: &mut Random) -> [f64; 2] {
    [180.0, LATITUDE_MAX].map(|limit| {
        let start = limit * random.pick(&[-1.0, -1.0, 0.0, 0.5, 1.0, 1.0]);
        let spread = random.pick(&[0.0, 1e-6, 1e-3, 1.0, 20.0, limit]);
        let offset = spread * (random.below(2001) as f64 / 1000.0 - 1.0);
        if (start + offset).abs() > limit { start - offset } else { start + offset }
    })
}

#[test]
fn radius_queries_agree_with_the_haversine_formula() {
    let random = &mut Random(seed());
    let points = Vec::from_iter((0..300).map(|_| point(random)));
    let writes = points.iter().enumerate().map(|(at, [x, y])| format!("\nHSET {at:03} g {x},{y}"));
    let dbs =
        &mut built_and_unbuilt(&format!("FT.CREATE i SCHEMA g GEO{}", String::from_iter(writes)));
    for _ in 0..600 {
        let centre = if random.coin() { point(random) } else { random.pick(&points) };
        let radius = match random.below(3) {
            0 => random.pick(&[0.0, 0.1, 150.0, 1e5, 6e5, 1.2e6, 1e7, 2.1e7, 1e300]),
            _ => metres(centre, random.pick(&points)) * random.pick(&[0.9999, 1.0001]),
        };
        let (unit, size) = random.pick(&[("m", 1.0), ("km", 1e3), ("mi", 1609.34), ("ft", 0.3048)]);
        let circle = format!("{} {} {:e} {unit}", centre[0], centre[1], radius / size);
        let (query, option) = match random.coin() {
            true => (format!("@g:[{circle}]"), String::new()),
            false => ("*".to_owned(), format!("GEOFILTER g {circle}")),
        };
        let [keys, scanned] =
            dbs.each_mut().map(|db| found(db, &query, &format!("LIMIT 0 300 {option}")));
        assert_eq!(keys, scanned, "{circle}");
        for (at, point) in points.iter().enumerate() {
            let distance = metres(centre, *point);
            // Rounding decides for a point on the circle, unless that is its centre.
            if *point == centre || (distance - radius).abs() > 1e-6 + radius * 1e-7 {
                let is_found = keys.contains(&format!("{at:03}"));
                assert_eq!(is_found, distance <= radius, "{circle}: {point:?} in {keys:.80}");
            }
        }
    }
}

#[test]
fn radius_combines_with_other_conditions_and_takes_parameters() {
    for db in &mut built_and_unbuilt(CITIES) {
        check(
            db,
            "DIALECT 2 PARAMS 8 x 13.4 y 52.5 r 30 u km",
            "@g:[13.4 52.5 10 km] -> berlin
             @g:[13.4 52.5 20 MI] -> berlin potsdam
             @g:[$x $y $r $u] -> berlin potsdam
             @g:[13.405 52.52 0 m] -> berlin
             @g:[13.4 52.5 1000 km] -@t:{de} -> paris
             -@g:[13.4 52.5 30 km] -> nowhere paris
             @g:[13.4 52.5 10 km] | ismissing(@g) -> berlin nowhere
             @hidden:[0 0 1 km] ->",
        );
        let filters = "GEOFILTER g 13.4 52.5 1000 km GEOFILTER g 2 48 850 km";
        assert_eq!(found(db, "@t:{de}", filters), "");
        assert_eq!(found(db, "@t:{de}", "GEOFILTER g 13 52.4 10 km"), "potsdam");
        let reply = resp2(db, r#"FT.SEARCH i "@g:[13 52.4 10 km]" RETURN 1 g"#);
        assert_eq!(reply, r#"[1 "potsdam" {"g": "13.0645 52.3906"}]"#);
        assert!(info(db, "attributes").contains("type: GEO"));
    }
}

#[test]
fn invalid_location_leaves_its_document_out_until_it_is_repaired() {
    let db = &mut prepared("FT.CREATE i SCHEMA g GEO");
    for value in ["x", "1", "1,", "1,2,3", "180.001,0", "0,85.0512", "0,-90", "nan,0", "0,inf"] {
        db.run(&format!("HSET k g {value}"));
        assert_eq!([found(db, "*", ""), info(db, "hash_indexing_failures")], ["", "1"], "{value}");
        db.run("HSET k g -180,-85.05112878");
        assert_eq!(found(db, "@g:[180 -85.05112878 1 m]", ""), "k");
    }
}

#[test]
fn json_document_is_found_once_by_any_of_its_locations() {
    let db = &mut prepared("FT.CREATE i ON JSON SCHEMA $.g AS g GEO");
    set_json(db, "a", r#"{"g":["1,1",null,"1,1","50,50"]}"#);
    set_json(db, "b", r#"{"g":"1,1.1"}"#);
    set_json(db, "c", r#"{"g":[1,1]}"#);
    check(db, "", "* -> a b\n @g:[1 1 20 km] -> a b\n @g:[50 50 1 m] -> a");
    db.run("JSON.ARRPOP a $.g 0");
    check(db, "", "@g:[1 1 1 km] -> a");
    db.run("JSON.ARRPOP a $.g 1");
    check(db, "", "@g:[1 1 1 km] ->");
}

#[test]
fn invalid_circles_are_refused() {
    check_refusals(
        &mut prepared(CITIES),
        "FT.SEARCH i",
        r#""@g:[1 2 3 yards]" -> unit
           "@g:[1 2 -3 km]" -> radius
           "@g:[1 2 nan km]" ->
           "@g:[181 2 3 km]" -> longitude
           "@g:[1 86 3 km]" -> latitude
           "@g:[1 2 3]" ->
           "@g:[1 2 3 km" -> Syntax error
           "@g:[1 2 $r km]" DIALECT 2 -> No such parameter `r`
           "@g:{a}" -> Expected a TAG field
           * GEOFILTER t 1 2 3 km -> GEO
           * GEOFILTER none 1 2 3 km -> none
           * GEOFILTER g 1 2 3 -> GEOFILTER"#,
    );
}

//! `/openapi.json` against the router. `.ci/schemathesis` checks the schemas against a real node.
//!
//! Also generates the table of routes in `docs/reference/http-api.md`.

use std::collections::BTreeSet;

use raftkv_test_support::manual::check_table;
use serde_json::Value;

use crate::http_support::{Server, request};

async fn get_json(server: &Server, target: &str) -> Value {
    serde_json::from_str(server.get(target, &[]).await.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[tokio::test]
async fn the_description_has_exactly_the_public_routes_and_methods() {
    let server = Server::start().await;
    let mut served = BTreeSet::new();
    // The importer's and the console's routes are not a stable interface.
    let paths = raftkv_frontends::http::paths();
    for path in paths
        .filter(|path| !["/import", "/cluster/reshard"].contains(path) && !path.starts_with("/ui/"))
    {
        let path = path.replace("/kv/", "/kv/{key}");
        let refusal = server.ask(request("PATCH", &path.replace(['{', '}'], ""), &[], "")).await;
        let allowed = refusal.lines().find_map(|line| line.strip_prefix("allow: ")).unwrap();
        let methods = allowed.split(',').filter(|method| *method != "HEAD");
        served.extend(methods.map(|method| format!("{method} {path}")));
    }
    let mut described = BTreeSet::new();
    for (path, item) in get_json(&server, "/openapi.json").await["paths"].as_object().unwrap() {
        let methods = item.as_object().unwrap().keys();
        described.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    assert_eq!(described, served);
    for route in get_json(&server, "/").await["routes"].as_array().unwrap() {
        assert!(served.contains(route.as_str().unwrap().split('?').next().unwrap()), "{route}");
    }
}

#[tokio::test]
async fn every_reference_resolves() {
    let api = get_json(&Server::start().await, "/openapi.json").await;
    let text = api.to_string();
    let references: Vec<_> = text.split(r##""$ref":"#"##).skip(1).collect();
    assert!(references.len() > 100);
    for pointer in references.iter().map(|rest| rest.split('"').next().unwrap()) {
        assert!(api.pointer(pointer).is_some(), "{pointer}");
    }
}

#[tokio::test]
async fn route_table_is_up_to_date() {
    let api = get_json(&Server::start().await, "/openapi.json").await;
    let tags = api["tags"].as_array().unwrap();
    let mut routes = BTreeSet::new();
    for (path, item) in api["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let group = tags.iter().position(|tag| tag["name"] == operation["tags"][0]);
            routes.insert((group, path, method, operation["summary"].as_str().unwrap()));
        }
    }
    let rows = routes.into_iter().map(|(_, path, method, summary)| {
        vec![format!("`{} {path}`", method.to_uppercase()), summary.to_owned()]
    });
    check_table("http-api.md", "routes", &["Route", "Purpose", "Details"], rows.collect());
}

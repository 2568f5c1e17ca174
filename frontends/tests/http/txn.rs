//! `POST /txn`.

use raftkv_frontends::http::Options;
use serde_json::{Value, json};

use crate::common::upgraded;
use crate::http_support::{Server, request};

async fn post(server: &Server, target: &str, headers: &[&str], body: &str) -> (u16, Value) {
    let response = server.ask(request("POST", target, headers, body)).await;
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    (response[9..12].parse().unwrap(), serde_json::from_str(body).unwrap())
}

async fn run(server: &Server, transaction: Value) -> Value {
    let (status, body) = post(server, "/txn", &[], &transaction.to_string()).await;
    assert_eq!(status, 200, "{body}");
    body
}

#[tokio::test]
async fn one_list_runs_in_order_as_one_entry() {
    let server = upgraded(Options::default()).await;
    let transaction = json!({
        "compare": [{"key": "a", "exists": false}],
        "success": [
            {"op": "get", "key": "a"},
            {"op": "put", "key": "a", "value": "1", "ttl_ms": 5000},
            {"op": "put", "key_base64": "/w==", "value_base64": "/g=="},
            {"op": "get", "key": "a"},
            {"op": "delete", "key": "c"},
        ],
        "failure": [{"op": "get", "key_base64": "/w=="}, {"op": "delete", "key": "a"}],
    });
    let results = json!([
        {"op": "get", "key": "a", "exists": false, "version": 0},
        {"op": "put", "key": "a", "version": 2, "ttl_ms": 5000},
        {"op": "put", "key_base64": "/w==", "version": 2},
        {"op": "get", "key": "a", "exists": true, "type": "string", "value": "1", "version": 2,
         "ttl_ms": 5000},
        {"op": "delete", "key": "c", "deleted": false},
    ]);
    let expected = json!({"succeeded": true, "revision": 2, "results": results});
    assert_eq!(run(&server, transaction.clone()).await, expected);
    let results = json!([
        {"op": "get", "key_base64": "/w==", "exists": true, "type": "string",
         "value_base64": "/g==", "version": 2},
        {"op": "delete", "key": "a", "deleted": true},
    ]);
    let expected = json!({"succeeded": false, "revision": 3, "results": results});
    assert_eq!(run(&server, transaction).await, expected);
    let expected = json!({"succeeded": true, "revision": 3, "results": []});
    assert_eq!(run(&server, json!({"failure": null})).await, expected);
}

#[tokio::test]
async fn comparisons_take_every_operator() {
    let server = upgraded(Options::default()).await;
    server.put("/kv/a", &[], r#"{"value":"m"}"#).await;
    for (key, field, operand, holding) in [
        ("a", "version", json!(1), "ne gt ge"),
        ("a", "version", json!(2), "eq le ge"),
        ("a", "version", json!(3), "ne lt le"),
        ("none", "version", json!(0), "eq le ge"),
        ("a", "value", json!("m"), "eq le ge"),
        ("a", "value", json!("ma"), "ne lt le"),
        ("none", "value", json!(""), "ne"),
        ("a", "exists", json!(true), "eq"),
        ("a", "exists", json!(false), "ne"),
        ("none", "exists", json!(true), "ne"),
    ] {
        let operators = ["eq", "ne", "lt", "le", "gt", "ge"];
        for op in &operators[..if field == "exists" { 2 } else { 6 }] {
            let compare =
                json!([{"key": key, field: operand, "op": op}, {"key": "a", "value": "m"}]);
            let result = run(&server, json!({ "compare": compare })).await;
            assert_eq!(result["succeeded"], holding.contains(op), "{compare}");
        }
    }
}

#[tokio::test]
async fn an_invalid_transaction_names_its_field_and_writes_nothing() {
    let server = upgraded(Options { max_value_bytes: 4, ..Options::default() }).await;
    let too_many = vec![r#"{"op":"get","key":"k"}"#; 10_001].join(",");
    for (list, elements, status, field) in [
        ("compare", r#"{"key":"k"}"#, 400, "compare[0]: "),
        ("compare", r#"{"key":"k","version":1,"exists":true}"#, 400, "compare[0]: "),
        ("compare", r#"{"key":"k","version":-1}"#, 400, "compare[0].version: "),
        ("compare", r#"{"key":"k","exists":true,"op":"lt"}"#, 400, "compare[0].op: "),
        ("compare", r#"{"version":1}"#, 400, "compare[0].key: "),
        ("compare", r#"["k",null,null,1,null,null,null]"#, 400, "compare[0]: "),
        ("failure", r#"{"op":"get","key":"k"},{"op":"incr","key":"k"}"#, 400, "failure[1].op: "),
        ("failure", r#"{"op":"get","key":""}"#, 400, "failure[0].key: "),
        ("failure", r#"{"op":"get","key_base64":"*"}"#, 400, "failure[0].key_base64: "),
        ("failure", r#"{"op":"get","key":"k","key_base64":"aw"}"#, 400, "failure[0]: "),
        ("failure", r#"{"op":"delete","key":"k","value":"v"}"#, 400, "failure[0].value: "),
        ("failure", r#"{"op":"delete","key":"k","ttl_ms":1}"#, 400, "failure[0].ttl_ms: "),
        ("failure", r#"{"op":"put","key":"k"}"#, 400, "failure[0].value: "),
        ("failure", r#"{"op":"put","key":"k","value":"","ttl_ms":0}"#, 400, "failure[0].ttl_ms: "),
        ("failure", r#"{"op":"put","key":"k","value":"","ttl":1}"#, 400, "failure[0].ttl: "),
        ("failure", r#"{"op":"put","key":"k","value":"large"}"#, 413, "failure[0].value: "),
        ("failure", &too_many, 400, "failure: has more than 10000"),
        ("compares", "", 400, "unknown field `compares`"),
    ] {
        let body =
            format!(r#"{{"success":[{{"op":"put","key":"a","value":""}}],"{list}":[{elements}]}}"#);
        let (actual, error) = post(&server, "/txn", &[], &body).await;
        let message = error["message"].as_str().unwrap();
        assert!(actual == status && message.starts_with(field), "{field}{actual} {message}");
    }
    assert!(server.get("/kv/a", &[]).await.contains("not_found"));
}

#[tokio::test]
async fn a_transaction_takes_a_database_and_refuses_a_form_of_another_site() {
    let server = Server::start().await;
    let put = r#"{"success":[{"op":"put","key":"a","value":"1"}]}"#;
    server.kv.upgrade().await;
    let form = ["origin: http://other.example", "content-type: text/plain"];
    let from_browser = String::from_utf8(request("POST", "/txn", &form, put)).unwrap();
    let response = server.ask(from_browser.replace("host: a", "host: localhost")).await;
    assert!(response.contains("unsupported_media_type"), "{response}");
    assert_eq!(post(&server, "/txn?db=3", &[], put).await.0, 200);
    assert!(server.get("/kv/a", &[]).await.contains("not_found"));
    assert!(server.get("/kv/a?db=3", &[]).await.contains(r#""value":"1""#));
}

#[tokio::test]
async fn an_applied_transaction_succeeds_even_if_its_values_exceed_the_body_budget() {
    let small = Options { max_value_bytes: 60_000, max_buffered_bytes: 0, ..Options::default() };
    let server = upgraded(small).await;
    server.put("/kv/a", &[], &json!({"value": "x".repeat(60_000)}).to_string()).await;
    let mut operations = vec![json!({"op": "get", "key": "a"}); 5];
    let read = json!({ "success": operations }).to_string();
    assert_eq!(post(&server, "/txn", &[], &read).await.0, 503);
    operations.push(json!({"op": "delete", "key": "a"}));
    let result = run(&server, json!({ "success": operations })).await;
    assert_eq!(result["results"][0]["value_omitted"], true);
    assert_eq!(result["results"][5]["deleted"], true);
}

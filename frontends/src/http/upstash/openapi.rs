//! The OpenAPI description of these routes. They have their own error body, and one handler.

use serde_json::{Value, json};

use super::target::PATHS;

const ERRORS: [(&str, &str); 5] = [
    ("400", "A Redis error, a discarded transaction, or invalid input"),
    ("401", "The token is missing or wrong, or is in the URL"),
    ("503", "Temporary, such as `CLUSTERDOWN`; nothing was written"),
    ("504", "`TIMEOUT`: a write may have committed, or may commit later"),
    ("default", "Another failure, with the status that `POST /command` would give"),
];
const EVENTS: &str = "Streams `data: subscribe,CHANNEL,COUNT`, and then `data: \
                      message,CHANNEL,PAYLOAD` or `data: pmessage,PATTERN,CHANNEL,PAYLOAD`. A \
                      field with a line break is a JSON string.";
const BY_URL: &str = "Further path segments are arguments. They are followed by the body, if there \
                      is one, and by the names and values of the query. GET cannot write.";

/// Adds the routes and their schemas to the API's description.
pub(in crate::http) fn describe(api: &mut Value) {
    add_schemas(&mut api["components"]["schemas"]);
    let [single, pipeline, transaction, subscribe, psubscribe, by_url] = PATHS;
    let (command, result) = (schema("UpstashCommand"), schema("UpstashEntry"));
    let list = |items: &Value| json!({"type": "array", "items": items});
    for (path, name, summary, body, reply) in [
        (single, "command", "Run a command", command.clone(), result.clone()),
        (pipeline, "pipeline", "Run independent commands", list(&command), list(&result)),
        (transaction, "transaction", "Run commands atomically", list(&command), list(&result)),
    ] {
        let mut post = operation(name, summary, content("application/json", reply));
        post["requestBody"] =
            json!({"required": true, "content": content("application/json", body)});
        api["paths"][path]["post"] = post;
    }
    let text = json!({"type": "string"});
    for (path, parameter) in [(subscribe, "channel"), (psubscribe, "pattern")] {
        for method in ["get", "post"] {
            let (name, summary) =
                (format!("{method}_{parameter}"), format!("Subscribe to a {parameter}"));
            let stream = operation(&name, &summary, content("text/event-stream", text.clone()));
            api["paths"][path][method] = with_parameter(stream, parameter, EVENTS);
        }
    }
    for method in ["get", "post", "put"] {
        let reply = content("application/json", result.clone());
        let mut run = operation(&format!("{method}_url"), "Run the command in the URL", reply);
        if method != "get" {
            run["requestBody"]["content"] = content("application/octet-stream", schema("Binary"));
        }
        api["paths"][by_url][method] = with_parameter(run, "command", BY_URL);
    }
}

fn add_schemas(schemas: &mut Value) {
    let argument = json!({"oneOf": [{"type": ["string", "number", "boolean"]}, schema("Bytes")]});
    schemas["UpstashCommand"] = json!({"type": "array", "minItems": 1, "items": argument});
    let error = json!({"type": "string", "description": "Redis' error text"});
    schemas["UpstashError"] =
        json!({"type": "object", "required": ["error"], "properties": {"error": error}});
    let result = json!({"description": "The reply, in the shape that RESP2 gives it"});
    schemas["UpstashEntry"] = json!({"oneOf": [
        {"type": "object", "required": ["result"], "properties": {"result": result}},
        schema("UpstashError"),
    ]});
}

fn operation(name: &str, summary: &str, success: Value) -> Value {
    let mut responses = json!({"200": {"description": "The result", "content": success}});
    for (status, description) in ERRORS {
        let content = content("application/json", schema("UpstashError"));
        responses[status] = json!({"description": description, "content": content});
    }
    let encoding = json!({
        "name": "Upstash-Encoding",
        "in": "header",
        "description": "Encodes every string of a result, except a status OK that is the result",
        "schema": {"type": "string", "enum": ["base64"]},
    });
    json!({
        "tags": ["upstash"],
        "operationId": format!("upstash_{name}"),
        "summary": summary,
        "parameters": [encoding],
        "responses": responses,
    })
}

fn with_parameter(mut operation: Value, name: &str, description: &str) -> Value {
    let parameter =
        json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}});
    operation["parameters"] = json!([parameter, operation["parameters"][0]]);
    operation["description"] = description.into();
    operation
}

fn content(media_type: &str, schema: Value) -> Value {
    Value::from_iter([(media_type, Value::from_iter([("schema", schema)]))])
}

fn schema(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

//! Compares the released REST routes with the OpenAPI reference, which a test of the agent keeps
//! current. `api.rs` pins the fields of the messages that the routes name.

use std::path::Path;

use serde_json::{Value, json};

use super::{Names, assert_present, missing};

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// The media types of a request or an answer, and its message or its own fields.
fn content(label: &str, body: &Value) -> Vec<String> {
    let mut words = Vec::new();
    for (media, content) in entries(&body["content"]) {
        let schema = content.pointer("/schema/anyOf/0").unwrap_or(&content["schema"]);
        let message = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next());
        words.extend(media.split(';').take(1).chain(message).map(|word| format!("{label} {word}")));
        words.extend(entries(&schema["properties"]).map(|(field, _)| format!("{label} .{field}")));
    }
    words
}

fn routes(api: &Value) -> Names {
    let mut names = Names::new();
    for (path, methods) in entries(&api["paths"]) {
        for (method, route) in entries(methods) {
            let members = names.entry(format!("{} {path}", method.to_uppercase())).or_default();
            for parameter in route["parameters"].as_array().into_iter().flatten() {
                members
                    .insert(["in", "name"].map(|key| parameter[key].as_str().unwrap()).join(" "));
            }
            members.extend(content("body", &route["requestBody"]));
            members.extend(entries(&route["responses"]).flat_map(|(code, it)| content(code, it)));
        }
    }
    names
}

#[test]
fn released_routes_exist() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/openapi.json");
    let api = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_present(include_str!("8b4ac98/routes.txt"), &routes(&api));
}

#[test]
fn a_changed_route_is_reported() {
    let answer = json!({"content": {"application/json": {"schema": {"$ref": "#/schemas/Vms"}}}});
    let get = json!({"parameters": [{"in": "query", "name": "tag"}], "responses": {"200": answer}});
    let names = routes(&json!({"paths": {"/vms": {"get": get}}}));
    assert_present("GET /vms: query tag; 200 Vms", &names);
    assert_eq!(missing("PUT /vms:", &names), ["PUT /vms"]);
    for changed in ["GET /vms: query node", "GET /vms: 202 Vms", "GET /vms: 200 Nodes"] {
        assert_eq!(missing(changed, &names), [changed]);
    }
}

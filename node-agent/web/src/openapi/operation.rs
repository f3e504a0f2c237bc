//! One route as an OpenAPI operation.

use serde_json::{Value, json};

use super::messages::{Schemas, Side, comment, described};
use super::reference;
use crate::rest::{Kind, Route};

const JSON: &str = "application/json";

pub(super) fn operation(route: &Route, schemas: &mut Schemas) -> Value {
    let (parameters, responses) = (parameters(route, schemas), responses(route, schemas));
    let mut operation = json!({
        "operationId": identifier(route),
        "summary": route.summary,
        "x-call": route.call,
        "parameters": parameters,
        "responses": responses,
    });
    let description = description(route);
    if !description.is_empty() {
        operation["description"] = json!(description);
    }
    if let Some(body) = body(route, schemas) {
        operation["requestBody"] = body;
    }
    if route.is_anonymous() {
        operation["security"] = json!([]);
    }
    if matches!(route.kind, Kind::Pipe | Kind::Transfer | Kind::Exec) {
        operation["x-websocket"] = json!(true);
    }
    if matches!(route.kind, Kind::Transfer | Kind::Exec) {
        let client = schemas.message(&route.request(), Side::Request);
        let node = schemas.message(&route.answer(), Side::Answer);
        operation["x-websocket-messages"] = json!({ "client": client, "node": node });
    }
    operation
}

/// `post_vms_start` for `POST /vms/{vm}/start`, and `get_vms_by_vm` for `GET /vms/{vm}`.
fn identifier(route: &Route) -> String {
    let mut words = vec![route.verb.to_lowercase()];
    let segments = route.path.split('/').skip(1).filter(|segment| !segment.starts_with('{'));
    words.extend(segments.map(|segment| segment.replace('-', "_")));
    if route.path.ends_with('}') {
        words.extend(route.parameters().last().map(|name| format!("by_{name}")));
    }
    words.join("_")
}

fn description(route: &Route) -> String {
    let own = match route.kind {
        Kind::PutDocument => "Checks the document, then replaces the file.",
        Kind::PatchDocument => "Applies a JSON merge patch (RFC 7396). Comments are kept.",
        Kind::DeleteDocument => "Removes the file. Removing a VM's document deletes the VM.",
        Kind::Pipe if route.call == "Displays.ConnectDisplay" => {
            "A WebSocket that carries one RFB (VNC) session in binary frames, with the security \
             type None. It closes when the VM stops or migrates."
        }
        Kind::Pipe => "A WebSocket that carries raw bytes in binary frames.",
        Kind::Transfer => {
            "A WebSocket. Text frames are JSON messages, and the client's first has the `header`. \
             Binary frames are the data of the file that the node has asked for."
        }
        Kind::Exec => {
            "A WebSocket. Text frames are JSON messages, and the client's first starts the program. \
             Binary frames are its standard input and standard output."
        }
        Kind::CopyIn => {
            "Unpacks a tar archive with one top entry in a running container. If `path` is a \
             directory, the entry goes into it. Otherwise it becomes `path`."
        }
        _ => {
            let method = route.method();
            return comment(&method.parent_file(), method.path());
        }
    };
    own.to_owned()
}

fn parameters(route: &Route, schemas: &mut Schemas) -> Vec<Value> {
    let (request, mut parameters) = (route.request(), Vec::new());
    for name in route.parameters() {
        let parameter = json!({ "name": name, "in": "path", "required": true });
        let (mut parameter, schema) = match request.get_field_by_name(name) {
            Some(field) => (
                described(parameter, &field.parent_file(), field.path()),
                schemas.field(&field, Side::Request),
            ),
            None => (parameter, json!({ "type": "string", "examples": ["vms/web.toml"] })),
        };
        parameter["schema"] = schema;
        parameters.push(parameter);
    }
    let own_parameters = matches!(
        route.kind,
        Kind::GetDocument
            | Kind::DeleteDocument
            | Kind::Pipe
            | Kind::Transfer
            | Kind::Exec
            | Kind::CopyIn
    );
    if !own_parameters && !route.takes_json() {
        for field in request.fields() {
            let replaced = route.kind == Kind::ListDocuments && field.name() == "consistency";
            if replaced || route.parameters().any(|name| name == field.name()) {
                continue;
            }
            let schema = schemas.field(&field, Side::Request);
            let mut parameter = json!({ "name": field.name(), "in": "query", "schema": schema });
            if field.is_map() {
                parameter["style"] = json!("deepObject");
                parameter["explode"] = json!(true);
            }
            parameters.push(described(parameter, &field.parent_file(), field.path()));
        }
    }
    parameters.extend(gateway_parameters(route));
    parameters
}

/// The parameters that are no fields of the request's message.
fn gateway_parameters(route: &Route) -> Vec<Value> {
    let parameter = |place: &str, name: &str, kind: &str, description: &str| json!({ "name": name, "in": place, "schema": { "type": kind }, "description": description });
    let flag = |name: &str, description: &str| parameter("query", name, "boolean", description);
    let header = |name: &str, description: &str| parameter("header", name, "string", description);
    let stale = flag("stale", "Read this node's copy, which works without a quorum.");
    match route.kind {
        Kind::DeleteVm => vec![flag(
            "with_disks",
            "Also delete the VM's writable disks, UEFI variables and TPM state, and their snapshots.",
        )],
        Kind::ListDocuments => vec![stale],
        Kind::CopyIn => vec![parameter("query", "path", "string", "A path in the container.")],
        Kind::GetDocument => vec![
            stale,
            parameter("query", "at_revision", "integer", "Read the file as of this revision."),
            flag("pending", "Include a VM's pending changes."),
            header("If-None-Match", "An ETag. The answer is 304 if the file still has it."),
        ],
        Kind::PutDocument | Kind::PatchDocument | Kind::DeleteDocument => vec![
            flag("dry_run", "Check the change, and write nothing."),
            flag("pending", "Keep settings that need a restart for the VM's next start."),
            header("If-Match", "The ETag that the file must have, or `*` if it must exist."),
            header("If-None-Match", "`*` if the file must not exist."),
        ],
        Kind::Events if route.call == "Config.Watch" => {
            vec![header("Last-Event-ID", "Resume after this revision.")]
        }
        _ if route.items().is_some() => {
            let description = "Keep only these fields of each item, separated by commas.";
            vec![parameter("query", "fields", "string", description)]
        }
        _ => Vec::new(),
    }
}

fn body(route: &Route, schemas: &mut Schemas) -> Option<Value> {
    let (required, content) = match route.kind {
        Kind::Upload => (false, content("application/octet-stream", &binary())),
        Kind::CopyIn => (true, content("application/x-tar", &binary())),
        Kind::PutDocument => (true, content(JSON, &reference("DocumentInput"))),
        Kind::PatchDocument => {
            let patch = json!({ "schema": reference("DocumentPatch") });
            (true, json!({ "application/merge-patch+json": patch, "application/json": patch }))
        }
        _ => {
            let request = route.request();
            if !route.takes_json() || request.fields().len() == route.parameters().count() {
                return None;
            }
            (false, content(JSON, &schemas.message(&request, Side::Request)))
        }
    };
    Some(json!({ "required": required, "content": content }))
}

fn responses(route: &Route, schemas: &mut Schemas) -> Value {
    let problem = json!({ "$ref": "#/components/responses/Problem" });
    let mut responses = json!({ "4XX": problem, "5XX": problem });
    let answer = schemas.message(&route.answer(), Side::Answer);
    let events = || {
        let description = "Server-sent events. Each unnamed event's data is one `x-event` message. \
                           The last event is `end`, or `problem` with an error.";
        json!({ "schema": { "type": "string", "description": description }, "x-event": answer })
    };
    let content = match route.kind {
        Kind::Pipe | Kind::Transfer | Kind::Exec => {
            responses["101"] = json!({ "description": "The WebSocket is open." });
            return responses;
        }
        Kind::Events => json!({ "text/event-stream": events() }),
        Kind::Log => json!({
            "text/plain": { "schema": { "type": "string" } },
            "text/event-stream": events(),
        }),
        Kind::Screenshot => content("image/png", &binary()),
        Kind::Export => content("application/x-tar", &binary()),
        Kind::BackupFile => content("application/octet-stream", &binary()),
        Kind::ListDocuments => content(JSON, &reference("DocumentList")),
        Kind::GetDocument => {
            responses["304"] = json!({ "description": "The file has not changed." });
            content(JSON, &reference("Document"))
        }
        _ if route.items().is_some() => {
            content(JSON, &json!({ "anyOf": [answer, reference("PartialList")] }))
        }
        _ => content(JSON, &answer),
    };
    let header =
        |description: &str| json!({ "description": description, "schema": { "type": "string" } });
    let mut success = json!({ "description": "Success.", "content": content });
    if matches!(route.kind, Kind::GetDocument | Kind::PutDocument | Kind::PatchDocument) {
        success["headers"] = json!({ "ETag": header("The file's revision, in quotes.") });
    }
    if route.returns_task() {
        success["description"] = json!("A task has started.");
        success["headers"] = json!({ "Location": header("The path of the task.") });
        responses["202"] = success;
    } else {
        responses["200"] = success;
    }
    responses
}

fn content(media_type: &str, schema: &Value) -> Value {
    json!({ media_type: { "schema": schema } })
}

fn binary() -> Value {
    json!({ "type": "string", "format": "binary" })
}

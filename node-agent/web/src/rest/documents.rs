//! The files of the configuration as resources: text or JSON, with revisions as ETags.

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderValue, StatusCode};
use prost::Message as _;
use proto::Reason;
use proto::documents::DocumentPath;
use proto::v1::{CommitRequest, CommitResponse, Consistency, FileChange, GetRequest, GetResponse};
use proto::v1::{KeyValue, RangeRequest, RangeResponse};
use serde_json::{Value, json};

use super::call::{Call, convert};
use super::problem::{Problem, shown};
use super::{backend, input, merge, output};

/// How often a patch without a precondition is applied anew while others write the document.
const ATTEMPTS_MAX: usize = 16;

pub(super) async fn list(mut call: Call) -> Result<Response, Problem> {
    let stale = call.take_flag("stale")?;
    let mut request = RangeRequest::decode(call.message_of_url()?.encode_to_vec().as_slice())?;
    if stale {
        request.set_consistency(Consistency::Stale);
    }
    let answer = backend::unary(&call.client, "Config.Range", request.encode_to_vec()).await?;
    let json = convert(answer.len(), move || {
        let RangeResponse { kvs, revision, more } = RangeResponse::decode(answer)?;
        let documents: Vec<Value> = kvs.iter().map(document).collect();
        Ok(json!({ "documents": documents, "revision": revision, "more": more }).to_string())
    });
    Ok(output::response(json.await?))
}

pub(super) async fn get(mut call: Call) -> Result<Response, Problem> {
    let (stale, at_revision) = (call.take_flag("stale")?, call.take_number("at_revision")?);
    let pending = call.take_flag("pending")?;
    call.refuse_query()?;
    let consistency = if stale { Consistency::Stale } else { Consistency::Linearizable };
    let file =
        read(&call, consistency, at_revision, pending).await?.ok_or_else(|| absent(&call))?;
    let revision = file.mod_revision;
    let known = call.header(IF_NONE_MATCH).unwrap_or_default();
    if known == "*" || known.split(',').any(|tag| parse_tag(tag) == Some(revision)) {
        return Ok(tagged(StatusCode::NOT_MODIFIED.into_response(), revision));
    }
    let json = convert(file.value.len(), move || Ok(document(&file).to_string())).await?;
    Ok(tagged(output::response(json), revision))
}

pub(super) async fn put(mut call: Call, body: Body) -> Result<Response, Problem> {
    let write = Write::of(&mut call).await?;
    let body = call.read(body).await?;
    let content = convert(body.len(), move || content_of(&body)).await?;
    let done = write.commit(&call, write.expected, Some(content)).await?;
    Ok(write.answer(&call, &done).await)
}

pub(super) async fn patch(mut call: Call, body: Body) -> Result<Response, Problem> {
    let write = Write::of(&mut call).await?;
    let body = call.read(body).await?;
    for _ in 0..ATTEMPTS_MAX {
        let file = read(&call, Consistency::Linearizable, 0, write.pending).await?;
        let (revision, old) = file.map_or((0, Vec::new()), |file| (file.mod_revision, file.value));
        if write.expected.is_some_and(|expected| expected != revision) {
            return Err(mismatch(&call, revision));
        }
        // A missing document counts as an empty one, which is valid for all kinds but a VM's.
        let is_vm = matches!(DocumentPath::of(call.parameter("path")), Some(DocumentPath::Vm(_)));
        if revision == 0 && is_vm && write.expected.is_none() {
            return Err(absent(&call));
        }
        let patch = body.clone();
        let new = convert(old.len() + patch.len(), move || patched(&old, &patch)).await?;
        match write.commit(&call, Some(revision), Some(new)).await {
            Ok(done) => return Ok(write.answer(&call, &done).await),
            Err(problem) if problem.is(Reason::RevisionMismatch) && write.expected.is_none() => {}
            Err(problem) => return Err(problem),
        }
    }
    let path = shown(call.parameter("path"));
    Err(Problem::of(Reason::Conflict, format!("`{path}` keeps changing; repeat the request")))
}

pub(super) async fn delete(mut call: Call) -> Result<Response, Problem> {
    let write = Write::of(&mut call).await?;
    let existed = read(&call, Consistency::Linearizable, 0, false).await?.is_some();
    // Also for a missing file, so that a caller without the right learns that first.
    // One that was created meanwhile must stay, since the answer is 404.
    let expected = write.expected.or((!existed).then_some(0));
    let done = write.commit(&call, expected, None).await?;
    if !existed {
        return Err(absent(&call));
    }
    Ok(output::response(output::value("CommitResponse", &done).to_string()))
}

/// The options of a request that changes one file.
#[derive(Debug, Clone, Copy)]
struct Write {
    dry_run: bool,
    pending: bool,
    /// The revision that the headers require; 0: the file must not exist.
    expected: Option<u64>,
}

impl Write {
    async fn of(call: &mut Call) -> Result<Self, Problem> {
        let (dry_run, pending) = (call.take_flag("dry_run")?, call.take_flag("pending")?);
        call.refuse_query()?;
        let expected = match (call.header(IF_MATCH), call.header(IF_NONE_MATCH)) {
            (None, None) => None,
            (None, Some("*")) => Some(0),
            (Some("*"), None) => {
                let file = read(call, Consistency::Linearizable, 0, false).await?;
                Some(file.ok_or_else(|| mismatch(call, 0))?.mod_revision)
            }
            (Some(tag), None) if parse_tag(tag).is_some() => parse_tag(tag),
            _ => {
                return Err(Problem::invalid(
                    "a change takes either `If-Match` with one ETag, or `If-None-Match: *`",
                ));
            }
        };
        Ok(Self { dry_run, pending, expected })
    }

    async fn commit(
        self,
        call: &Call,
        expected_revision: Option<u64>,
        content: Option<Vec<u8>>,
    ) -> Result<CommitResponse, Problem> {
        let path = call.parameter("path").to_owned();
        let changes = vec![FileChange { path, expected_revision, content }];
        let request =
            CommitRequest { changes, dry_run: self.dry_run, pending: self.pending }.encode_to_vec();
        let answer = backend::unary(&call.client, "Config.Commit", request).await?;
        let mut done = CommitResponse::decode(answer)?;
        let Some(mut problem) = Problem::refused(std::mem::take(&mut done.refusals)) else {
            return Ok(done);
        };
        if problem.is(Reason::RevisionMismatch) && self.expected.is_some() {
            problem.status = StatusCode::PRECONDITION_FAILED;
        }
        Err(problem)
    }

    /// A commit that changes nothing answers with the store's revision, so the ETag is read back.
    async fn answer(self, call: &Call, done: &CommitResponse) -> Response {
        let response = output::response(output::value("CommitResponse", done).to_string());
        if self.dry_run {
            return response;
        }
        match read(call, Consistency::Linearizable, done.revision, false).await {
            Ok(Some(file)) => tagged(response, file.mod_revision),
            Ok(None) | Err(_) => response,
        }
    }
}

async fn read(
    call: &Call,
    consistency: Consistency,
    at_revision: u64,
    pending: bool,
) -> Result<Option<KeyValue>, Problem> {
    let key = call.parameter("path").to_owned();
    let request =
        GetRequest { key, consistency: consistency.into(), at_revision, pending }.encode_to_vec();
    Ok(GetResponse::decode(backend::unary(&call.client, "Config.Get", request).await?)?.kv)
}

fn document(file: &KeyValue) -> Value {
    let text = std::str::from_utf8(&file.value);
    let mut document = json!({
        "path": file.key,
        "revision": file.mod_revision,
        "text": text.unwrap_or_default(),
    });
    match text {
        Ok(text) => {
            if file.key.ends_with(".toml")
                && let Some(value) = merge::to_json(text)
            {
                document["value"] = value;
            }
        }
        Err(_) => document["content"] = Value::from(STANDARD.encode(&file.value)),
    }
    document
}

/// The file that the body of a PUT describes.
fn content_of(body: &[u8]) -> Result<Vec<u8>, Problem> {
    let object = input::object(body)?;
    let only = object.iter().next().filter(|_| object.len() == 1);
    match only.map(|(name, value)| (name.as_str(), value)) {
        Some(("text", Value::String(text))) => Ok(text.clone().into_bytes()),
        Some(("value", Value::Object(value))) => Ok(merge::apply("", value)?.into_bytes()),
        Some(("content", Value::String(content))) => STANDARD
            .decode(content)
            .map_err(|_| Problem::invalid("`content` must be a base64 string")),
        _ => Err(Problem::invalid(
            "the body must have exactly one of `text` (a string), `value` (an object) and \
             `content` (base64)",
        )),
    }
}

fn patched(old: &[u8], patch: &[u8]) -> Result<Vec<u8>, Problem> {
    let old = std::str::from_utf8(old).map_err(|_| {
        Problem::of(Reason::UnreadableDocument, "the file is not text; replace it with PUT")
    })?;
    Ok(merge::apply(old, &input::object(patch)?)?.into_bytes())
}

/// A proxy that compresses an answer makes its ETag weak. It still names the revision.
fn parse_tag(tag: &str) -> Option<u64> {
    tag.trim().trim_start_matches("W/").trim_matches('"').parse().ok()
}

fn tagged(mut response: Response, revision: u64) -> Response {
    if let Ok(tag) = HeaderValue::try_from(format!("\"{revision}\"")) {
        response.headers_mut().insert(ETAG, tag);
    }
    response
}

fn absent(call: &Call) -> Problem {
    Problem::of(Reason::NotFound, format!("there is no file `{}`", shown(call.parameter("path"))))
}

fn mismatch(call: &Call, present: u64) -> Problem {
    let path = shown(call.parameter("path"));
    let detail = match present {
        0 => format!("`{path}` does not exist"),
        _ => format!("`{path}` is at revision {present}; read it again"),
    };
    Problem::new(StatusCode::PRECONDITION_FAILED, Reason::RevisionMismatch, detail)
}

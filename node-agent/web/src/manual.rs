//! Serves the manual that `deploy/manual` renders. It is read from disk, so that editing a page
//! rebuilds nothing. Like the UI's own files, it needs no login.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use axum::Router;
use axum::body::Body;
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use axum::routing::get;
use http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use http::{HeaderMap, HeaderValue, StatusCode, Uri};
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

use crate::{assets, gzip};

const PREFIX: &str = "/manual/";
const INDEX: &str = "index.html";
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) fn router() -> Router {
    Router::new()
        // The book's links are relative, and need the slash.
        .route("/manual", get(|| async { Redirect::temporary(PREFIX) }))
        .route(PREFIX, get(serve))
        .route("/manual/{*file}", get(serve))
}

/// `HOLDFAST_MANUAL`, or `share/holdfast/manual` beside the directory of this program.
fn directory() -> Option<PathBuf> {
    match std::env::var_os("HOLDFAST_MANUAL").filter(|value| !value.is_empty()) {
        Some(directory) => Some(directory.into()),
        None => {
            Some(std::env::current_exe().ok()?.parent()?.parent()?.join("share/holdfast/manual"))
        }
    }
}

/// The relative path that a URL names. It cannot leave the book: nothing is decoded, and no segment
/// is empty or starts with a dot.
fn file_name(url_path: &str) -> Option<&str> {
    let name = url_path.strip_prefix(PREFIX)?;
    if name.is_empty() {
        return Some(INDEX);
    }
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    let descends = name.split('/').all(|segment| !segment.is_empty() && !segment.starts_with('.'));
    (is_plain && descends).then_some(name)
}

async fn serve(uri: Uri, request: HeaderMap) -> Response {
    let Some(directory) = directory() else { return not_installed() };
    if let Some(name) = file_name(uri.path())
        && let Some(response) = send(&directory, name, &request).await
    {
        return response;
    }
    if open(&directory.join(INDEX)).await.is_none() {
        return not_installed();
    }
    not_found("The manual has no such page", "See its <a href=\"/manual/\">contents</a>.")
}

async fn send(directory: &Path, name: &str, request: &HeaderMap) -> Option<Response> {
    let gzipped = if gzip::is_accepted(request) {
        open(&directory.join(format!("{name}.gz"))).await
    } else {
        None
    };
    let is_gzipped = gzipped.is_some();
    let (file, metadata) = match gzipped {
        Some(opened) => opened,
        None => open(&directory.join(name)).await?,
    };
    // Not mtime, which two packages built from one commit share.
    let tag = format!("\"{:x}-{:x}\"", metadata.ctime(), metadata.len());
    let headers = [
        (CONTENT_TYPE, assets::content_type(name).to_owned()),
        (CACHE_CONTROL, "no-cache".to_owned()),
        (ETAG, format!("W/{tag}")),
        (VARY, "Accept-Encoding".to_owned()),
    ];
    let known = request.get(IF_NONE_MATCH).and_then(|value| value.to_str().ok());
    if known.is_some_and(|known| known.contains(&tag)) {
        return Some((StatusCode::NOT_MODIFIED, headers, Body::empty()).into_response());
    }
    // Streamed, so that anonymous clients cannot each hold a copy of the search index in memory.
    let body = Body::from_stream(futures::stream::try_unfold(file, read_chunk));
    let mut response = (headers, body).into_response();
    response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(metadata.len()));
    if is_gzipped {
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Some(response)
}

async fn open(path: &Path) -> Option<(File, Metadata)> {
    let file = File::open(path).await.ok()?;
    let metadata = file.metadata().await.ok()?;
    metadata.is_file().then_some((file, metadata))
}

async fn read_chunk(mut file: File) -> io::Result<Option<(Vec<u8>, File)>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let count = file.read_buf(&mut chunk).await?;
    Ok((count > 0).then_some((chunk, file)))
}

fn not_installed() -> Response {
    not_found(
        "The manual is not installed on this node",
        "The <code>holdfast</code> package includes it. For an agent built from source, run \
         <code>deploy/manual DIRECTORY</code>, and start the agent with \
         <code>HOLDFAST_MANUAL=DIRECTORY</code>. The source tree has the same pages in \
         <code>docs/</code>.",
    )
}

fn not_found(title: &'static str, advice: &'static str) -> Response {
    let page = format!(
        "<!doctype html><html lang=\"en\"><title>{title}</title>\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <meta name=\"color-scheme\" content=\"light dark\">\
         <main style=\"font: 1rem/1.5 system-ui; max-width: 44rem; margin: 4rem auto\">\
         <h1>{title}</h1><p>{advice}</p><p><a href=\"/\">Open the web UI</a></p></main></html>"
    );
    (StatusCode::NOT_FOUND, Html(page)).into_response()
}

//! The embedded web UI. A path that is no file is one of its pages, and gets `index.html`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use flate2::Compression;
use http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use http::{HeaderValue, Method, StatusCode};
use proto::Reason;
use ring::digest::{SHA256, digest};
use tokio::sync::OnceCell;

use crate::gzip;
use crate::rejected::Rejected;

static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

struct Asset {
    content: &'static [u8],
    content_type: &'static str,
    /// With its quotes, and without the prefix of a weak tag.
    tag: String,
    gzipped: OnceCell<Option<Bytes>>,
}

static ASSETS: LazyLock<BTreeMap<&'static str, Asset>> = LazyLock::new(|| {
    let assets = FILES.iter().map(|&(name, content)| {
        let hash = URL_SAFE_NO_PAD.encode(&digest(&SHA256, content).as_ref()[..15]);
        let (content_type, tag) = (content_type(name), format!("\"{hash}\""));
        (name, Asset { content, content_type, tag, gzipped: OnceCell::new() })
    });
    assets.collect()
});

pub(crate) fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "json" | "webmanifest" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        _ => "text/plain; charset=utf-8",
    }
}

/// Answers every request that no route takes.
pub(crate) async fn serve(request: Request) -> Response {
    let (request, _) = request.into_parts();
    let name = request.uri.path().trim_start_matches('/');
    if matches!(name.split('/').next(), Some("api" | "api2" | "metrics")) {
        let detail = "there is no such route: see /api/v1/openapi.json";
        return Rejected::new(StatusCode::NOT_FOUND, Reason::NotFound, detail).into_response();
    }
    if request.method != Method::GET && request.method != Method::HEAD {
        let detail = "this path is a page of the web UI; the REST API is under /api/v1";
        let status = StatusCode::METHOD_NOT_ALLOWED;
        let rejected = Rejected::new(status, Reason::InvalidArgument, detail);
        return ([(ALLOW, "GET, HEAD")], rejected).into_response();
    }
    let assets: &'static BTreeMap<&str, Asset> = &ASSETS;
    // A page that was loaded before an upgrade asks for files that are gone.
    let page = assets.get("index.html").filter(|_| !name.starts_with("assets/"));
    let Some(asset) = assets.get(name).or(page) else {
        let detail = "this agent's web UI has no such file: reload the page";
        return Rejected::new(StatusCode::NOT_FOUND, Reason::NotFound, detail).into_response();
    };
    let headers = [
        (CONTENT_TYPE, asset.content_type.to_owned()),
        // Browsers ask again each time, so that they see an upgrade at once.
        (CACHE_CONTROL, "no-cache".to_owned()),
        (ETAG, format!("W/{}", asset.tag)),
        (VARY, "Accept-Encoding".to_owned()),
    ];
    let known = request.headers.get(IF_NONE_MATCH).and_then(|value| value.to_str().ok());
    if known.is_some_and(|known| known.contains(&asset.tag)) {
        return (StatusCode::NOT_MODIFIED, headers, Body::empty()).into_response();
    }
    let content = Bytes::from_static(asset.content);
    if gzip::is_accepted(&request.headers) {
        let compress = || gzip::compress(content.clone(), Compression::best());
        if let Some(gzipped) = asset.gzipped.get_or_init(compress).await {
            let mut response = (headers, Body::from(gzipped.clone())).into_response();
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            return response;
        }
    }
    (headers, Body::from(content)).into_response()
}

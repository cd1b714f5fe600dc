//! Serves the web console's files, which `console/build` generates. They contain no data, so they need no credentials.

use axum::{
    extract::{Path, rejection::PathRejection},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};

use crate::{error::ApiError, openapi::Routes};

/// Allows only the node's own script and API. The editor library inserts its styles inline.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; \
    img-src 'self' data:; connect-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

pub(crate) fn routes() -> Routes {
    Routes::tagged("Console")
        .get("/", page, |route| {
            route.named("readConsole", "Open the web console").public().returns_text(200, "text/html", "Its page.")
        })
        .get("/console/{file}", file, |route| {
            let route = route.named("readConsoleFile", "Read a file of the web console").public();
            let media_types = ["text/javascript", "text/css", "image/svg+xml"].into_iter();
            media_types.fold(route, |route, media_type| route.returns_text(200, media_type, "The file."))
        })
}

async fn page(request: HeaderMap) -> Response {
    respond(&request, "text/html; charset=utf-8", include_str!("../../../../console/dist/index.html"))
}

async fn file(path: Result<Path<String>, PathRejection>, request: HeaderMap) -> Result<Response, ApiError> {
    let (media_type, text) = match path?.as_str() {
        "console.js" => ("text/javascript; charset=utf-8", include_str!("../../../../console/dist/console.js")),
        "console.css" => ("text/css; charset=utf-8", include_str!("../../../../console/dist/console.css")),
        "icon.svg" => ("image/svg+xml", include_str!("../../../../console/dist/icon.svg")),
        name => return Err(ApiError::not_found(format!("the console has no file {name:?}"))),
    };
    Ok(respond(&request, media_type, text))
}

/// Returns a file, unless the browser has it. Browsers revalidate on every load, so an upgrade takes effect at once.
fn respond(request: &HeaderMap, media_type: &str, text: &'static str) -> Response {
    let tag = format!("\"{:08x}-{}\"", crc32fast::hash(text.as_bytes()), text.len());
    let headers = [
        (header::CONTENT_TYPE, media_type),
        (header::ETAG, &tag),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    if request.get(header::IF_NONE_MATCH).is_some_and(|cached| *cached == tag) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    (headers, text).into_response()
}

//! Compresses large JSON responses for clients that accept gzip. Streams and small responses are sent as they are.

use std::io::Write;

use axum::{
    Router,
    body::{HttpBody, to_bytes},
    extract::Request,
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse, Response},
};
use flate2::{Compression, write::GzEncoder};
use tower::Service;

use super::counted;
use crate::{Context, error::ApiError};

/// A smaller response fits in a few packets, so compressing it would only add latency.
const COMPRESSED_BYTES_MIN: u64 = 16 << 10;

/// Returns whether `Accept-Encoding` lists gzip with a weight above 0.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|coding| {
        let (name, parameter) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = parameter.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

fn gzip(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// Runs a request, and compresses its response if the client accepts that.
pub(crate) async fn run(context: &Context, request: Request, mut routes: Router) -> Response {
    let is_accepted = accepts_gzip(request.headers());
    let Ok(mut response) = routes.call(request).await;
    let is_large_json = response.body().size_hint().exact().is_some_and(|bytes| bytes >= COMPRESSED_BYTES_MIN)
        && response.headers().get(header::CONTENT_TYPE).is_some_and(|media_type| media_type == "application/json");
    if !is_large_json {
        return response;
    }
    response.headers_mut().append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    // Boxed, so that the future of every request stays small.
    if is_accepted { Box::pin(compress(context, response)).await } else { response }
}

async fn compress(context: &Context, response: Response) -> Response {
    let (mut parts, body) = response.into_parts();
    let Ok(plain) = to_bytes(body, usize::MAX).await else {
        return ApiError::unavailable("the response could not be completed").into_response();
    };
    let input = plain.clone();
    let compressed = tokio::task::spawn_blocking(move || gzip(&input)).await.ok().and_then(Result::ok);

    // The request may have been a write, so a failure must not replace its response with an error.
    let smaller = compressed.filter(|compressed| compressed.len() < plain.len());
    let Some(compressed) = smaller.and_then(|compressed| counted(context, compressed).ok()) else {
        return Response::from_parts(parts, plain.into());
    };
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Response::from_parts(parts, compressed.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_must_be_listed_with_a_positive_weight() {
        for (list, is_accepted) in [
            ("gzip", true),
            ("br, GZIP ; q=0.5", true),
            ("gzip;q=0", false),
            ("deflate, gzip; q=0.000", false),
            ("identity", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(list))]);
            assert_eq!(accepts_gzip(&headers), is_accepted, "{list}");
        }
    }
}

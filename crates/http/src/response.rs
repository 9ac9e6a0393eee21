//! Builds responses, and reads headers.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;

/// The media type of most bodies.
pub const JSON: &str = "application/json";

/// The media type of plain bytes.
pub const BINARY: &str = "application/octet-stream";

/// Serializes `value` as JSON, with the characters escaped that could control a terminal.
pub fn json_text(value: &impl Serialize) -> String {
    // Only maps whose keys are not text fail, and the API has none.
    let text = serde_json::to_string(value).unwrap_or_default();
    match forms::text::escape_controls_multiline(&text) {
        std::borrow::Cow::Owned(escaped) => escaped,
        std::borrow::Cow::Borrowed(_) => text,
    }
}

/// A response with a JSON body.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let mut body = json_text(value).into_bytes();
    body.push(b'\n');
    let mut response = response_with_type(JSON, body.into());
    *response.status_mut() = status;
    response
}

/// A response with a body of this media type.
pub fn response_with_type(media_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    set_header(&mut response, "content-type", media_type);
    response
}

/// Sets a header, unless `value` is no valid header value.
pub fn set_header(response: &mut Response, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}

/// A header's value. One that is not ASCII reads as empty, so that it does not pass as absent.
pub fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers
        .get(name)
        .map(|value| value.to_str().unwrap_or_default())
}

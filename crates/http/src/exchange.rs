//! What handlers take and return. Each type reads or writes itself, and describes itself for OpenAPI.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Code, Result, invalid};
use crate::openapi::Operation;

/// The media type of most bodies.
pub const JSON: &str = "application/json";
/// The media type of plain bytes.
pub const BINARY: &str = "application/octet-stream";

/// What a handler takes.
pub trait Input: Sized + Send + 'static {
    /// Reads it from a request.
    fn read(head: &Parts, body: Bytes) -> Result<Self>;
    /// Adds it to the OpenAPI document.
    fn describe(_: &mut Operation<'_>) {}
}

/// What a handler returns.
pub trait Output: 'static {
    /// The answer for the client.
    fn respond(self) -> Response;
    /// Adds it to the OpenAPI document.
    fn describe(_: &mut Operation<'_>) {}
}

/// Parameters in the URL.
pub struct Query<T>(pub T);

/// A JSON body.
pub struct Json<T>(pub T);

impl Input for () {
    /// Refuses parameters, because ignoring a `dry_run` would do harm.
    fn read(head: &Parts, _: Bytes) -> Result<()> {
        match head.uri.query() {
            None | Some("") => Ok(()),
            Some(_) => Err(invalid("This route takes no parameters in its URL.")),
        }
    }
}

/// Reads the parameters in the URL.
pub fn query<T: DeserializeOwned>(head: &Parts) -> Result<T> {
    let parsed = axum::extract::Query::try_from_uri(&head.uri);
    parsed.map(|it| it.0).map_err(|error| invalid(error.body_text()))
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for Query<T> {
    fn read(head: &Parts, _: Bytes) -> Result<Self> {
        query(head).map(Query)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_query(T::json_schema);
    }
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for Json<T> {
    fn read(head: &Parts, body: Bytes) -> Result<Self> {
        <()>::read(head, Bytes::new())?;
        let media = header(&head.headers, "content-type").and_then(|it| it.split(';').next());
        if !media.is_some_and(|it| it.trim().eq_ignore_ascii_case(JSON)) {
            return Err(Code::UnsupportedType.says(
                "Send the body with 'Content-Type: application/json', as 'curl --json' does.",
            ));
        }
        if !body.trim_ascii_start().starts_with(b"{") {
            return Err(invalid("The body must be a JSON object."));
        }
        serde_json::from_slice(&body)
            .map(Json)
            .map_err(|error| invalid(format!("The body is invalid: {error}.")))
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_json(|schemas| schemas.subschema_for::<T>());
    }
}

impl Output for () {
    fn respond(self) -> Response {
        StatusCode::NO_CONTENT.into_response()
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.answers_nothing();
    }
}

impl<T: Serialize + JsonSchema + 'static> Output for Json<T> {
    fn respond(self) -> Response {
        json(StatusCode::OK, &self.0)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.answers_json("200", |schemas| schemas.subschema_for::<T>());
    }
}

impl<T: Serialize + JsonSchema + 'static> Output for (StatusCode, T) {
    fn respond(self) -> Response {
        json(self.0, &self.1)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.answers_json("2XX", |schemas| schemas.subschema_for::<T>());
    }
}

/// The route's row names the media type.
impl Output for Response {
    fn respond(self) -> Response {
        self
    }
}

/// JSON that is harmless in a terminal.
pub fn json_text(value: &impl Serialize) -> String {
    // Only maps whose keys are not text fail, and the API has none.
    let text = serde_json::to_string(value).unwrap_or_default();
    match forms::text::harmless_lines(&text) {
        std::borrow::Cow::Owned(escaped) => escaped,
        std::borrow::Cow::Borrowed(_) => text,
    }
}

/// An answer with a JSON body.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let mut body = json_text(value).into_bytes();
    body.push(b'\n');
    let mut response = typed(JSON, body.into());
    *response.status_mut() = status;
    response
}

/// An answer with any body.
pub fn typed(media: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    set(&mut response, "content-type", media);
    response
}

/// Sets a header.
pub fn set(response: &mut Response, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}

/// A header's value. One that is not ASCII reads as empty, so that it does not pass as absent.
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

//! What handlers take and return. Each type reads or writes itself, and describes itself for
//! OpenAPI.

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Code, Result, invalid};
use crate::operation::Operation;
use crate::response::{JSON, header_text, json};

/// What a handler takes.
pub trait Input: Sized + Send + 'static {
    /// Reads it from a request.
    fn read(head: &Parts, body: Bytes) -> Result<Self>;
    /// Adds it to the OpenAPI document.
    fn describe(_: &mut Operation<'_>) {}
}

/// What a handler returns.
pub trait Output: 'static {
    /// The response for the client.
    fn respond(self) -> Response;
    /// Adds it to the OpenAPI document.
    fn describe(_: &mut Operation<'_>) {}
}

/// Parameters in the URL.
pub struct Query<T>(pub T);

/// A JSON body.
pub struct Json<T>(pub T);

impl Input for () {
    /// For a route without input. Rejects URL parameters, because ignoring a `dry_run` would do
    /// harm.
    fn read(head: &Parts, _: Bytes) -> Result<()> {
        match head.uri.query() {
            None | Some("") => Ok(()),
            Some(_) => Err(invalid("This route takes no parameters in its URL.")),
        }
    }
}

/// Reads the parameters in the URL.
pub fn parse_query<T: DeserializeOwned>(head: &Parts) -> Result<T> {
    let parsed = axum::extract::Query::try_from_uri(&head.uri);
    parsed
        .map(|query| query.0)
        .map_err(|error| invalid(error.body_text()))
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for Query<T> {
    fn read(head: &Parts, _: Bytes) -> Result<Self> {
        parse_query(head).map(Query)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_query(T::json_schema);
    }
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for Json<T> {
    fn read(head: &Parts, body: Bytes) -> Result<Self> {
        // Rejects URL parameters.
        <()>::read(head, Bytes::new())?;
        Json::from_body(head, &body)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.takes_json(|schemas| schemas.subschema_for::<T>());
    }
}

impl<Q, T> Input for (Query<Q>, Json<T>)
where
    Q: DeserializeOwned + JsonSchema + Send + 'static,
    T: DeserializeOwned + JsonSchema + Send + 'static,
{
    fn read(head: &Parts, body: Bytes) -> Result<Self> {
        Ok((Query(parse_query(head)?), Json::from_body(head, &body)?))
    }

    fn describe(operation: &mut Operation<'_>) {
        Query::<Q>::describe(operation);
        Json::<T>::describe(operation);
    }
}

impl<T: DeserializeOwned> Json<T> {
    /// Parses a request body, which has to be a JSON object with the content type
    /// `application/json`.
    fn from_body(head: &Parts, body: &[u8]) -> Result<Self> {
        let media_type = header_text(&head.headers, "content-type")
            .and_then(|content_type| content_type.split(';').next());
        if !media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(JSON)) {
            return Err(Code::UnsupportedType.with_message(
                "Send the body with 'Content-Type: application/json', as 'curl --json' does.",
            ));
        }

        if !body.trim_ascii_start().starts_with(b"{") {
            return Err(invalid("The body must be a JSON object."));
        }

        serde_json::from_slice(body)
            .map(Json)
            .map_err(|error| invalid(format!("The body is invalid: {error}.")))
    }
}

impl Output for () {
    fn respond(self) -> Response {
        StatusCode::NO_CONTENT.into_response()
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.returns_nothing();
    }
}

impl<T: Serialize + JsonSchema + 'static> Output for Json<T> {
    fn respond(self) -> Response {
        json(StatusCode::OK, &self.0)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.returns_json("200", |schemas| schemas.subschema_for::<T>());
    }
}

impl<T: Serialize + JsonSchema + 'static> Output for (StatusCode, T) {
    fn respond(self) -> Response {
        json(self.0, &self.1)
    }

    fn describe(operation: &mut Operation<'_>) {
        operation.returns_json("2XX", |schemas| schemas.subschema_for::<T>());
    }
}

/// The route's row names the media type.
impl Output for Response {
    fn respond(self) -> Response {
        self
    }
}

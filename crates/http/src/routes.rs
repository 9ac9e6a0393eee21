//! A row of the table of routes: its path, the permission that it needs, and its handler.

use crate::call::SchemaRegistry;
use std::fmt;

use axum::http::Method;
use axum::response::Response;
use broker::access::Action;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::call::Call;
use crate::error::{Error, Result};
use crate::exchange::{Input, Output};
use crate::limits::{BODY_BYTES_MAX, RECORDS_BYTES_MAX};
use crate::operation::Operation;

/// The routes of a protocol or an application.
pub type Routes = fn() -> Vec<Route>;

/// What a caller needs before the handler runs.
#[derive(Clone, Copy)]
pub enum Need {
    /// Anybody may call it.
    Nothing,
    /// The handler checks the permissions.
    Login,
    /// The token of an application's end user, which this function checks.
    Token(fn(&mut Call) -> Result<()>),
    /// The token in the path, which the handler checks.
    Link,
    /// A permission on the cluster.
    Cluster(Action),
    /// A permission on the topic in the path.
    Topic(Action),
    /// A permission on the group in the path.
    Group(Action),
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Need::Nothing => f.write_str("no authentication"),
            Need::Login => f.write_str("authentication"),
            Need::Token(_) => f.write_str("the token of an end user"),
            Need::Link => f.write_str("the token from an email"),
            Need::Cluster(action) => write!(f, "{} on the cluster", action.name()),
            Need::Topic(action) => write!(f, "{} on the topic", action.name()),
            Need::Group(action) => write!(f, "{} on the group", action.name()),
        }
    }
}

/// Answers a request, given its body.
pub type Handler = dyn Fn(Call, Bytes) -> BoxFuture<'static, Result<Response>> + Send + Sync;

/// One row of the table.
pub struct Route {
    /// Its method.
    pub method: Method,
    /// Its path, with `{name}` for a part that varies.
    pub path: String,
    /// Its name in the OpenAPI document.
    pub id: String,
    /// What a caller needs.
    pub need: Need,
    /// A one-line summary for the OpenAPI document.
    pub summary: &'static str,
    /// The largest body.
    pub body_bytes_max: usize,
    /// Whether it stores records, and so takes an `Idempotency-Key`.
    pub appends: bool,
    /// Whether it needs no line in the audit log and no new survey, and so may end with its client.
    pub is_brief: bool,
    /// The media type, if the handler builds its own response.
    pub media: Option<&'static str>,
    /// Adds its types to the document.
    pub describe: fn(&mut Operation<'_>),
    /// Its handler.
    pub handler: Box<Handler>,
}

/// Builds a route whose input and output are read, written and documented by their types.
///
/// `line` has a method and a path. A path without a leading slash is below `/api/v1/`.
pub fn route<I: Input, O: Output, F>(
    line: &str,
    need: Need,
    handler: fn(Call, I) -> F,
    summary: &'static str,
) -> Route
where
    F: Future<Output = Result<O>> + Send + 'static,
{
    let describe = |operation: &mut Operation<'_>| {
        I::describe(operation);
        O::describe(operation);
    };
    let handler: Box<Handler> = Box::new(move |call, body| {
        Box::pin(async move {
            let input = I::read(&call.head, body)?;
            handler(call, input).await.map(O::respond)
        })
    });
    Route::new(line, need, summary, describe, handler)
}

impl Route {
    /// A route whose handler reads its own input.
    #[must_use]
    pub fn new(
        line: &str,
        need: Need,
        summary: &'static str,
        describe: fn(&mut Operation<'_>),
        handler: Box<Handler>,
    ) -> Route {
        let (method, path) = line.split_once(' ').unwrap_or_default();
        let words: Vec<_> =
            line.split(|it: char| !it.is_ascii_alphabetic()).filter(|it| !it.is_empty()).collect();
        Route {
            method: method.parse().unwrap_or_default(),
            path: if path.starts_with('/') { path.to_owned() } else { format!("/api/v1/{path}") },
            id: words.join("_").to_ascii_lowercase(),
            body_bytes_max: BODY_BYTES_MAX,
            appends: false,
            is_brief: false,
            media: None,
            need,
            summary,
            describe,
            handler,
        }
    }

    pub(crate) fn appends(self) -> Route {
        Route { body_bytes_max: RECORDS_BYTES_MAX, appends: true, ..self }
    }

    /// Marks a route that passes a large body on to a service, and answers with any media type.
    #[must_use]
    pub fn calls(self) -> Route {
        self.appends().brief().gives("*/*")
    }

    /// Marks a route that takes an `Idempotency-Key`.
    #[must_use]
    pub fn keyed(self) -> Route {
        Route { appends: true, ..self }
    }

    /// See [`Route::is_brief`].
    #[must_use]
    pub fn brief(self) -> Route {
        Route { is_brief: true, ..self }
    }

    /// Marks a route whose handler builds a response of this media type.
    #[must_use]
    pub fn gives(self, media: &'static str) -> Route {
        Route { media: Some(media), ..self }
    }
}

/// What protocols and applications add to the API.
#[derive(Clone, Default)]
pub struct Additions {
    /// Their routes.
    pub routes: Vec<Routes>,
    /// More routes, which the OpenAPI document leaves out because others document them.
    pub foreign_routes: Vec<Routes>,
    /// `None` in a build without the schema registry.
    pub registry: Option<&'static dyn SchemaRegistry>,
    /// Set for a server that has only the foreign routes. The function formats errors as their clients expect.
    pub alone: Option<fn(Error) -> Response>,
}

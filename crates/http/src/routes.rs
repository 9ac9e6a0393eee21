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
pub enum RequiredAccess {
    /// Anybody may call it.
    Public,
    /// Any authenticated caller. The handler checks the permissions.
    Authenticated,
    /// The token of an application's end user, which this function checks.
    EndUserToken(fn(&mut Call) -> Result<()>),
    /// The token in the path of a link from an email, which the handler checks.
    EmailLink,
    /// A permission on the cluster.
    Cluster(Action),
    /// A permission on the topic in the path.
    Topic(Action),
    /// A permission on the group in the path.
    Group(Action),
}

impl fmt::Display for RequiredAccess {
    /// Completes "Needs ..." in the description of an OpenAPI operation.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequiredAccess::Public => f.write_str("no authentication"),
            RequiredAccess::Authenticated => f.write_str("authentication"),
            RequiredAccess::EndUserToken(_) => f.write_str("the token of an end user"),
            RequiredAccess::EmailLink => f.write_str("the token from an email"),
            RequiredAccess::Cluster(action) => write!(f, "{} on the cluster", action.name()),
            RequiredAccess::Topic(action) => write!(f, "{} on the topic", action.name()),
            RequiredAccess::Group(action) => write!(f, "{} on the group", action.name()),
        }
    }
}

/// Handles a request, given its body.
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
    pub access: RequiredAccess,
    /// A one-line summary for the OpenAPI document.
    pub summary: &'static str,
    /// The largest body.
    pub body_bytes_max: usize,
    /// Whether it stores records, and so takes an `Idempotency-Key`.
    pub takes_idempotency_key: bool,
    /// Whether it needs no line in the audit log and no new statistics, and so may be cancelled
    /// when its client disconnects.
    pub is_cancellable: bool,
    /// The media type, if the handler builds its own response.
    pub media_type: Option<&'static str>,
    /// Adds its types to the document.
    pub describe: fn(&mut Operation<'_>),
    /// Its handler.
    pub handler: Box<Handler>,
}

/// Builds a route whose input and output are read, written and documented by their types.
///
/// `method_and_path` is like `GET topics/{topic}`. A path without a leading slash is below
/// `/api/v1/`.
pub fn route<I: Input, O: Output, F>(
    method_and_path: &str,
    access: RequiredAccess,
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
    Route::new(method_and_path, access, summary, describe, handler)
}

impl Route {
    /// A route whose handler reads its own input. `method_and_path` is like `GET topics/{topic}`,
    /// and its words make the OpenAPI operation id. A path without a leading slash is below
    /// `/api/v1/`.
    #[must_use]
    pub fn new(
        method_and_path: &str,
        access: RequiredAccess,
        summary: &'static str,
        describe: fn(&mut Operation<'_>),
        handler: Box<Handler>,
    ) -> Route {
        let (method, path) = method_and_path.split_once(' ').unwrap_or_default();
        let words: Vec<_> = method_and_path
            .split(|character: char| !character.is_ascii_alphabetic())
            .filter(|word| !word.is_empty())
            .collect();
        Route {
            method: method.parse().unwrap_or_default(),
            path: if path.starts_with('/') {
                path.to_owned()
            } else {
                format!("/api/v1/{path}")
            },
            id: words.join("_").to_ascii_lowercase(),
            body_bytes_max: BODY_BYTES_MAX,
            takes_idempotency_key: false,
            is_cancellable: false,
            media_type: None,
            access,
            summary,
            describe,
            handler,
        }
    }

    /// Marks a route that takes a large body with records, and an `Idempotency-Key`.
    pub(crate) fn with_records_body(self) -> Route {
        Route {
            body_bytes_max: RECORDS_BYTES_MAX,
            takes_idempotency_key: true,
            ..self
        }
    }

    /// Marks a route that passes a large body on to a service, and responds with any media type.
    #[must_use]
    pub fn calls_service(self) -> Route {
        self.with_records_body().cancellable().produces("*/*")
    }

    /// Marks a route that takes an `Idempotency-Key`.
    #[must_use]
    pub fn with_idempotency_key(self) -> Route {
        Route {
            takes_idempotency_key: true,
            ..self
        }
    }

    /// Marks a route that may be cancelled when its client disconnects; see
    /// [`Route::is_cancellable`].
    #[must_use]
    pub fn cancellable(self) -> Route {
        Route {
            is_cancellable: true,
            ..self
        }
    }

    /// Marks a route whose handler builds a response of this media type.
    #[must_use]
    pub fn produces(self, media_type: &'static str) -> Route {
        Route {
            media_type: Some(media_type),
            ..self
        }
    }
}

/// What protocols and applications add to the API.
#[derive(Clone, Default)]
pub struct Additions {
    /// Their routes.
    pub routes: Vec<Routes>,
    /// Routes that imitate other products' APIs. The OpenAPI document leaves them out, because
    /// others document them.
    pub compat_routes: Vec<Routes>,
    /// `None` in a build without the schema registry.
    pub registry: Option<&'static dyn SchemaRegistry>,
    /// Set for a server that has only the `compat_routes`. The function formats errors as their
    /// clients expect.
    pub standalone_error_formatter: Option<fn(Error) -> Response>,
}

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
#[deprecated = "RN:pub:7380979:Need:RequiredAccess"]
pub enum Need {
    /// Anybody may call it.
    #[deprecated = "RN:pub:1887165:Nothing:Public"]
    Nothing,
    /// Any authenticated caller. The handler checks the permissions.
    #[deprecated = "RN:pub:6271115:Login:Authenticated"]
    Login,
    /// The token of an application's end user, which this function checks.
    #[deprecated = "RN:pub:3887387:Token:EndUserToken"]
    Token(fn(&mut Call) -> Result<()>),
    /// The token in the path of a link from an email, which the handler checks.
    #[deprecated = "RN:pub:3105186:Link:EmailLink"]
    Link,
    /// A permission on the cluster.
    Cluster(Action),
    /// A permission on the topic in the path.
    Topic(Action),
    /// A permission on the group in the path.
    Group(Action),
}

impl fmt::Display for Need {
    /// Completes "Needs ..." in the description of an OpenAPI operation.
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
    #[deprecated = "RN:pub:2768859:need:access"]
    pub need: Need,
    /// A one-line summary for the OpenAPI document.
    pub summary: &'static str,
    /// The largest body.
    pub body_bytes_max: usize,
    /// Whether it stores records, and so takes an `Idempotency-Key`.
    #[deprecated = "RN:pub:9187418:appends:takes_idempotency_key"]
    pub appends: bool,
    /// Whether it needs no line in the audit log and no new statistics, and so may be cancelled when its client disconnects.
    #[deprecated = "RN:pub:1444811:is_brief:is_cancellable"]
    pub is_brief: bool,
    /// The media type, if the handler builds its own response.
    #[deprecated = "RN:pub:2005286:media:media_type"]
    pub media: Option<&'static str>,
    /// Adds its types to the document.
    pub describe: fn(&mut Operation<'_>),
    /// Its handler.
    pub handler: Box<Handler>,
}

/// Builds a route whose input and output are read, written and documented by their types.
///
/// `method_and_path` is like `GET topics/{topic}`. A path without a leading slash is below `/api/v1/`.
pub fn route<I: Input, O: Output, F>(
    method_and_path: &str,
    access: Need,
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
    /// A route whose handler reads its own input. `method_and_path` is like `GET topics/{topic}`, and its words make the OpenAPI operation id. A path without a leading slash is below `/api/v1/`.
    #[must_use]
    pub fn new(
        method_and_path: &str,
        access: Need,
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
            path: if path.starts_with('/') { path.to_owned() } else { format!("/api/v1/{path}") },
            id: words.join("_").to_ascii_lowercase(),
            body_bytes_max: BODY_BYTES_MAX,
            appends: false,
            is_brief: false,
            media: None,
            need: access,
            summary,
            describe,
            handler,
        }
    }

    /// Marks a route that takes a large body with records, and an `Idempotency-Key`.
    pub(crate) fn with_records_body(self) -> Route {
        Route { body_bytes_max: RECORDS_BYTES_MAX, appends: true, ..self }
    }

    /// Marks a route that passes a large body on to a service, and responds with any media type.
    #[must_use]
    #[deprecated = "RN:pub:556747:calls:calls_service"]
    pub fn calls(self) -> Route {
        self.with_records_body().brief().gives("*/*")
    }

    /// Marks a route that takes an `Idempotency-Key`.
    #[must_use]
    #[deprecated = "RN:pub:3091716:keyed:with_idempotency_key"]
    pub fn keyed(self) -> Route {
        Route { appends: true, ..self }
    }

    /// Marks a route that may be cancelled when its client disconnects; see [`Route::is_cancellable`].
    #[must_use]
    #[deprecated = "RN:pub:1656610:brief:cancellable"]
    pub fn brief(self) -> Route {
        Route { is_brief: true, ..self }
    }

    /// Marks a route whose handler builds a response of this media type.
    #[must_use]
    #[deprecated = "RN:pub:6603134:gives:produces"]
    pub fn gives(self, media_type: &'static str) -> Route {
        Route { media: Some(media_type), ..self }
    }
}

/// What protocols and applications add to the API.
#[derive(Clone, Default)]
pub struct Additions {
    /// Their routes.
    pub routes: Vec<Routes>,
    /// Routes that imitate other products' APIs. The OpenAPI document leaves them out, because others document them.
    #[deprecated = "RN:pub:7054440:foreign_routes:compat_routes"]
    pub foreign_routes: Vec<Routes>,
    /// `None` in a build without the schema registry.
    pub registry: Option<&'static dyn SchemaRegistry>,
    /// Set for a server that has only the `compat_routes`. The function formats errors as their clients expect.
    #[deprecated = "RN:pub:4491272:alone:standalone_error_formatter"]
    pub alone: Option<fn(Error) -> Response>,
}

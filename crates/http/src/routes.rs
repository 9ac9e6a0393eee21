//! The table of routes. A handler can only be reached through its row, and only with the permission there.
//!
//! Handlers check the names that are not in the path: those in a body, in a list, or in a dead letter.

use std::fmt;

use axum::http::Method;
use axum::response::Response;
use broker::access::Action;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::api::{
    access, balance, cluster, follow, groups, health, letters, monitoring, produce, queues, reset,
    search, session, settings, topics, trim,
};
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{BINARY, Input, JSON, Output};
use crate::limits::{BODY_BYTES_MAX, RECORDS_BYTES_MAX};
use crate::openapi::Operation;

/// The routes of a protocol or an application.
pub type Routes = fn() -> Vec<Route>;

#[rustfmt::skip]
pub(crate) fn all(more: &[Routes]) -> Vec<Route> {
    use Action::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    use Need::{Cluster, Group, Login, Nothing, Topic};
    let first = [
        route("GET session", Nothing, session::show, "Tells whether a login is needed, and who is logged in"),
        route("POST session", Nothing, session::log_in, "Logs a browser in with a cookie"),
        route("DELETE session", Nothing, session::log_out, "Logs a browser out"),

        route("GET topics", Login, topics::list, "Lists the topics that the caller may describe"),
        route("POST topics", Login, topics::create, "Creates a topic, if the caller may create it"),
        route("GET topics/{topic}", Topic(Describe), topics::show, "Describes a topic"),
        route("DELETE topics/{topic}", Topic(Delete), topics::delete, "Deletes a topic with its records"),
        route("GET topics/{topic}/partitions", Topic(Describe), topics::partitions, "Lists the partitions"),
        route("POST topics/{topic}/partitions", Topic(Alter), topics::grow, "Adds partitions"),
        route("POST topics/{topic}/trim", Topic(Delete), trim::trim, "Deletes the records before an offset or a time"),
        route("GET topics/{topic}/settings", Topic(DescribeConfigs), settings::show, "Lists a topic's settings"),
        route("PATCH topics/{topic}/settings", Topic(AlterConfigs), settings::change, "Changes a topic's settings"),

        route("POST topics/{topic}/records", Topic(Write), produce::many, "Appends records; 207 if only some were stored").appends(),
        route("POST topics/{topic}/record", Topic(Write), produce::one, "Appends the body as one record").appends(),
        route("GET topics/{topic}/records", Topic(Read), search::many, "Reads or searches records within a budget"),
        route("GET topics/{topic}/partitions/{partition}/records/{offset}", Topic(Read), search::one, "Reads one record"),
        route("GET topics/{topic}/partitions/{partition}/records/{offset}/value", Topic(Read), search::value, "Reads one value").gives(BINARY),
        route("GET topics/{topic}/follow", Topic(Read), follow::follow, "Streams records as Server-Sent Events or over a WebSocket").gives(follow::EVENTS),

        route("GET groups", Login, groups::list, "Lists the groups that the caller may describe"),
        route("GET groups/{group}", Group(Describe), groups::show, "Describes a group, its members and its lag"),
        route("DELETE groups/{group}", Group(Delete), groups::delete, "Deletes a group without members"),
        route("GET groups/{group}/queues", Group(Describe), queues::list, "Counts the records of a group's queues by state"),
        route("POST groups/{group}/reset", Group(Read), reset::reset, "Moves a group's offsets in topics that the caller may read"),
        route("GET groups/{group}/settings", Group(DescribeConfigs), settings::show, "Lists a group's settings"),
        route("PATCH groups/{group}/settings", Group(AlterConfigs), settings::change, "Changes a group's settings"),

        route("GET dead-letters", Login, topics::list_dead_letters, "Lists the dead-letter topics that the caller may describe"),
        route("GET dead-letters/{topic}", Topic(Read), letters::errors, "Counts the open letters by error"),
        route("GET dead-letters/{topic}/letters", Topic(Read), letters::list, "Lists open letters"),
        route("POST dead-letters/{topic}/redrive", Topic(Read), letters::redrive, "Sends records again, if the caller may write to their topics and the ledger"),
        route("POST dead-letters/{topic}/discard", Topic(Read), letters::discard, "Settles letters, if the caller may write to the ledger"),
    ];
    let last = [
        route("GET cluster", Cluster(Describe), cluster::show, "Describes the cluster"),
        route("GET health", Cluster(Describe), health::show, "Lists problems, each with its fix"),
        route("GET nodes", Cluster(Describe), cluster::nodes, "Lists the nodes and their disks"),
        route("GET nodes/{node}/settings", Cluster(DescribeConfigs), settings::show, "Lists a node's settings"),
        route("PATCH nodes/{node}/settings", Cluster(AlterConfigs), settings::change, "Changes a node's settings"),
        route("PUT nodes/{node}/drain", Cluster(Alter), balance::drain, "Moves the leaders off a node, for maintenance"),
        route("DELETE nodes/{node}/drain", Cluster(Alter), balance::undrain, "Ends the drain or the removal of a node"),
        route("DELETE nodes/{node}", Cluster(Alter), balance::remove, "Begins to move a node's replicas away, and removes it afterwards"),
        route("GET balance", Cluster(Describe), balance::show, "Shows each node's share, and the moves with their progress"),
        route("POST balance", Cluster(Alter), balance::rebalance, "Begins to even out the nodes"),
        route("PUT balance/pause", Cluster(Alter), balance::pause, "Keeps the balancer from beginning moves"),
        route("DELETE balance/pause", Cluster(Alter), balance::resume, "Lets the balancer go on"),
        route("PUT topics/{topic}/replication", Cluster(Alter), balance::set_factor, "Begins to change a topic's number of replicas"),
        route("GET elections", Cluster(Describe), cluster::elections, "Lists recent changes of leaders"),
        route("POST elections", Cluster(Alter), cluster::elect, "Gives partitions to their preferred leaders"),

        route("GET users", Cluster(Describe), access::users, "Lists the users"),
        route("PUT users/{user}", Cluster(Alter), access::set_user, "Creates a user or sets the password"),
        route("DELETE users/{user}", Cluster(Alter), access::delete_user, "Deletes a user"),
        route("GET acls", Cluster(Describe), access::acls, "Lists the rules"),
        route("POST acls", Cluster(Alter), access::add_acl, "Adds a rule"),
        route("DELETE acls", Cluster(Alter), access::remove_acl, "Removes a rule"),
        route("GET acls/test", Cluster(Describe), access::test, "Tells whether a principal may do something, and why"),
        route("GET quotas", Cluster(DescribeConfigs), access::quotas, "Lists the quotas"),
        route("PUT quotas", Cluster(AlterConfigs), access::set_quota, "Sets or removes a quota"),

        route("GET /metrics", Cluster(Describe), monitoring::metrics, "Metrics in the OpenMetrics format").gives("application/openmetrics-text"),
        route("GET /livez", Nothing, monitoring::live, "Succeeds while the process serves").gives("text/plain"),
        route("GET /readyz", Nothing, monitoring::ready, "Succeeds while the node can serve clients").gives("text/plain"),
        route("GET dashboard.json", Nothing, monitoring::dashboard, "A dashboard for Grafana").gives(JSON),
        route("GET alerts.json", Nothing, monitoring::alerts, "Alert rules for Prometheus").gives(JSON),
        route("GET openapi.json", Nothing, monitoring::openapi, "This document").gives(JSON),
    ];
    first.into_iter().chain(more.iter().flat_map(|it| it())).chain(last).collect()
}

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
    /// For the topic in the path.
    Topic(Action),
    /// For the group in the path.
    Group(Action),
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Need::Nothing => f.write_str("no login"),
            Need::Login => f.write_str("a login"),
            Need::Token(_) => f.write_str("the token of an end user"),
            Need::Link => f.write_str("the token from a mail"),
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
    /// One line for that document.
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

    fn appends(self) -> Route {
        Route { body_bytes_max: RECORDS_BYTES_MAX, appends: true, ..self }
    }

    /// It passes a large body on, and answers with any media type.
    #[must_use]
    pub fn calls(self) -> Route {
        self.appends().brief().gives("*/*")
    }

    /// It takes an `Idempotency-Key`.
    #[must_use]
    pub fn keyed(self) -> Route {
        Route { appends: true, ..self }
    }

    /// See [`Route::is_brief`].
    #[must_use]
    pub fn brief(self) -> Route {
        Route { is_brief: true, ..self }
    }

    /// Its handler builds a response of this media type.
    #[must_use]
    pub fn gives(self, media: &'static str) -> Route {
        Route { media: Some(media), ..self }
    }
}

//! The table of routes. A handler can only be reached through its row, and only with the permission there.
//!
//! Handlers check the names that are not in the path: those in a body, in a list, or in a dead letter.

use std::fmt;

use axum::http::Method;
use axum::response::Response;
use broker::access::Action;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::api::balance;
use crate::api::{
    access, amqp, cluster, follow, groups, health, inbox, letters, monitoring, mqtt, notify,
    produce, queues, reset, search, services, session, settings, topics, trim,
};
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{BINARY, Input, JSON, Output};
use crate::limits::{BODY_BYTES_MAX, RECORDS_BYTES_MAX};
use crate::openapi::Operation;

#[rustfmt::skip]
pub(crate) fn all() -> Vec<Route> {
    use Action::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    use Need::{Cluster, Group, Link, Login, Nothing, Token, Topic};
    vec![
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

        route("GET amqp/vhosts", Login, amqp::hosts, "Lists the virtual hosts of AMQP and STOMP"),
        route("POST amqp/vhosts", Cluster(Alter), amqp::add_host, "Adds a virtual host"),
        route("DELETE amqp/vhosts/{vhost}", Cluster(Alter), amqp::delete_host, "Deletes a virtual host that has no queues"),
        route("GET amqp/vhosts/{vhost}/queues", Login, amqp::queues, "Lists the queues that the caller may describe"),
        route("GET amqp/vhosts/{vhost}/queues/{queue}", Login, amqp::queue, "Describes a queue, if the caller may"),
        route("DELETE amqp/vhosts/{vhost}/queues/{queue}", Login, amqp::delete_queue, "Deletes a queue, if the caller may"),
        route("DELETE amqp/vhosts/{vhost}/queues/{queue}/messages", Login, amqp::purge, "Purges a queue, if the caller may read it"),
        route("GET amqp/vhosts/{vhost}/exchanges", Login, amqp::exchanges, "Lists the exchanges that the caller may describe"),
        route("DELETE amqp/vhosts/{vhost}/exchanges/{exchange}", Login, amqp::delete_exchange, "Deletes an exchange, if the caller may"),
        route("GET amqp/vhosts/{vhost}/bindings", Login, amqp::bindings, "Lists the bindings whose ends the caller may describe"),
        route("POST amqp/queues", Login, amqp::declare_queue, "Declares a queue, if the caller may create it"),
        route("POST amqp/exchanges", Login, amqp::declare_exchange, "Declares an exchange, if the caller may create it"),
        route("POST amqp/bindings", Login, amqp::bind, "Adds a binding, if the caller may read its source and write its destination"),
        route("POST amqp/unbind", Login, amqp::unbind, "Removes a binding, with the same permissions"),

        route("GET mqtt", Cluster(Describe), mqtt::show, "Counts MQTT sessions and retained messages, and lists the rules"),
        route("GET mqtt/sessions", Cluster(Describe), mqtt::sessions, "Lists MQTT sessions"),
        route("GET mqtt/sessions/{client}", Cluster(Describe), mqtt::session, "Describes an MQTT session and its subscriptions"),
        route("DELETE mqtt/sessions/{client}", Cluster(Alter), mqtt::delete, "Ends the connection and the session of an MQTT client"),
        route("DELETE mqtt/sessions/{client}/connection", Cluster(Alter), mqtt::disconnect, "Ends the connection of an MQTT client"),
        route("GET mqtt/names", Cluster(Describe), mqtt::names, "Lists one level of the tree of retained names"),
        route("GET mqtt/retained", Login, mqtt::retained, "Lists retained messages, if the caller may subscribe to the filter"),
        route("POST mqtt/messages", Login, mqtt::publish, "Publishes a message, if the caller may write its name"),

        route("GET services", Cluster(Describe), services::list, "Lists the declared services"),
        route("PUT services/{pattern}", Cluster(Alter), services::declare, "Declares a service, or changes its options"),
        route("DELETE services/{pattern}", Cluster(Alter), services::delete, "Deletes the declaration of a service"),
        route("GET services/{pattern}/actors", Cluster(Describe), services::actors, "Lists the busiest live actors"),
        route("GET service-instances", Cluster(Describe), services::instances, "Lists the programs that answer the services API of NATS"),
        route("POST call/{subject}", Login, services::call, "Sends a request, if the caller may write its subject; 503 if it did not run, 504 if that is unknown").calls(),
        route("GET subscribe/{filter}", Login, services::subscribe, "Streams messages as Server-Sent Events, if the caller may read the filter").gives(follow::EVENTS),

        route("GET notify/apps", Login, notify::apps, "Lists the applications of notices that the caller may describe"),
        route("DELETE notify/apps/{app}", Login, notify::delete_app, "Deletes an application with all its data, if the caller may"),
        route("GET notify/apps/{app}/channels", Login, notify::channels, "Lists the channels, if the caller may describe the application"),
        route("GET notify/apps/{app}/templates", Login, notify::templates, "Lists the templates, if the caller may describe the application"),
        route("GET notify/apps/{app}/templates/{template}", Login, notify::template, "Shows a version of a template, with the same permission"),
        route("PUT notify/apps/{app}/templates/{template}", Login, notify::put_template, "Stores a template or its next version, if the caller may alter the application"),
        route("DELETE notify/apps/{app}/templates/{template}", Login, notify::delete_template, "Deletes a template with its consents and messages, if the caller may delete"),
        route("POST notify/apps/{app}/templates/{template}/preview", Login, notify::preview, "Checks and shows data, if the caller may describe the application").brief(),
        route("POST notify/apps/{app}/tokens", Login, notify::token, "Makes a user's token, if the caller may read and write").brief(),
        route("DELETE notify/apps/{app}/tokens", Login, notify::end_tokens, "Ends the tokens of all users, if the caller may alter the application"),
        route("POST notify/apps/{app}/messages", Login, notify::send, "Sends a message now or later, if the caller may write; 200 for a repetition").keyed().brief(),
        route("POST notify/apps/{app}/broadcasts", Login, notify::broadcast, "Sends a message to an item's subscribers, if the caller may write").keyed(),
        route("POST notify/apps/{app}/cancel", Login, notify::cancel, "Cancels waiting messages, if the caller may write"),
        route("GET notify/apps/{app}/messages", Login, notify::messages, "Lists the messages of all users, if the caller may read"),
        route("GET notify/apps/{app}/users", Login, notify::users, "Lists the users, if the caller may read"),
        route("GET notify/apps/{app}/users/{user}", Login, notify::export, "Exports everything about a user, if the caller may read"),
        route("DELETE notify/apps/{app}/users/{user}", Login, notify::erase, "Erases everything about a user, if the caller may delete"),
        route("PUT notify/apps/{app}/users/{user}/contact", Login, notify::contact, "Replaces a user's addresses, if the caller may read and write").brief(),
        route("POST notify/apps/{app}/users/{user}/consents", Login, notify::import, "Imports answers that a user gave elsewhere, if the caller may alter the application").keyed().brief(),
        route("GET notify/apps/{app}/users/{user}/messages/{id}", Login, notify::message, "Shows a message with its attempts, if the caller may read"),
        route("DELETE notify/apps/{app}/users/{user}/messages/{id}", Login, notify::cancel_one, "Cancels a message, if the caller may write").brief(),
        route("POST notify/apps/{app}/users/{user}/messages/{id}/resend", Login, notify::resend, "Tries a delivery again that was given up, if the caller may write").brief(),

        route("GET notify/me", Token, inbox::standing, "Lists the user's consents, kept answers and waiting messages"),
        route("PUT notify/me/switch", Token, inbox::switch, "Turns all notices on or off"),
        route("GET notify/me/prompt", Token, inbox::prompt, "Tells what a prompt has to ask"),
        route("POST notify/me/consents", Token, inbox::answer, "Records the answers to a prompt").keyed(),
        route("DELETE notify/me/consents/{template}", Token, inbox::withdraw, "Withdraws consents, and cancels their waiting messages"),
        route("DELETE notify/me/choices/{template}", Token, inbox::forget, "Forgets a kept answer"),
        route("DELETE notify/me/messages/{id}", Token, inbox::cancel, "Cancels a waiting message"),
        route("GET notify/me/inbox", Token, inbox::list, "Lists notices, the newest first"),
        route("POST notify/me/inbox/read", Token, inbox::mark_read, "Marks notices as read"),
        route("GET notify/me/stream", Token, inbox::follow, "Streams new notices as Server-Sent Events").gives(follow::EVENTS),
        route("GET notify/unsubscribe/{token}", Link, inbox::ask_to_unsubscribe, "The page behind the link in a mail; it changes nothing").gives(inbox::HTML),
        route("POST notify/unsubscribe/{token}", Link, inbox::unsubscribe, "Withdraws the consents to a mail's template, as in RFC 8058").gives(inbox::HTML),
        route("GET notify/widget.js", Nothing, inbox::widget, "The web components for the prompt and the inbox").gives(inbox::SCRIPT),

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
    ]
}

/// The routes of the schema registry. Confluent documents them, so the OpenAPI document leaves them out.
#[cfg(feature = "registry")]
pub(crate) fn of_registry() -> Vec<Route> {
    use crate::api::schemas;
    let all_spellings = |&(line, reading): &(&str, schemas::Reading)| {
        [(REGISTRY[0], ""), (REGISTRY[0], "/"), (REGISTRY[1], "")].map(|(start, end)| {
            let line = line.replacen(' ', &format!(" {start}"), 1) + end;
            let handler: Box<Handler> =
                Box::new(move |call, body| Box::pin(schemas::handle(call, body, reading)));
            let route = Route::new(&line, Need::Login, "", |_| {}, handler);
            // A look-up and a check change nothing.
            let is_brief = route.path.contains("/compatibility/")
                || line.starts_with("POST") && !line.contains("/versions");
            Route { body_bytes_max: crate::limits::SCHEMA_BODY_BYTES_MAX, is_brief, ..route }
        })
    };
    schemas::ROUTES.iter().flat_map(all_spellings).collect()
}

#[cfg(not(feature = "registry"))]
pub(crate) fn of_registry() -> Vec<Route> {
    Vec::new()
}

/// The paths of the schema registry. The console uses the second, because a browser sends its cookie only below `/api/v1`.
#[cfg(feature = "registry")]
pub(crate) const REGISTRY: [&str; 2] = ["/registry", "/api/v1/registry"];

/// What a caller needs before the handler runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    Login,
    /// The token of an application's end user.
    Token,
    /// The token in the path, which the handler checks.
    Link,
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
            Need::Token => f.write_str("the token of an end user"),
            Need::Link => f.write_str("the token from a mail"),
            Need::Cluster(action) => write!(f, "{} on the cluster", action.name()),
            Need::Topic(action) => write!(f, "{} on the topic", action.name()),
            Need::Group(action) => write!(f, "{} on the group", action.name()),
        }
    }
}

type Handler = dyn Fn(Call, Bytes) -> BoxFuture<'static, Result<Response>> + Send + Sync;

pub(crate) struct Route {
    pub method: Method,
    pub path: String,
    pub id: String,
    pub need: Need,
    pub summary: &'static str,
    pub body_bytes_max: usize,
    /// Whether it stores records, and so takes an `Idempotency-Key`.
    pub appends: bool,
    /// Whether it needs no line in the audit log and no new survey, and so may end with its client.
    pub is_brief: bool,
    /// The media type, if the handler builds its own response.
    pub media: Option<&'static str>,
    pub describe: fn(&mut Operation<'_>),
    pub handler: Box<Handler>,
}

/// `line` has a method and a path. A path without a leading slash is below `/api/v1/`.
fn route<I: Input, O: Output, F>(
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
    fn new(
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

    fn calls(self) -> Route {
        self.appends().brief().gives("*/*")
    }

    fn keyed(self) -> Route {
        Route { appends: true, ..self }
    }

    fn brief(self) -> Route {
        Route { is_brief: true, ..self }
    }

    fn gives(self, media: &'static str) -> Route {
        Route { media: Some(media), ..self }
    }
}

//! Notices, for an end user with a token: consents, the inbox and its stream. Also the page behind
//! the link in a mail.

use crate::agent::NotifyAgent;
use crate::metrics::STREAMS;
use crate::subscriber::Subscriber;
use http::api::follow::EVENT_STREAM_TYPE;
use http::call::AppState;
use http::error::internal;
use http::exchange::parse_query;
use http::routes::{RequiredAccess, Route, route};
use listeners::{ConnectionCounter, ConnectionLimits};
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use futures_util::stream;
use http::api::follow::event_stream_response;
use http::api::page::page_limit;
use http::api::produce::idempotency_key_header;
use http::call::Call;
use http::error::{Code, Error, Result, invalid};
use http::exchange::{Json, Query};
use http::response::{header_text, json_text, response_with_type, set_header};
use http::socket::ConnectionSlot;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input::Prompted;
use crate::streams::InboxEvent;
use crate::views::{Cancelled, Inbox, Prompt, Results, Standing};

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn user_routes() -> Vec<Route> {
    use RequiredAccess::{EmailLink, Public};
    let token = RequiredAccess::EndUserToken(authenticate);
    vec![
        route("GET notify/me", token, standing, "Lists the user's consents, saved answers and waiting messages"),
        route("PUT notify/me/switch", token, switch, "Turns all notifications on or off"),
        route("GET notify/me/prompt", token, prompt, "Returns the questions for a consent prompt"),
        route("POST notify/me/consents", token, answer, "Records the answers to a prompt").with_idempotency_key(),
        route("DELETE notify/me/consents/{template}", token, withdraw, "Withdraws consents, and cancels their waiting messages"),
        route("DELETE notify/me/choices/{template}", token, forget, "Deletes a saved answer"),
        route("DELETE notify/me/messages/{id}", token, cancel, "Cancels a waiting message"),
        route("GET notify/me/inbox", token, list, "Lists notifications, newest first"),
        route("POST notify/me/inbox/read", token, mark_read, "Marks notifications as read"),
        route("GET notify/me/stream", token, follow, "Streams new notifications as Server-Sent Events").produces(EVENT_STREAM_TYPE),
        route("GET notify/unsubscribe/{token}", EmailLink, ask_to_unsubscribe, "Shows the unsubscribe page that an email links to; changes nothing").produces(HTML),
        route("POST notify/unsubscribe/{token}", EmailLink, unsubscribe, "Withdraws the consents to an email's template, as in RFC 8058").produces(HTML),
        route("GET notify/widget.js", Public, widget, "The web components for the prompt and the inbox").produces(SCRIPT),
    ]
}

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct MasterSwitch {
    enabled: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Offered {
    /// Up to three template names, separated by commas.
    templates: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Item {
    /// The default is all consents to the template. An empty value selects the consent that has no item.
    item: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct InboxQuery {
    /// 20 by default.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    before: Option<i64>,
}

/// The notifications to mark as read. The default is all.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReadNotices {
    ids: Option<Vec<String>>,
    /// Marks all notifications up to this position.
    until: Option<i64>,
}

#[derive(Serialize, JsonSchema)]
struct UnreadCount {
    unread: usize,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StreamQuery {
    /// The user's token, because a browser's `EventSource` sets no headers.
    pub token: Option<String>,
    /// The position of the last notification that the client received. The `Last-Event-ID` header takes precedence.
    after: Option<i64>,
}

async fn standing(call: Call, (): ()) -> Result<Json<Standing>> {
    Ok(Json(subscriber(&call)?.overview().await?))
}

async fn switch(call: Call, Json(MasterSwitch { enabled }): Json<MasterSwitch>) -> Result<()> {
    Ok(subscriber(&call)?.set_enabled(enabled).await?)
}

async fn prompt(call: Call, Query(Offered { templates }): Query<Offered>) -> Result<Json<Prompt>> {
    Ok(Json(subscriber(&call)?.prompt(&templates).await?))
}

async fn answer(call: Call, Json(prompted): Json<Prompted>) -> Result<Json<Results>> {
    Ok(Json(
        subscriber(&call)?
            .record_answers(&prompted, idempotency_key_header(&call)?)
            .await?,
    ))
}

async fn withdraw(call: Call, Query(Item { item }): Query<Item>) -> Result<Json<Cancelled>> {
    Ok(Json(
        subscriber(&call)?
            .withdraw(call.path_param("template"), item)
            .await?,
    ))
}

async fn forget(call: Call, (): ()) -> Result<()> {
    Ok(subscriber(&call)?
        .forget_saved_answer(call.path_param("template"))
        .await?)
}

async fn cancel(call: Call, (): ()) -> Result<()> {
    Ok(subscriber(&call)?.cancel(call.path_param("id")).await?)
}

async fn list(call: Call, Query(query): Query<InboxQuery>) -> Result<Json<Inbox>> {
    Ok(Json(
        subscriber(&call)?
            .inbox(query.before, page_limit(query.limit, 20)?)
            .await?,
    ))
}

/// Handles an end user's request to mark notifications as read, by their `ids` or up to the inbox
/// position `until`. Returns the new unread count.
async fn mark_read(
    call: Call,
    Json(ReadNotices { ids, until }): Json<ReadNotices>,
) -> Result<Json<UnreadCount>> {
    // Without `until`, a list of ids marks only those, and an empty request marks all.
    let until = until.unwrap_or(if ids.is_some() { i64::MIN } else { i64::MAX });
    Ok(Json(UnreadCount {
        unread: subscriber(&call)?
            .mark_read(&ids.unwrap_or_default(), until)
            .await?,
    }))
}

/// Streams an end user's new notifications as Server-Sent Events. It resumes after the inbox
/// position in `Last-Event-ID` or `after`.
async fn follow(
    call: Call,
    Query(StreamQuery { after, .. }): Query<StreamQuery>,
) -> Result<Response> {
    let last_event_id = header_text(&call.head.headers, "last-event-id")
        .filter(|id| !id.is_empty())
        .map(str::parse)
        .transpose();
    let after = last_event_id
        .map_err(|_| invalid("Last-Event-ID must be the position of a notice."))?
        .or(after);
    let inbox = subscriber(&call)?.clone().follow(after).await?;

    // An application can make tokens for any number of users, so the limit on streams counts for
    // the application.
    let quota_owner =
        (!call.gateway().guard().is_auth_disabled()).then_some(subscriber(&call)?.app().into());
    // Move the connection from the limit on HTTP connections to the limit on streams. That fails if
    // the latter is reached.
    let slot = call.head.extensions.get::<ConnectionSlot>();
    let counts_as_stream =
        slot.is_some_and(|slot| slot.move_to(&stream_counts(&call.app), quota_owner));
    if !counts_as_stream {
        return Err(Code::Busy.with_message(
            "This node or this application has too many inbox streams: notify.max.streams. Try another node, or later.",
        ));
    }

    let events = stream::unfold(Some(inbox), |inbox| async move {
        let mut inbox = inbox?;
        let text = match inbox.next().await {
            // With its id, a browser that reconnects before the first notice misses none.
            InboxEvent::Ready(unread, position) => {
                format!("event: ready\nid: {position}\ndata: {{\"unread\":{unread}}}\n\n")
            }
            InboxEvent::Notice(notice) => {
                format!("id: {}\ndata: {}\n\n", notice.position, json_text(&notice))
            }
            InboxEvent::Unread(unread) => {
                format!("event: unread\ndata: {{\"unread\":{unread}}}\n\n")
            }
            InboxEvent::Idle => "event: idle\ndata: {}\n\n".to_owned(),
            InboxEvent::Expired => {
                return Some((Ok("event: expired\ndata: {}\n\n".to_owned()), None));
            }
        };
        Some((Ok::<_, Infallible>(text), Some(inbox)))
    });

    let mut response = event_stream_response(Body::from_stream(events));
    // The connection now counts as a stream, so it must not be reused for ordinary requests.
    set_header(&mut response, "connection", "close");
    Ok(response)
}

async fn widget(call: Call, (): ()) -> Result<Response> {
    Ok(http::console::WIDGET.serve(&call.app, &call.head.headers))
}

/// Shows a page that asks for confirmation. Mail programs follow links to scan them, so a GET must
/// not unsubscribe.
async fn ask_to_unsubscribe(call: Call, (): ()) -> Result<Response> {
    Ok(html_page(NotifyAgent::new(call.agent.clone()).unsubscribe_title(call.path_param("token")).map_err(Error::from).map(|title| {
        format!(r#"<p>Do you want to stop {}?</p><form method="post"><button>Unsubscribe</button></form>"#, describe_notices(title))
    })))
}

/// Handles the unsubscribe link of a notification mail: withdraws the user's consents to that
/// template, and returns a page that confirms it.
async fn unsubscribe(call: Call, (): ()) -> Result<Response> {
    let title = NotifyAgent::new(call.agent.clone())
        .unsubscribe(call.path_param("token"))
        .await
        .map_err(Error::from);
    Ok(html_page(title.map(|title| {
        format!(
            "<p>You have unsubscribed from {}.</p>",
            describe_notices(title)
        )
    })))
}

/// Names the notices with this title for the unsubscribe page, as escaped HTML.
fn describe_notices(title: Option<String>) -> String {
    let escaped = |text: String| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };
    title.map_or("these notices".to_owned(), |title| {
        format!("the notices “{}”", escaped(title))
    })
}

/// Wraps `content` in the HTML page for unsubscribing. An error becomes a page too, because a
/// person reads it.
fn html_page(content: Result<String>) -> Response {
    let (status, content) = match content {
        Ok(content) => (axum::http::StatusCode::OK, content),
        Err(error) if error.code == Code::LoginFailed => (
            Code::NotFound.status(),
            "<p>This link is not valid.</p>".to_owned(),
        ),
        Err(error) => (
            error.code.status(),
            "<p>That has not worked. Please try again later.</p>".to_owned(),
        ),
    };

    let head = r#"<!doctype html><html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>Unsubscribe</title>"#;
    let mut response = response_with_type(HTML, format!("{head}{content}</html>\n").into());
    *response.status_mut() = status;
    response
}

/// Authenticates an end user by the request's bearer token. Only a stream may have the token in its
/// URL, where logs see it.
fn authenticate(call: &mut Call) -> Result<()> {
    let head = &call.head;
    let in_url = if head.uri.path().ends_with("/me/stream") {
        parse_query::<StreamQuery>(head)?.token
    } else {
        None
    };
    let in_header = header_text(&head.headers, "authorization")
        .and_then(|value| value.split_once(' '))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let token = in_url.as_deref().or(in_header.map(|(_, token)| token));
    let token = token.ok_or_else(|| {
        Code::LoginRequired.with_message("Send the user's token as 'Authorization: Bearer TOKEN'.")
    })?;
    let subscriber = NotifyAgent::new(call.agent.clone()).authenticate_subscriber(token)?;
    call.head.extensions.insert(subscriber);
    Ok(())
}

fn subscriber(call: &Call) -> Result<&Subscriber> {
    call.head
        .extensions
        .get()
        .ok_or_else(|| internal("the route asks for no token"))
}

/// Returns the node's shared counter of the HTTP connections that stream notifications, and creates
/// it on first use. Its limit is `notify.max.streams`.
fn stream_counts(app: &AppState) -> Arc<ConnectionCounter> {
    struct Streams(Arc<ConnectionCounter>);
    let weak_gateway = Arc::downgrade(&app.gateway);
    let open_files_max = app.open_files_max;
    let initial_config = app.gateway.config();
    // The limits follow the current config. The gateway owns this closure, so it is held weakly.
    let limits = move |_| {
        let config = weak_gateway
            .upgrade()
            .map_or_else(|| initial_config.clone(), |gateway| gateway.config());
        let streams_max = (config.notify.streams_max, "notify.max.streams");
        let limits = ConnectionLimits::capped_by_open_files(&config, streams_max, open_files_max);
        // No lower limit for each address: behind a proxy, all end users have the same one.
        ConnectionLimits {
            per_ip: limits.total,
            ..limits
        }
    };
    app.gateway
        .extension_or_init(|| Streams(ConnectionCounter::new("http", limits, Some(&STREAMS))))
        .0
        .clone()
}

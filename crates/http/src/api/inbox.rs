//! Notices, for an end user with a token: consents, the inbox and its stream. Also the page behind the link in a mail.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::Response;
use futures_util::stream;
use gateway::notify::{Cancelled, Inbox, InboxEvent, Prompt, Prompted, Results, Standing};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::follow::event_stream;
use super::page::limit;
use super::produce::given_key;
use crate::call::Call;
use crate::error::{Code, Error, Result, invalid};
use crate::exchange::{Json, Query, header, json_text, set, typed};
use crate::socket::Seat;

pub(crate) const HTML: &str = "text/html; charset=utf-8";
pub(crate) const SCRIPT: &str = "text/javascript; charset=utf-8";

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MasterSwitch {
    enabled: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Offered {
    /// Up to three names, with commas between them.
    templates: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Item {
    /// The default is all consents to the template. An empty item names the consent without one.
    item: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Older {
    /// 20 by default.
    limit: Option<usize>,
    /// The `next` of the page before.
    before: Option<i64>,
}

/// Which notices are read. The default is all.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReadNotices {
    ids: Option<Vec<String>>,
    /// All up to this position.
    until: Option<i64>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct UnreadCount {
    unread: usize,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Following {
    /// The user's token, because a browser's `EventSource` sets no headers.
    pub token: Option<String>,
    /// The position of the last notice that the client has. The header `Last-Event-ID` takes precedence.
    after: Option<i64>,
}

pub(crate) async fn standing(call: Call, (): ()) -> Result<Json<Standing>> {
    Ok(Json(call.subscriber()?.standing().await?))
}

pub(crate) async fn switch(
    call: Call,
    Json(MasterSwitch { enabled }): Json<MasterSwitch>,
) -> Result<()> {
    Ok(call.subscriber()?.switch(enabled).await?)
}

pub(crate) async fn prompt(
    call: Call,
    Query(Offered { templates }): Query<Offered>,
) -> Result<Json<Prompt>> {
    Ok(Json(call.subscriber()?.prompt(&templates).await?))
}

pub(crate) async fn answer(call: Call, Json(prompted): Json<Prompted>) -> Result<Json<Results>> {
    Ok(Json(call.subscriber()?.answer(&prompted, given_key(&call)?).await?))
}

pub(crate) async fn withdraw(
    call: Call,
    Query(Item { item }): Query<Item>,
) -> Result<Json<Cancelled>> {
    Ok(Json(call.subscriber()?.withdraw(call.name("template"), item).await?))
}

pub(crate) async fn forget(call: Call, (): ()) -> Result<()> {
    Ok(call.subscriber()?.forget(call.name("template")).await?)
}

pub(crate) async fn cancel(call: Call, (): ()) -> Result<()> {
    Ok(call.subscriber()?.cancel(call.name("id")).await?)
}

pub(crate) async fn list(call: Call, Query(wanted): Query<Older>) -> Result<Json<Inbox>> {
    Ok(Json(call.subscriber()?.inbox(wanted.before, limit(wanted.limit, 20)?).await?))
}

pub(crate) async fn mark_read(
    call: Call,
    Json(ReadNotices { ids, until }): Json<ReadNotices>,
) -> Result<Json<UnreadCount>> {
    let until = until.unwrap_or(if ids.is_some() { i64::MIN } else { i64::MAX });
    Ok(Json(UnreadCount {
        unread: call.subscriber()?.mark_read(&ids.unwrap_or_default(), until).await?,
    }))
}

pub(crate) async fn follow(
    call: Call,
    Query(Following { after, .. }): Query<Following>,
) -> Result<Response> {
    let last = header(&call.head.headers, "last-event-id")
        .filter(|it| !it.is_empty())
        .map(str::parse)
        .transpose();
    let after =
        last.map_err(|_| invalid("Last-Event-ID must be the position of a notice."))?.or(after);
    let inbox = call.subscriber()?.clone().follow(after).await?;
    // An application can make tokens for any number of users, so the share is its own.
    let owner = (!call.gateway().guard().is_open()).then_some(call.subscriber()?.app().into());
    if !call.head.extensions.get::<Seat>().is_some_and(|it| it.move_to(&call.app.inboxes, owner)) {
        return Err(Code::Busy.says(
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
    let mut response = event_stream(Body::from_stream(events));
    // The connection no longer counts as one for requests.
    set(&mut response, "connection", "close");
    Ok(response)
}

pub(crate) async fn widget(call: Call, (): ()) -> Result<Response> {
    Ok(crate::console::WIDGET.serve(&call.app, &call.head.headers))
}

/// Mail programs follow links to scan them, so a GET only asks.
pub(crate) async fn ask_to_unsubscribe(call: Call, (): ()) -> Result<Response> {
    Ok(page(call.gateway().unsubscribe(call.name("token"), false).await.map_err(Error::from).map(|title| {
        format!(r#"<p>Do you want to stop {}?</p><form method="post"><button>Unsubscribe</button></form>"#, named(title))
    })))
}

pub(crate) async fn unsubscribe(call: Call, (): ()) -> Result<Response> {
    let title = call.gateway().unsubscribe(call.name("token"), true).await.map_err(Error::from);
    Ok(page(title.map(|it| format!("<p>You have unsubscribed from {}.</p>", named(it)))))
}

fn named(title: Option<String>) -> String {
    let escaped =
        |text: String| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    title.map_or("these notices".to_owned(), |it| format!("the notices “{}”", escaped(it)))
}

/// A person reads it, also if it fails.
fn page(content: Result<String>) -> Response {
    let (status, content) = match content {
        Ok(content) => (axum::http::StatusCode::OK, content),
        Err(error) if error.code == Code::LoginFailed => {
            (Code::NotFound.status(), "<p>This link is not valid.</p>".to_owned())
        }
        Err(error) => {
            (error.code.status(), "<p>That has not worked. Please try again later.</p>".to_owned())
        }
    };
    let head = r#"<!doctype html><html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>Unsubscribe</title>"#;
    let mut response = typed(HTML, format!("{head}{content}</html>\n").into());
    *response.status_mut() = status;
    response
}

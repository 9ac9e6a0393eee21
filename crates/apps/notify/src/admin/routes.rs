//! Notices, for an application's server. The gateway checks its permissions on the application in the path.

use crate::agent::NotifyAgent;
use crate::failure::{Failure, Reason};
use axum::http::StatusCode;
use http::api::page::{List, limit};
use http::api::produce::given_key;
use http::call::Call;
use http::error::Result;
use http::error::{Code, Error};
use http::exchange::{Json, Query};
use http::routes::{Need, Route, route};
use ledger::{Filter, Summary};
use schemars::JsonSchema;
use serde::Deserialize;
use templates::{Definition, Rendering};

use crate::input::{Cancel, Contact, Content, Prompted, Sending};
use crate::views::{
    App, Broadcast, Cancelled, Channel, Export, Message, Paged, Results, Template, Token,
};

/// The routes.
#[must_use]
#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    use Need::Login;
    vec![
        route("GET notify/apps", Login, apps, "Lists the notification applications that the caller may describe"),
        route("DELETE notify/apps/{app}", Login, delete_app, "Deletes an application with all its data, if the caller has permission"),
        route("GET notify/apps/{app}/channels", Login, channels, "Lists the channels, if the caller may describe the application"),
        route("GET notify/apps/{app}/templates", Login, templates, "Lists the templates, if the caller may describe the application"),
        route("GET notify/apps/{app}/templates/{template}", Login, template, "Shows a template version, if the caller may describe the application"),
        route("PUT notify/apps/{app}/templates/{template}", Login, put_template, "Stores a template or its next version, if the caller may alter the application"),
        route("DELETE notify/apps/{app}/templates/{template}", Login, delete_template, "Deletes a template with its consents and messages, if the caller may delete"),
        route("POST notify/apps/{app}/templates/{template}/preview", Login, preview, "Validates and previews data, if the caller may describe the application").brief(),
        route("POST notify/apps/{app}/tokens", Login, token, "Creates a user token, if the caller may read and write").brief(),
        route("DELETE notify/apps/{app}/tokens", Login, end_tokens, "Revokes the tokens of all users, if the caller may alter the application"),
        route("POST notify/apps/{app}/messages", Login, send, "Sends a message now or later, if the caller may write; 200 for a duplicate").keyed().brief(),
        route("POST notify/apps/{app}/broadcasts", Login, broadcast, "Sends a message to an item's subscribers, if the caller may write").keyed(),
        route("POST notify/apps/{app}/cancel", Login, cancel, "Cancels waiting messages, if the caller may write"),
        route("GET notify/apps/{app}/messages", Login, messages, "Lists the messages of all users, if the caller may read"),
        route("GET notify/apps/{app}/users", Login, users, "Lists the users, if the caller may read"),
        route("GET notify/apps/{app}/users/{user}", Login, export, "Exports everything about a user, if the caller may read"),
        route("DELETE notify/apps/{app}/users/{user}", Login, erase, "Erases everything about a user, if the caller may delete"),
        route("PUT notify/apps/{app}/users/{user}/contact", Login, contact, "Replaces a user's addresses, if the caller may read and write").brief(),
        route("POST notify/apps/{app}/users/{user}/consents", Login, import, "Imports answers that a user gave elsewhere, if the caller may alter the application").keyed().brief(),
        route("GET notify/apps/{app}/users/{user}/messages/{id}", Login, message, "Shows a message with its attempts, if the caller may read"),
        route("DELETE notify/apps/{app}/users/{user}/messages/{id}", Login, cancel_one, "Cancels a message, if the caller may write").brief(),
        route("POST notify/apps/{app}/users/{user}/messages/{id}/resend", Login, resend, "Retries a failed delivery, if the caller may write").brief(),
    ]
}

fn notify_agent(call: &Call) -> NotifyAgent {
    NotifyAgent::new(call.agent.clone())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Version {
    /// The default is the current version.
    version: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewUserToken {
    user: String,
    /// One hour by default, and at most a day.
    lifetime_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Users {
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Messages {
    /// `failed` and `retrying` refer to a message's deliveries.
    state: Option<Filter>,
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Resending {
    channel: String,
}

async fn apps(call: Call, (): ()) -> Result<Json<List<App>>> {
    Ok(Json(List { items: notify_agent(&call).notify_apps().await? }))
}

async fn delete_app(call: Call, (): ()) -> Result<()> {
    Ok(notify_agent(&call).delete_notify_app(call.name("app")).await?)
}

async fn channels(call: Call, (): ()) -> Result<Json<List<Channel>>> {
    Ok(Json(List { items: notify_agent(&call).notify_channels(call.name("app"))? }))
}

async fn templates(call: Call, (): ()) -> Result<Json<List<Template>>> {
    Ok(Json(List { items: notify_agent(&call).templates(call.name("app"))? }))
}

async fn template(
    call: Call,
    Query(Version { version }): Query<Version>,
) -> Result<Json<Template>> {
    Ok(Json(notify_agent(&call).template(call.name("app"), call.name("template"), version)?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct IfVersion {
    /// Refuses the request unless the template has this version. Zero stands for a template that does not exist.
    if_version: Option<u32>,
}

async fn put_template(
    call: Call,
    (Query(IfVersion { if_version }), Json(definition)): (Query<IfVersion>, Json<Definition>),
) -> Result<Json<Template>> {
    let app = call.name("app");
    let name = call.name("template");
    Ok(Json(notify_agent(&call).put_template(app, name, definition, if_version).await?))
}

async fn delete_template(call: Call, (): ()) -> Result<()> {
    Ok(notify_agent(&call).delete_template(call.name("app"), call.name("template")).await?)
}

async fn preview(call: Call, Json(Content { data }): Json<Content>) -> Result<Json<Rendering>> {
    Ok(Json(notify_agent(&call).preview(call.name("app"), call.name("template"), &data)?))
}

async fn token(call: Call, Json(request): Json<NewUserToken>) -> Result<Json<Token>> {
    Ok(Json(notify_agent(&call).user_token(
        call.name("app"),
        &request.user,
        request.lifetime_ms,
    )?))
}

async fn end_tokens(call: Call, (): ()) -> Result<()> {
    Ok(notify_agent(&call).end_user_tokens(call.name("app")).await?)
}

async fn send(call: Call, Json(sending): Json<Sending>) -> Result<(StatusCode, Message)> {
    let (message, is_new) =
        notify_agent(&call).send_notice(call.name("app"), &sending, given_key(&call)?).await?;
    Ok((if is_new { StatusCode::CREATED } else { StatusCode::OK }, message))
}

async fn broadcast(call: Call, Json(sending): Json<Sending>) -> Result<Json<Broadcast>> {
    Ok(Json(
        notify_agent(&call).broadcast_notice(call.name("app"), &sending, given_key(&call)?).await?,
    ))
}

async fn cancel(call: Call, Json(request): Json<Cancel>) -> Result<Json<Cancelled>> {
    Ok(Json(notify_agent(&call).cancel_notices(call.name("app"), request).await?))
}

async fn messages(call: Call, Query(query): Query<Messages>) -> Result<Json<Paged<Message>>> {
    let cursor = query.cursor.as_deref();
    let limit = limit(query.limit, 100)?;
    Ok(Json(notify_agent(&call).notices(call.name("app"), query.state, cursor, limit).await?))
}

async fn message(call: Call, (): ()) -> Result<Json<Message>> {
    Ok(Json(
        notify_agent(&call).notice(call.name("app"), call.name("user"), call.name("id")).await?,
    ))
}

async fn cancel_one(call: Call, (): ()) -> Result<Json<Message>> {
    Ok(Json(
        notify_agent(&call)
            .cancel_notice(call.name("app"), call.name("user"), call.name("id"))
            .await?,
    ))
}

async fn resend(call: Call, Json(Resending { channel }): Json<Resending>) -> Result<Json<Message>> {
    Ok(Json(
        notify_agent(&call)
            .resend_notice(call.name("app"), call.name("user"), call.name("id"), channel)
            .await?,
    ))
}

async fn users(call: Call, Query(query): Query<Users>) -> Result<Json<Paged<Summary>>> {
    Ok(Json(
        notify_agent(&call)
            .notify_users(call.name("app"), query.cursor.as_deref(), limit(query.limit, 100)?)
            .await?,
    ))
}

async fn export(call: Call, (): ()) -> Result<Json<Export>> {
    Ok(Json(notify_agent(&call).export_user(call.name("app"), call.name("user")).await?))
}

async fn erase(call: Call, (): ()) -> Result<()> {
    notify_agent(&call).erase_user(call.name("app"), call.name("user")).await?;
    Ok(())
}

async fn contact(call: Call, Json(contact): Json<Contact>) -> Result<()> {
    Ok(notify_agent(&call).set_contact(call.name("app"), call.name("user"), contact).await?)
}

async fn import(call: Call, Json(prompted): Json<Prompted>) -> Result<Json<Results>> {
    Ok(Json(
        notify_agent(&call)
            .import_consents(call.name("app"), call.name("user"), &prompted, given_key(&call)?)
            .await?,
    ))
}

impl From<Failure> for Error {
    fn from(Failure { error, reason }: Failure) -> Error {
        let error = Error::from(error);
        let code = match reason {
            None => error.code,
            Some(Reason::BadField(field)) => {
                return Error { code: Code::BadField, field: Some(field), ..error };
            }
            Some(Reason::NoConsent) => Code::NoConsent,
            Some(Reason::SwitchedOff) => Code::SwitchedOff,
            Some(Reason::Banned) => Code::Banned,
            Some(Reason::TooLate) => Code::TooLate,
            Some(Reason::BadToken) => Code::LoginFailed,
        };
        Error { code, ..error }
    }
}

//! Notices, for an application's server. The gateway checks its permissions on the application in
//! the path.

use crate::agent::NotifyAgent;
use crate::failure::{ErrorReason, NotifyError};
use axum::http::StatusCode;
use http::api::page::{List, page_limit};
use http::api::produce::idempotency_key_header;
use http::call::Call;
use http::error::Result;
use http::error::{Code, Error};
use http::exchange::{Json, Query};
use http::routes::{RequiredAccess, Route, route};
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
    use RequiredAccess::Authenticated;
    vec![
        route("GET notify/apps", Authenticated, apps, "Lists the notification applications that the caller may describe"),
        route("DELETE notify/apps/{app}", Authenticated, delete_app, "Deletes an application with all its data, if the caller has permission"),
        route("GET notify/apps/{app}/channels", Authenticated, channels, "Lists the channels, if the caller may describe the application"),
        route("GET notify/apps/{app}/templates", Authenticated, templates, "Lists the templates, if the caller may describe the application"),
        route("GET notify/apps/{app}/templates/{template}", Authenticated, template, "Shows a template version, if the caller may describe the application"),
        route("PUT notify/apps/{app}/templates/{template}", Authenticated, put_template, "Stores a template or its next version, if the caller may alter the application"),
        route("DELETE notify/apps/{app}/templates/{template}", Authenticated, delete_template, "Deletes a template with its consents and messages, if the caller may delete"),
        route("POST notify/apps/{app}/templates/{template}/preview", Authenticated, preview, "Validates and previews data, if the caller may describe the application").cancellable(),
        route("POST notify/apps/{app}/tokens", Authenticated, token, "Creates a user token, if the caller may read and write").cancellable(),
        route("DELETE notify/apps/{app}/tokens", Authenticated, end_tokens, "Revokes the tokens of all users, if the caller may alter the application"),
        route("POST notify/apps/{app}/messages", Authenticated, send, "Sends a message now or later, if the caller may write; 200 for a duplicate").with_idempotency_key().cancellable(),
        route("POST notify/apps/{app}/broadcasts", Authenticated, broadcast, "Sends a message to an item's subscribers, if the caller may write").with_idempotency_key(),
        route("POST notify/apps/{app}/cancel", Authenticated, cancel, "Cancels waiting messages, if the caller may write"),
        route("GET notify/apps/{app}/messages", Authenticated, messages, "Lists the messages of all users, if the caller may read"),
        route("GET notify/apps/{app}/users", Authenticated, users, "Lists the users, if the caller may read"),
        route("GET notify/apps/{app}/users/{user}", Authenticated, export, "Exports everything about a user, if the caller may read"),
        route("DELETE notify/apps/{app}/users/{user}", Authenticated, erase, "Erases everything about a user, if the caller may delete"),
        route("PUT notify/apps/{app}/users/{user}/contact", Authenticated, contact, "Replaces a user's addresses, if the caller may read and write").cancellable(),
        route("POST notify/apps/{app}/users/{user}/consents", Authenticated, import, "Imports answers that a user gave elsewhere, if the caller may alter the application").with_idempotency_key().cancellable(),
        route("GET notify/apps/{app}/users/{user}/messages/{id}", Authenticated, message, "Shows a message with its attempts, if the caller may read"),
        route("DELETE notify/apps/{app}/users/{user}/messages/{id}", Authenticated, cancel_one, "Cancels a message, if the caller may write").cancellable(),
        route("POST notify/apps/{app}/users/{user}/messages/{id}/resend", Authenticated, resend, "Retries a failed delivery, if the caller may write").cancellable(),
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
    Ok(Json(List {
        items: notify_agent(&call).notify_apps().await?,
    }))
}

async fn delete_app(call: Call, (): ()) -> Result<()> {
    Ok(notify_agent(&call)
        .delete_notify_app(call.path_param("app"))
        .await?)
}

async fn channels(call: Call, (): ()) -> Result<Json<List<Channel>>> {
    Ok(Json(List {
        items: notify_agent(&call).notify_channels(call.path_param("app"))?,
    }))
}

async fn templates(call: Call, (): ()) -> Result<Json<List<Template>>> {
    Ok(Json(List {
        items: notify_agent(&call).templates(call.path_param("app"))?,
    }))
}

/// Handles a request for one version of a notification template, by default the current one.
async fn template(
    call: Call,
    Query(Version { version }): Query<Version>,
) -> Result<Json<Template>> {
    Ok(Json(notify_agent(&call).template(
        call.path_param("app"),
        call.path_param("template"),
        version,
    )?))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct IfVersion {
    /// Refuses the request unless the template has this version. Zero stands for a template that does not exist.
    if_version: Option<u32>,
}

/// Handles a request to store a notification template. With `if_version`, it fails unless that is
/// the template's current version.
async fn put_template(
    call: Call,
    (Query(IfVersion { if_version }), Json(definition)): (Query<IfVersion>, Json<Definition>),
) -> Result<Json<Template>> {
    let app = call.path_param("app");
    let name = call.path_param("template");
    Ok(Json(
        notify_agent(&call)
            .put_template(app, name, definition, if_version)
            .await?,
    ))
}

async fn delete_template(call: Call, (): ()) -> Result<()> {
    Ok(notify_agent(&call)
        .delete_template(call.path_param("app"), call.path_param("template"))
        .await?)
}

async fn preview(call: Call, Json(Content { data }): Json<Content>) -> Result<Json<Rendering>> {
    Ok(Json(notify_agent(&call).preview(
        call.path_param("app"),
        call.path_param("template"),
        &data,
    )?))
}

/// Handles a request for a token with which one end user reads notifications and manages consents.
async fn token(call: Call, Json(request): Json<NewUserToken>) -> Result<Json<Token>> {
    Ok(Json(notify_agent(&call).issue_user_token(
        call.path_param("app"),
        &request.user,
        request.lifetime_ms,
    )?))
}

async fn end_tokens(call: Call, (): ()) -> Result<()> {
    Ok(notify_agent(&call)
        .revoke_user_tokens(call.path_param("app"))
        .await?)
}

async fn send(call: Call, Json(sending): Json<Sending>) -> Result<(StatusCode, Message)> {
    let (message, is_new) = notify_agent(&call)
        .send_notice(
            call.path_param("app"),
            &sending,
            idempotency_key_header(&call)?,
        )
        .await?;
    Ok((
        if is_new {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        },
        message,
    ))
}

async fn broadcast(call: Call, Json(sending): Json<Sending>) -> Result<Json<Broadcast>> {
    Ok(Json(
        notify_agent(&call)
            .broadcast_notice(
                call.path_param("app"),
                &sending,
                idempotency_key_header(&call)?,
            )
            .await?,
    ))
}

async fn cancel(call: Call, Json(request): Json<Cancel>) -> Result<Json<Cancelled>> {
    Ok(Json(
        notify_agent(&call)
            .cancel_notices(call.path_param("app"), request)
            .await?,
    ))
}

/// Handles a request for a page of an application's notification messages, 100 by default.
async fn messages(call: Call, Query(query): Query<Messages>) -> Result<Json<Paged<Message>>> {
    let cursor = query.cursor.as_deref();
    let limit = page_limit(query.limit, 100)?;
    Ok(Json(
        notify_agent(&call)
            .list_notices(call.path_param("app"), query.state, cursor, limit)
            .await?,
    ))
}

/// Handles a request for one notification message of a user, with its delivery attempts.
async fn message(call: Call, (): ()) -> Result<Json<Message>> {
    Ok(Json(
        notify_agent(&call)
            .notice(
                call.path_param("app"),
                call.path_param("user"),
                call.path_param("id"),
            )
            .await?,
    ))
}

/// Handles a request to cancel one notification message that is not sent yet.
async fn cancel_one(call: Call, (): ()) -> Result<Json<Message>> {
    Ok(Json(
        notify_agent(&call)
            .cancel_notice(
                call.path_param("app"),
                call.path_param("user"),
                call.path_param("id"),
            )
            .await?,
    ))
}

/// Handles a request to retry a notification's failed delivery through one channel, such as a
/// webhook.
async fn resend(call: Call, Json(Resending { channel }): Json<Resending>) -> Result<Json<Message>> {
    Ok(Json(
        notify_agent(&call)
            .resend_notice(
                call.path_param("app"),
                call.path_param("user"),
                call.path_param("id"),
                channel,
            )
            .await?,
    ))
}

/// Handles a request for a page of the end users who get an application's notifications, 100 by
/// default.
async fn users(call: Call, Query(query): Query<Users>) -> Result<Json<Paged<Summary>>> {
    Ok(Json(
        notify_agent(&call)
            .list_notify_users(
                call.path_param("app"),
                query.cursor.as_deref(),
                page_limit(query.limit, 100)?,
            )
            .await?,
    ))
}

async fn export(call: Call, (): ()) -> Result<Json<Export>> {
    Ok(Json(
        notify_agent(&call)
            .export_user(call.path_param("app"), call.path_param("user"))
            .await?,
    ))
}

async fn erase(call: Call, (): ()) -> Result<()> {
    notify_agent(&call)
        .erase_user(call.path_param("app"), call.path_param("user"))
        .await?;
    Ok(())
}

async fn contact(call: Call, Json(contact): Json<Contact>) -> Result<()> {
    Ok(notify_agent(&call)
        .set_contact(call.path_param("app"), call.path_param("user"), contact)
        .await?)
}

/// Handles a request to record the notification consents that an end user has given outside the
/// broker. The body lists the accepted and the rejected templates.
async fn import(call: Call, Json(answers): Json<Prompted>) -> Result<Json<Results>> {
    Ok(Json(
        notify_agent(&call)
            .import_consents(
                call.path_param("app"),
                call.path_param("user"),
                &answers,
                idempotency_key_header(&call)?,
            )
            .await?,
    ))
}

impl From<NotifyError> for Error {
    /// Converts a notification error into an HTTP error. A specific reason replaces the general
    /// error code, so that clients can tell the cases apart.
    fn from(NotifyError { error, reason }: NotifyError) -> Error {
        let error = Error::from(error);
        let code = match reason {
            None => error.code,
            Some(ErrorReason::BadField(field)) => {
                return Error {
                    code: Code::BadField,
                    field: Some(field),
                    ..error
                };
            }
            Some(ErrorReason::NoConsent) => Code::NoConsent,
            Some(ErrorReason::SwitchedOff) => Code::SwitchedOff,
            Some(ErrorReason::Banned) => Code::Banned,
            Some(ErrorReason::TooLate) => Code::TooLate,
            Some(ErrorReason::BadToken) => Code::LoginFailed,
        };
        Error { code, ..error }
    }
}

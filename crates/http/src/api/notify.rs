//! Notices, for an application's server. The gateway checks its permissions on the application in the path.

use axum::http::StatusCode;
use gateway::notify::{
    App, Broadcast, Cancel, Cancelled, Channel, Contact, Content, Definition, Export, Filter,
    Message, Paged, Prompted, Rendering, Results, Sending, Summary, Template, Token,
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::page::{List, limit};
use super::produce::given_key;
use crate::call::Call;
use crate::error::Result;
use crate::exchange::{Json, Query};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Version {
    /// The default is the current one.
    version: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewUserToken {
    user: String,
    /// One hour by default, and at most a day.
    lifetime_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Users {
    limit: Option<usize>,
    /// The `next` of the page before.
    cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Messages {
    /// `failed` and `retrying` are about a message's deliveries.
    state: Option<Filter>,
    limit: Option<usize>,
    /// The `next` of the page before.
    cursor: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Resending {
    channel: String,
}

pub(crate) async fn apps(call: Call, (): ()) -> Result<Json<List<App>>> {
    Ok(Json(List { items: call.agent.notify_apps().await? }))
}

pub(crate) async fn delete_app(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_notify_app(call.name("app")).await?)
}

pub(crate) async fn channels(call: Call, (): ()) -> Result<Json<List<Channel>>> {
    Ok(Json(List { items: call.agent.notify_channels(call.name("app"))? }))
}

pub(crate) async fn templates(call: Call, (): ()) -> Result<Json<List<Template>>> {
    Ok(Json(List { items: call.agent.templates(call.name("app"))? }))
}

pub(crate) async fn template(
    call: Call,
    Query(Version { version }): Query<Version>,
) -> Result<Json<Template>> {
    Ok(Json(call.agent.template(call.name("app"), call.name("template"), version)?))
}

pub(crate) async fn put_template(
    call: Call,
    Json(definition): Json<Definition>,
) -> Result<Json<Template>> {
    Ok(Json(call.agent.put_template(call.name("app"), call.name("template"), definition).await?))
}

pub(crate) async fn delete_template(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.delete_template(call.name("app"), call.name("template")).await?)
}

pub(crate) async fn preview(
    call: Call,
    Json(Content { data }): Json<Content>,
) -> Result<Json<Rendering>> {
    Ok(Json(call.agent.preview(call.name("app"), call.name("template"), &data)?))
}

pub(crate) async fn token(call: Call, Json(wanted): Json<NewUserToken>) -> Result<Json<Token>> {
    Ok(Json(call.agent.user_token(call.name("app"), &wanted.user, wanted.lifetime_ms)?))
}

pub(crate) async fn end_tokens(call: Call, (): ()) -> Result<()> {
    Ok(call.agent.end_user_tokens(call.name("app")).await?)
}

pub(crate) async fn send(
    call: Call,
    Json(sending): Json<Sending>,
) -> Result<(StatusCode, Message)> {
    let (message, is_new) =
        call.agent.send_notice(call.name("app"), &sending, given_key(&call)?).await?;
    Ok((if is_new { StatusCode::CREATED } else { StatusCode::OK }, message))
}

pub(crate) async fn broadcast(call: Call, Json(sending): Json<Sending>) -> Result<Json<Broadcast>> {
    Ok(Json(call.agent.broadcast_notice(call.name("app"), &sending, given_key(&call)?).await?))
}

pub(crate) async fn cancel(call: Call, Json(which): Json<Cancel>) -> Result<Json<Cancelled>> {
    Ok(Json(call.agent.cancel_notices(call.name("app"), which).await?))
}

pub(crate) async fn messages(
    call: Call,
    Query(wanted): Query<Messages>,
) -> Result<Json<Paged<Message>>> {
    let page = (wanted.cursor.as_deref(), limit(wanted.limit, 100)?);
    Ok(Json(call.agent.notices(call.name("app"), wanted.state, page).await?))
}

pub(crate) async fn message(call: Call, (): ()) -> Result<Json<Message>> {
    Ok(Json(call.agent.notice(call.name("app"), call.name("user"), call.name("id")).await?))
}

pub(crate) async fn cancel_one(call: Call, (): ()) -> Result<Json<Message>> {
    Ok(Json(call.agent.cancel_notice(call.name("app"), call.name("user"), call.name("id")).await?))
}

pub(crate) async fn resend(
    call: Call,
    Json(Resending { channel }): Json<Resending>,
) -> Result<Json<Message>> {
    Ok(Json(
        call.agent
            .resend_notice(call.name("app"), call.name("user"), (call.name("id"), channel))
            .await?,
    ))
}

pub(crate) async fn users(call: Call, Query(wanted): Query<Users>) -> Result<Json<Paged<Summary>>> {
    Ok(Json(
        call.agent
            .notify_users(call.name("app"), (wanted.cursor.as_deref(), limit(wanted.limit, 100)?))
            .await?,
    ))
}

pub(crate) async fn export(call: Call, (): ()) -> Result<Json<Export>> {
    Ok(Json(call.agent.export_user(call.name("app"), call.name("user")).await?))
}

pub(crate) async fn erase(call: Call, (): ()) -> Result<()> {
    call.agent.erase_user(call.name("app"), call.name("user")).await?;
    Ok(())
}

pub(crate) async fn contact(call: Call, Json(contact): Json<Contact>) -> Result<()> {
    Ok(call.agent.set_contact(call.name("app"), call.name("user"), contact).await?)
}

pub(crate) async fn import(call: Call, Json(prompted): Json<Prompted>) -> Result<Json<Results>> {
    Ok(Json(
        call.agent
            .import_consents(call.name("app"), call.name("user"), &prompted, given_key(&call)?)
            .await?,
    ))
}

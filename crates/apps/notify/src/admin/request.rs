//! The operations on notices for the command line.

use crate::agent::NotifyAgent;
use gateway::Agent;
use gateway::Error;
use gateway::admin::AdminRequest;
use gateway::admin::encode_response;
use ledger::Filter;
use serde::{Deserialize, Serialize};
use templates::Definition;

use crate::failure::{ErrorReason, NotifyError, NotifyResult};
use crate::input::{Cancel, Contact, Data, Prompted, Sending};

/// Items in one page of a list.
const PAGE_SIZE: usize = 200;

/// A request. Each has the arguments and the answer of the agent's operation, and all but the first
/// begin with an application.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotifyRequest {
    /// [`NotifyAgent::notify_apps`]
    Apps,
    /// [`NotifyAgent::delete_notify_app`]
    DeleteApp(String),
    /// [`NotifyAgent::put_template`]
    PutTemplate(String, String, Box<Definition>),
    /// [`NotifyAgent::templates`]
    Templates(String),
    /// [`NotifyAgent::template`]
    Template(String, String, Option<u32>),
    /// [`NotifyAgent::preview`]
    Preview(String, String, Data),
    /// [`NotifyAgent::delete_template`]
    DeleteTemplate(String, String),
    /// [`NotifyAgent::issue_user_token`]
    Token(String, String, Option<u64>),
    /// [`NotifyAgent::revoke_user_tokens`]
    EndTokens(String),
    /// [`NotifyAgent::import_consents`]
    Import(String, String, Prompted, Option<String>),
    /// [`NotifyAgent::send_notice`]
    Send(String, Box<Sending>, Option<String>),
    /// [`NotifyAgent::broadcast_notice`]
    Broadcast(String, Box<Sending>, Option<String>),
    /// [`NotifyAgent::cancel_notices`]
    Cancel(String, Cancel),
    /// [`NotifyAgent::list_notices`], from a cursor.
    Messages(String, Option<Filter>, Option<String>),
    /// [`NotifyAgent::resend_notice`]
    Resend(String, String, String, String),
    /// [`NotifyAgent::list_notify_users`], from a cursor.
    Users(String, Option<String>),
    /// [`NotifyAgent::export_user`]
    Export(String, String),
    /// [`NotifyAgent::set_contact`]
    Contact(String, String, Contact),
    /// [`NotifyAgent::erase_user`]
    Erase(String, String),
}

/// Encodes an outcome for the command line. An error message begins with the code that the HTTP API
/// gives, so that a script can look for it.
fn encode_result<T: Serialize>(outcome: NotifyResult<T>) -> Vec<u8> {
    encode_response(&outcome.map_err(|NotifyError { error, reason }| {
        let code = match reason {
            Some(ErrorReason::NoConsent) => "no_consent: ",
            Some(ErrorReason::SwitchedOff) => "switched_off: ",
            Some(ErrorReason::Banned) => "banned: ",
            Some(ErrorReason::TooLate) => "too_late: ",
            Some(ErrorReason::BadField(_) | ErrorReason::BadToken) | None => "",
        };
        Error {
            message: format!("{code}{}", error.message),
            ..error
        }
    }))
}

impl AdminRequest for NotifyRequest {
    const NAME: &'static str = "notify";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        let agent = NotifyAgent::new(agent);
        fn bytes(key: Option<&String>) -> Option<&[u8]> {
            key.map(String::as_bytes)
        }
        match self {
            NotifyRequest::Apps => encode_result(agent.notify_apps().await),
            NotifyRequest::DeleteApp(app) => encode_result(agent.delete_notify_app(&app).await),
            NotifyRequest::PutTemplate(app, name, definition) => {
                encode_result(agent.put_template(&app, &name, *definition, None).await)
            }
            NotifyRequest::Templates(app) => encode_result(agent.templates(&app)),
            NotifyRequest::Template(app, name, version) => {
                encode_result(agent.template(&app, &name, version))
            }
            NotifyRequest::Preview(app, name, data) => {
                encode_result(agent.preview(&app, &name, &data))
            }
            NotifyRequest::DeleteTemplate(app, name) => {
                encode_result(agent.delete_template(&app, &name).await)
            }
            NotifyRequest::Token(app, user, lifetime_ms) => {
                encode_result(agent.issue_user_token(&app, &user, lifetime_ms))
            }
            NotifyRequest::EndTokens(app) => encode_result(agent.revoke_user_tokens(&app).await),
            NotifyRequest::Import(app, user, prompted, key) => encode_result(
                agent
                    .import_consents(&app, &user, &prompted, bytes(key.as_ref()))
                    .await,
            ),
            NotifyRequest::Send(app, sending, key) => {
                encode_result(agent.send_notice(&app, &sending, bytes(key.as_ref())).await)
            }
            NotifyRequest::Broadcast(app, sending, key) => encode_result(
                agent
                    .broadcast_notice(&app, &sending, bytes(key.as_ref()))
                    .await,
            ),
            NotifyRequest::Cancel(app, cancel) => {
                encode_result(agent.cancel_notices(&app, cancel).await)
            }
            NotifyRequest::Messages(app, filter, cursor) => encode_result(
                agent
                    .list_notices(&app, filter, cursor.as_deref(), PAGE_SIZE)
                    .await,
            ),
            NotifyRequest::Resend(app, user, id, channel) => {
                encode_result(agent.resend_notice(&app, &user, &id, channel).await)
            }
            NotifyRequest::Users(app, cursor) => encode_result(
                agent
                    .list_notify_users(&app, cursor.as_deref(), PAGE_SIZE)
                    .await,
            ),
            NotifyRequest::Export(app, user) => encode_result(agent.export_user(&app, &user).await),
            NotifyRequest::Contact(app, user, contact) => {
                encode_result(agent.set_contact(&app, &user, contact).await)
            }
            NotifyRequest::Erase(app, user) => encode_result(agent.erase_user(&app, &user).await),
        }
    }
}

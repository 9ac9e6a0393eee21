//! `walser notify user ...`

use notify::{Contact, Export, NotifyRequest, Summary};
use serde_json::json;

use super::args::{AppArgs, RecipientArgs, RecipientVerb};
use super::requests::{
    call_notify_api, confirm_deletion, messages_table, print_paged, print_response, send_change,
    time_json, variant_name,
};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Runs a `walser notify user` subcommand, which lists, shows, updates or erases the recipients of
/// notifications.
pub(super) async fn run(verb: RecipientVerb) -> Result<(), Failure> {
    match verb {
        RecipientVerb::List {
            of: AppArgs { app, connection },
            max,
        } => {
            print_paged(
                &connection,
                max,
                |cursor| NotifyRequest::Users(app.clone(), cursor),
                recipients_table,
            )
            .await
        }
        RecipientVerb::Show(RecipientArgs {
            app,
            recipient,
            connection,
        }) => {
            print_response(
                &connection,
                NotifyRequest::Export(app, recipient),
                format_recipient,
            )
            .await
        }
        RecipientVerb::Contact {
            of:
                RecipientArgs {
                    app,
                    recipient,
                    connection,
                },
            email,
            openid,
        } => {
            send_change(
                &connection,
                NotifyRequest::Contact(app, recipient, Contact { email, openid }),
                "stored",
            )
            .await
        }
        RecipientVerb::Erase {
            of:
                RecipientArgs {
                    app,
                    recipient,
                    connection,
                },
            yes,
        } => {
            if !yes {
                confirm_deletion(&format!("Erase everything about {recipient}?"))?;
            }
            let is_erased: bool =
                call_notify_api(&connection, NotifyRequest::Erase(app, recipient)).await?;
            let text = if is_erased {
                "erased\n"
            } else {
                "nothing is stored about this user\n"
            };
            Ok(output::print_json_or_text(
                connection.output,
                &json!({ "erased": is_erased }),
                text,
            )?)
        }
    }
}

/// Formats the recipients of notifications as a table, one row each.
fn recipients_table(users: &[Summary]) -> String {
    let mut rows = Rows::new(&["user", "enabled", "consents", "waiting", "unread"]);
    users.iter().for_each(|user| {
        rows.push([
            json!(user.user),
            json!(user.enabled),
            json!(user.consents),
            json!(user.waiting),
            json!(user.unread),
        ]);
    });
    rows.to_table()
}

/// Formats what is stored about a recipient of notifications: contact details, remembered answers,
/// consents, the history of those consents, and messages. A consent's credits are the messages that
/// it still allows.
fn format_recipient(user: &Export) -> String {
    let mut facts = vec![format!(
        "notices {}",
        if user.enabled { "on" } else { "off" }
    )];
    facts.extend(user.email.iter().map(|email| format!("email {email}")));
    facts.extend(user.openid.iter().map(|openid| format!("openid {openid}")));
    facts.extend(user.choices.iter().map(|choice| {
        format!(
            "always {} {}",
            variant_name(&choice.answer),
            choice.template
        )
    }));

    let mut consents = Rows::new(&["template", "item", "kind", "credits", "since"]);
    for consent in &user.consents {
        consents.push([
            json!(consent.template),
            json!(consent.item),
            json!(consent.kind),
            json!(consent.credits),
            time_json(consent.since),
        ]);
    }

    let mut history = Rows::new(&["time", "what", "template", "item", "always", "source", "by"]);
    for event in &user.history {
        history.push([
            time_json(event.time),
            json!(event.what),
            json!(event.template),
            json!(event.item),
            json!(event.always),
            json!(event.source),
            json!(event.by),
        ]);
    }

    let headline = output::escape_control_chars(&format!("{}: {}", user.user, facts.join(", ")));
    format!(
        "{headline}\n\nconsents:\n{}\nhistory:\n{}\nmessages:\n{}",
        consents.to_table(),
        history.to_table(),
        messages_table(&user.messages)
    )
}

//! `walser notify user ...`

use notify::{Contact, Export, NotifyRequest, Summary};
use serde_json::json;

use super::args::{AppArgs, RecipientArgs, RecipientVerb};
use super::asking::{ask, change, confirm, list, messages_table, show, time, word};
use crate::failure::Failure;
use crate::output::{self, Rows};

pub(super) async fn run(verb: RecipientVerb) -> Result<(), Failure> {
    match verb {
        RecipientVerb::List { of: AppArgs { app, remote }, max } => {
            list(&remote, max, |cursor| NotifyRequest::Users(app.clone(), cursor), table).await
        }
        RecipientVerb::Show(RecipientArgs { app, recipient, remote }) => {
            show(&remote, NotifyRequest::Export(app, recipient), describe).await
        }
        RecipientVerb::Contact { of: RecipientArgs { app, recipient, remote }, email, openid } => {
            change(
                &remote,
                NotifyRequest::Contact(app, recipient, Contact { email, openid }),
                "stored",
            )
            .await
        }
        RecipientVerb::Erase { of: RecipientArgs { app, recipient, remote }, yes } => {
            confirm(yes, &format!("Erase everything about {recipient}?"))?;
            let is_erased: bool = ask(&remote, NotifyRequest::Erase(app, recipient)).await?;
            let text = if is_erased { "erased\n" } else { "nothing is stored about this user\n" };
            Ok(output::report(remote.output, &json!({ "erased": is_erased }), text)?)
        }
    }
}

/// Formats the recipients of notifications as a table, one row each.
fn table(users: &[Summary]) -> String {
    let mut rows = Rows::new(&["user", "enabled", "consents", "waiting", "unread"]);
    users.iter().for_each(|it| {
        rows.push([
            json!(it.user),
            json!(it.enabled),
            json!(it.consents),
            json!(it.waiting),
            json!(it.unread),
        ]);
    });
    rows.table()
}

/// Formats what is stored about a recipient: contact details, choices, consents, their history, and messages.
fn describe(user: &Export) -> String {
    let mut facts = vec![format!("notices {}", if user.enabled { "on" } else { "off" })];
    facts.extend(user.email.iter().map(|it| format!("email {it}")));
    facts.extend(user.openid.iter().map(|it| format!("openid {it}")));
    facts.extend(
        user.choices.iter().map(|it| format!("always {} {}", word(&it.answer), it.template)),
    );

    let mut consents = Rows::new(&["template", "item", "kind", "credits", "since"]);
    for it in &user.consents {
        consents.push([
            json!(it.template),
            json!(it.item),
            json!(it.kind),
            json!(it.credits),
            time(it.since),
        ]);
    }

    let mut history = Rows::new(&["time", "what", "template", "item", "always", "source", "by"]);
    for it in &user.history {
        history.push([
            time(it.time),
            json!(it.what),
            json!(it.template),
            json!(it.item),
            json!(it.always),
            json!(it.source),
            json!(it.by),
        ]);
    }

    let first = output::harmless(&format!("{}: {}", user.user, facts.join(", ")));
    format!(
        "{first}\n\nconsents:\n{}\nhistory:\n{}\nmessages:\n{}",
        consents.table(),
        history.table(),
        messages_table(&user.messages)
    )
}

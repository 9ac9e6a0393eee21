//! `walser notify ...`. As JSON, an answer is that of the HTTP API.

pub(crate) mod args;
mod asking;
mod templates;
mod users;

use std::time::Duration;

use notify::{
    App, Broadcast, Cancel, Cancelled, Message, Moment, NotifyRequest, Prompted, Results, Sending,
    Token,
};
use serde_json::json;

use self::args::{AppArgs, MessageArgs, NotifyVerb, RecipientArgs, TemplateArgs};
use self::asking::{ask, change, confirm, data, list, messages_table, show, word};
use crate::failure::Failure;
use crate::output::{self, Rows};

#[env::boxed(?Send)]
pub(crate) async fn run(verb: NotifyVerb) -> Result<(), Failure> {
    match verb {
        NotifyVerb::Apps(remote) => {
            show(&remote, NotifyRequest::Apps, |apps: &Vec<App>| apps_table(apps)).await
        }
        NotifyVerb::Template(verb) => templates::run(verb).await,
        NotifyVerb::User(verb) => users::run(verb).await,
        NotifyVerb::Token { of: RecipientArgs { app, recipient, remote }, lifetime } => {
            show(&remote, NotifyRequest::Token(app, recipient, lifetime.map(ms)), |it: &Token| {
                format!("{}\n", it.token)
            })
            .await
        }
        NotifyVerb::EndTokens(AppArgs { app, remote }) => {
            change(&remote, NotifyRequest::EndTokens(app), "ended").await
        }
        NotifyVerb::Import {
            of: RecipientArgs { app, recipient, remote },
            accept,
            reject,
            item,
            always,
            key,
        } => {
            let lines = |it: &Results| {
                it.results
                    .iter()
                    .map(|(template, answer)| format!("{template}: {}\n", word(answer)))
                    .collect()
            };
            show(
                &remote,
                NotifyRequest::Import(
                    app,
                    recipient,
                    Prompted { accept, reject, item, always },
                    key,
                ),
                lines,
            )
            .await
        }
        NotifyVerb::Send { of: RecipientArgs { app, recipient, remote }, message } => {
            let request =
                NotifyRequest::Send(app, sending(Some(recipient), &message)?, message.key);
            let (message, _): (Message, bool) = ask(&remote, request).await?;
            Ok(output::report(
                remote.output,
                &json!(message),
                &messages_table(std::slice::from_ref(&message)),
            )?)
        }
        NotifyVerb::Broadcast { of: AppArgs { app, remote }, message } => {
            let line = |it: &Broadcast| {
                format!("sent {}, repeated {}, refused {}\n", it.sent, it.repeated, it.refused)
            };
            show(
                &remote,
                NotifyRequest::Broadcast(app, sending(None, &message)?, message.key),
                line,
            )
            .await
        }
        NotifyVerb::Cancel {
            of: TemplateArgs { app, template, remote },
            item,
            recipient,
            all_users,
        } => {
            let line = |it: &Cancelled| {
                format!("cancelled {}, too late for {}\n", it.cancelled, it.too_late)
            };
            show(
                &remote,
                NotifyRequest::Cancel(app, Cancel { template, item, user: recipient, all_users }),
                line,
            )
            .await
        }
        NotifyVerb::Messages { of: AppArgs { app, remote }, state, max } => {
            list(
                &remote,
                max,
                |cursor| NotifyRequest::Messages(app.clone(), state, cursor),
                messages_table,
            )
            .await
        }
        NotifyVerb::Resend { of: RecipientArgs { app, recipient, remote }, id, channel } => {
            show(&remote, NotifyRequest::Resend(app, recipient, id, channel), |it| {
                messages_table(std::slice::from_ref(it))
            })
            .await
        }
        NotifyVerb::Delete { of: AppArgs { app, remote }, yes } => {
            crate::verbs::waiting::Backlogs::named(&remote, "notices", &app)
                .await
                .with_messages()
                .warn("this drops");
            confirm(
                yes,
                &format!("Delete the application {app} with its templates, users and messages?"),
            )?;
            change(&remote, NotifyRequest::DeleteApp(app), "deleted").await
        }
    }
}

fn ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Builds the request to send a notification. `user` is its recipient, or `None` for a broadcast.
fn sending(user: Option<String>, args: &MessageArgs) -> Result<Box<Sending>, Failure> {
    Ok(Box::new(Sending {
        user,
        template: args.template.clone(),
        version: None,
        item: args.item.clone(),
        data: data(&args.values)?,
        page: args.page.clone(),
        at: args.at.clone().map(Moment::Date),
        delay_ms: args.delay.map(ms),
        expires_at: None,
        expires_in_ms: args.expires_in.map(ms),
        channels: Some(args.channel.clone()).filter(|it| !it.is_empty()),
    }))
}

fn apps_table(apps: &[App]) -> String {
    let mut rows = Rows::new(&[
        "name",
        "templates",
        "users",
        "waiting",
        "ended",
        "open deliveries",
        "failed deliveries",
        "memory",
    ]);
    for App { name, templates, figures: it } in apps {
        let memory = output::size(it.bytes as u64);
        rows.push([
            json!(name),
            json!(templates),
            json!(it.users),
            json!(it.waiting),
            json!(it.ended),
            json!(it.open_deliveries),
            json!(it.failed_deliveries),
            json!(memory),
        ]);
    }
    rows.table()
}

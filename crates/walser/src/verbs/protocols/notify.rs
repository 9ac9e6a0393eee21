//! `walser notify ...`. The JSON output is that of the HTTP API.

pub(crate) mod args;
mod requests;
mod templates;
mod users;

use std::time::Duration;

use notify::{
    App, Broadcast, Cancel, Cancelled, Message, Moment, NotifyRequest, Prompted, Results, Sending,
    Token,
};
use serde_json::json;

use self::args::{AppArgs, MessageArgs, NotifyVerb, RecipientArgs, TemplateArgs};
use self::requests::{
    call_notify_api, confirm_deletion, messages_table, print_paged, print_response, send_change,
    template_values, variant_name,
};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Runs a `walser notify` subcommand, which manages notifications to the end users of an
/// application.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: NotifyVerb) -> Result<(), Failure> {
    match verb {
        NotifyVerb::Apps(connection) => {
            print_response(&connection, NotifyRequest::Apps, |apps: &Vec<App>| {
                apps_table(apps)
            })
            .await
        }
        NotifyVerb::Template(verb) => templates::run(verb).await,
        NotifyVerb::User(verb) => users::run(verb).await,
        NotifyVerb::Token {
            of:
                RecipientArgs {
                    app,
                    recipient,
                    connection,
                },
            lifetime,
        } => {
            print_response(
                &connection,
                NotifyRequest::Token(app, recipient, lifetime.map(to_millis)),
                |token: &Token| format!("{}\n", token.token),
            )
            .await
        }
        NotifyVerb::EndTokens(AppArgs { app, connection }) => {
            send_change(&connection, NotifyRequest::EndTokens(app), "ended").await
        }
        NotifyVerb::Import {
            of:
                RecipientArgs {
                    app,
                    recipient,
                    connection,
                },
            accept,
            reject,
            item,
            always,
            key,
        } => {
            let format_results = |outcome: &Results| {
                outcome
                    .results
                    .iter()
                    .map(|(template, decision)| format!("{template}: {}\n", variant_name(decision)))
                    .collect()
            };
            print_response(
                &connection,
                NotifyRequest::Import(
                    app,
                    recipient,
                    Prompted {
                        accept,
                        reject,
                        item,
                        always,
                    },
                    key,
                ),
                format_results,
            )
            .await
        }
        NotifyVerb::Send {
            of:
                RecipientArgs {
                    app,
                    recipient,
                    connection,
                },
            message,
        } => {
            let request = NotifyRequest::Send(
                app,
                build_notification(Some(recipient), &message)?,
                message.key,
            );
            let (message, _): (Message, bool) = call_notify_api(&connection, request).await?;
            Ok(output::print_json_or_text(
                connection.output,
                &json!(message),
                &messages_table(std::slice::from_ref(&message)),
            )?)
        }
        NotifyVerb::Broadcast {
            of: AppArgs { app, connection },
            message,
        } => {
            let format_counts = |counts: &Broadcast| {
                format!(
                    "sent {}, repeated {}, refused {}\n",
                    counts.sent, counts.repeated, counts.refused
                )
            };
            print_response(
                &connection,
                NotifyRequest::Broadcast(app, build_notification(None, &message)?, message.key),
                format_counts,
            )
            .await
        }
        NotifyVerb::Cancel {
            of:
                TemplateArgs {
                    app,
                    template,
                    connection,
                },
            item,
            recipient,
            all_users,
        } => {
            let format_counts = |counts: &Cancelled| {
                format!(
                    "cancelled {}, too late for {}\n",
                    counts.cancelled, counts.too_late
                )
            };
            print_response(
                &connection,
                NotifyRequest::Cancel(
                    app,
                    Cancel {
                        template,
                        item,
                        user: recipient,
                        all_users,
                    },
                ),
                format_counts,
            )
            .await
        }
        NotifyVerb::Messages {
            of: AppArgs { app, connection },
            state,
            max,
        } => {
            print_paged(
                &connection,
                max,
                |cursor| NotifyRequest::Messages(app.clone(), state, cursor),
                messages_table,
            )
            .await
        }
        NotifyVerb::Resend {
            of:
                RecipientArgs {
                    app,
                    recipient,
                    connection,
                },
            id,
            channel,
        } => {
            print_response(
                &connection,
                NotifyRequest::Resend(app, recipient, id, channel),
                |message| messages_table(std::slice::from_ref(message)),
            )
            .await
        }
        NotifyVerb::Delete {
            of: AppArgs { app, connection },
            yes,
        } => {
            crate::verbs::backlogs::Backlogs::fetch_for_consumer(&connection, "notices", &app)
                .await
                .with_messages()
                .warn("this drops");
            if !yes {
                confirm_deletion(&format!(
                    "Delete the application {app} with its templates, users and messages?"
                ))?;
            }
            send_change(&connection, NotifyRequest::DeleteApp(app), "deleted").await
        }
    }
}

fn to_millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Builds the request to send a notification. `user` is its recipient, or `None` for a broadcast.
fn build_notification(user: Option<String>, args: &MessageArgs) -> Result<Box<Sending>, Failure> {
    Ok(Box::new(Sending {
        user,
        template: args.template.clone(),
        version: None,
        item: args.item.clone(),
        data: template_values(&args.values)?,
        page: args.page.clone(),
        at: args.at.clone().map(Moment::Date),
        delay_ms: args.delay.map(to_millis),
        expires_at: None,
        expires_in_ms: args.expires_in.map(to_millis),
        channels: Some(args.channel.clone()).filter(|channels| !channels.is_empty()),
    }))
}

/// Formats the notification applications as a table, with their counts of templates, users,
/// messages and deliveries.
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
    for App {
        name,
        templates,
        figures: stats,
    } in apps
    {
        let memory = output::format_size(stats.bytes as u64);
        rows.push([
            json!(name),
            json!(templates),
            json!(stats.users),
            json!(stats.waiting),
            json!(stats.ended),
            json!(stats.open_deliveries),
            json!(stats.failed_deliveries),
            json!(memory),
        ]);
    }
    rows.to_table()
}

//! `walser notify ...`. As JSON, an answer is that of the HTTP API.

mod templates;
mod users;

use std::time::Duration;

use notify::{
    App, Broadcast, Cancel, Cancelled, Data, Message, Moment, NotifyRequest, Paged, Prompted,
    Results, Sending, Token,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::has_consent;
use super::recover::Node;
use crate::cli::{
    Consent, MessageArgs, NotifyVerb, OfApp, OfTemplate, OfUser, OutputFormat, Remote,
};
use crate::failure::Failure;
use crate::output::{self, Rows};

pub(crate) async fn run(verb: NotifyVerb) -> Result<(), Failure> {
    match verb {
        NotifyVerb::Apps(remote) => {
            show(&remote, NotifyRequest::Apps, |apps: &Vec<App>| apps_table(apps)).await
        }
        NotifyVerb::Template(verb) => templates::run(verb).await,
        NotifyVerb::User(verb) => users::run(verb).await,
        NotifyVerb::Token { of: OfUser { app, recipient, remote }, lifetime } => {
            show(&remote, NotifyRequest::Token(app, recipient, lifetime.map(ms)), |it: &Token| {
                format!("{}\n", it.token)
            })
            .await
        }
        NotifyVerb::EndTokens(OfApp { app, remote }) => {
            change(&remote, NotifyRequest::EndTokens(app), "ended").await
        }
        NotifyVerb::Import {
            of: OfUser { app, recipient, remote },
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
        NotifyVerb::Send { of: OfUser { app, recipient, remote }, message } => {
            let request =
                NotifyRequest::Send(app, sending(Some(recipient), &message)?, message.key);
            let (message, _): (Message, bool) = ask(&remote, request).await?;
            Ok(output::report(
                remote.output,
                &json!(message),
                &messages_table(std::slice::from_ref(&message)),
            )?)
        }
        NotifyVerb::Broadcast { of: OfApp { app, remote }, message } => {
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
            of: OfTemplate { app, template, remote },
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
        NotifyVerb::Messages { of: OfApp { app, remote }, state, max } => {
            list(
                &remote,
                max,
                |cursor| NotifyRequest::Messages(app.clone(), state, cursor),
                messages_table,
            )
            .await
        }
        NotifyVerb::Resend { of: OfUser { app, recipient, remote }, id, channel } => {
            show(&remote, NotifyRequest::Resend(app, recipient, id, channel), |it| {
                messages_table(std::slice::from_ref(it))
            })
            .await
        }
        NotifyVerb::Delete { of: OfApp { app, remote }, yes } => {
            confirm(
                yes,
                &format!("Delete the application {app} with its templates, users and messages?"),
            )?;
            change(&remote, NotifyRequest::DeleteApp(app), "deleted").await
        }
    }
}

async fn ask<T: DeserializeOwned>(remote: &Remote, request: NotifyRequest) -> Result<T, Failure> {
    Node::reach(remote).await?.administer(request).await
}

async fn show<T: DeserializeOwned + Serialize>(
    remote: &Remote,
    request: NotifyRequest,
    text: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    let answer = ask(remote, request).await?;
    Ok(output::report(remote.output, &json!(answer), &text(&answer))?)
}

async fn change(remote: &Remote, request: NotifyRequest, outcome: &str) -> Result<(), Failure> {
    ask::<()>(remote, request).await?;
    Ok(output::report(remote.output, &json!({ outcome: true }), &format!("{outcome}\n"))?)
}

/// Reads pages until there are `max` items.
async fn list<T: DeserializeOwned + Serialize>(
    remote: &Remote,
    max: usize,
    request: impl Fn(Option<String>) -> NotifyRequest,
    table: fn(&[T]) -> String,
) -> Result<(), Failure> {
    let node = Node::reach(remote).await?;
    let mut all: Paged<T> = node.administer(request(None)).await?;
    while all.items.len() <= max && all.next.is_some() {
        let page: Paged<T> = node.administer(request(all.next)).await?;
        all.items.extend(page.items);
        all.next = page.next;
    }
    if all.items.len() > max {
        eprintln!("these are the first {max}; --max gives more");
        all.items.truncate(max);
    }
    Ok(match remote.output {
        OutputFormat::Json => output::print_json(&json!(all.items)),
        OutputFormat::Table => output::print(&table(&all.items)),
    }?)
}

fn confirm(yes: bool, question: &str) -> Result<(), Failure> {
    has_consent(&Consent { yes, dry_run: false }, &output::harmless(question)).map(drop)
}

fn ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The name that JSON gives to a variant.
fn word(variant: &impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

fn time(ms: i64) -> Value {
    json!(jiff::Timestamp::from_millisecond(ms).map(|it| format!("{it:.0}")).ok())
}

fn data(values: &[(String, String)]) -> Result<Data, Failure> {
    let mut data = Data::new();
    for (name, value) in values {
        let value =
            serde_json::value::to_raw_value(value).map_err(|it| Failure::usage(it.to_string()))?;
        if data.insert(name.clone(), value).is_some() {
            return Err(Failure::usage(format!(
                "the field {} has two values",
                output::harmless(name)
            )));
        }
    }
    Ok(data)
}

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

fn messages_table(messages: &[Message]) -> String {
    let mut rows = Rows::new(&["id", "user", "template", "item", "state", "due", "deliveries"]);
    for it in messages {
        let deliveries = Vec::from_iter(it.deliveries.iter().map(|it| match it.log.last() {
            Some(last) => format!("{} {} ({})", it.channel, word(&it.state), last.result),
            None => format!("{} {}", it.channel, word(&it.state)),
        }));
        let state = it
            .reason
            .as_ref()
            .map_or(word(&it.state), |reason| format!("{} ({reason})", word(&it.state)));
        rows.push([
            json!(it.id),
            json!(it.user),
            json!(it.template),
            json!(it.item),
            json!(state),
            time(it.due),
            json!(deliveries),
        ]);
    }
    rows.table()
}

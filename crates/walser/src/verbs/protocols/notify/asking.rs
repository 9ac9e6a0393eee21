//! Sends the requests of the verbs, and prints their answers.

use notify::{Data, Message, NotifyRequest, Paged};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cli::remote::Remote;
use crate::cli::{Consent, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::has_consent;
use crate::verbs::recover::Node;

pub(super) async fn ask<T: DeserializeOwned>(
    remote: &Remote,
    request: NotifyRequest,
) -> Result<T, Failure> {
    Node::reach(remote).await?.administer(request).await
}

/// Sends a request, and prints the answer as JSON or as `text` formats it.
pub(super) async fn show<T: DeserializeOwned + Serialize>(
    remote: &Remote,
    request: NotifyRequest,
    text: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    let answer = ask(remote, request).await?;
    Ok(output::report(remote.output, &json!(answer), &text(&answer))?)
}

/// Sends a request without a result, and prints the past participle `outcome`.
pub(super) async fn change(
    remote: &Remote,
    request: NotifyRequest,
    outcome: &str,
) -> Result<(), Failure> {
    ask::<()>(remote, request).await?;
    Ok(output::report(remote.output, &json!({ outcome: true }), &format!("{outcome}\n"))?)
}

/// Fetches pages and prints up to `max` items, as JSON or as `table` formats them. `request` builds the request for a page from its
/// cursor.
pub(super) async fn list<T: DeserializeOwned + Serialize>(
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

pub(super) fn confirm(yes: bool, question: &str) -> Result<(), Failure> {
    has_consent(&Consent { yes, dry_run: false }, &output::harmless(question)).map(drop)
}

/// The name that JSON gives to a variant.
pub(super) fn word(variant: &impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

pub(super) fn time(ms: i64) -> Value {
    json!(jiff::Timestamp::from_millisecond(ms).map(|it| format!("{it:.0}")).ok())
}

/// Converts `FIELD=VALUE` pairs to the data of a message. Fails if a field occurs twice.
pub(super) fn data(values: &[(String, String)]) -> Result<Data, Failure> {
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

pub(super) fn messages_table(messages: &[Message]) -> String {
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

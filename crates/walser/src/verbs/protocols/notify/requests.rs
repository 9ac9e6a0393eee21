//! Sends the requests of the verbs, and prints their responses.

use notify::{Data, Message, NotifyRequest, Paged};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cli::connection::ConnectionArgs;
use crate::cli::{Consent, OutputFormat};
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::confirm_change;
use crate::verbs::recover::NodeClient;

pub(super) async fn call_notify_api<T: DeserializeOwned>(
    connection: &ConnectionArgs,
    request: NotifyRequest,
) -> Result<T, Failure> {
    NodeClient::connect(connection)
        .await?
        .call_admin(request)
        .await
}

/// Sends a request, and prints the response as JSON or as `format_text` formats it.
pub(super) async fn print_response<T: DeserializeOwned + Serialize>(
    connection: &ConnectionArgs,
    request: NotifyRequest,
    format_text: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    let response = call_notify_api(connection, request).await?;
    Ok(output::print_json_or_text(
        connection.output,
        &json!(response),
        &format_text(&response),
    )?)
}

/// Sends a request without a result, and prints `outcome`, a word such as "deleted".
pub(super) async fn send_change(
    connection: &ConnectionArgs,
    request: NotifyRequest,
    outcome: &str,
) -> Result<(), Failure> {
    call_notify_api::<()>(connection, request).await?;
    Ok(output::print_json_or_text(
        connection.output,
        &json!({ outcome: true }),
        &format!("{outcome}\n"),
    )?)
}

/// Fetches pages and prints up to `max` items, as JSON or as `format_table` formats them.
/// `build_request` builds the request for a page from its cursor.
pub(super) async fn print_paged<T: DeserializeOwned + Serialize>(
    connection: &ConnectionArgs,
    max: usize,
    build_request: impl Fn(Option<String>) -> NotifyRequest,
    format_table: fn(&[T]) -> String,
) -> Result<(), Failure> {
    let node = NodeClient::connect(connection).await?;
    let mut fetched: Paged<T> = node.call_admin(build_request(None)).await?;
    while fetched.items.len() <= max && fetched.next.is_some() {
        let page: Paged<T> = node.call_admin(build_request(fetched.next)).await?;
        fetched.items.extend(page.items);
        fetched.next = page.next;
    }

    if fetched.items.len() > max {
        eprintln!("these are the first {max}; --max gives more");
        fetched.items.truncate(max);
    }

    Ok(match connection.output {
        OutputFormat::Json => output::print_json(&json!(fetched.items)),
        OutputFormat::Table => output::print(&format_table(&fetched.items)),
    }?)
}

/// Asks `question` on the terminal. Fails after a no, or without a terminal.
pub(super) fn confirm_deletion(question: &str) -> Result<(), Failure> {
    confirm_change(
        &Consent {
            yes: false,
            dry_run: false,
        },
        &output::escape_control_chars(question),
    )
    .map(drop)
}

/// The name that JSON gives to a variant.
pub(super) fn variant_name(variant: &impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

pub(super) fn time_json(ms: i64) -> Value {
    json!(
        jiff::Timestamp::from_millisecond(ms)
            .map(|time| format!("{time:.0}"))
            .ok()
    )
}

/// Converts `FIELD=VALUE` pairs to the values for the fields of a notification template. Fails if a
/// field occurs twice.
pub(super) fn template_values(values: &[(String, String)]) -> Result<Data, Failure> {
    let mut fields = Data::new();
    for (name, value) in values {
        let value = serde_json::value::to_raw_value(value)
            .map_err(|error| Failure::usage(error.to_string()))?;
        if fields.insert(name.clone(), value).is_some() {
            return Err(Failure::usage(format!(
                "the field {} has two values",
                output::escape_control_chars(name)
            )));
        }
    }
    Ok(fields)
}

/// Formats notifications as a table. The last column has the state of the delivery on each channel,
/// with the result of its last attempt.
pub(super) fn messages_table(messages: &[Message]) -> String {
    let mut rows = Rows::new(&[
        "id",
        "user",
        "template",
        "item",
        "state",
        "due",
        "deliveries",
    ]);
    for message in messages {
        let deliveries =
            Vec::from_iter(
                message
                    .deliveries
                    .iter()
                    .map(|delivery| match delivery.log.last() {
                        Some(last_attempt) => format!(
                            "{} {} ({})",
                            delivery.channel,
                            variant_name(&delivery.state),
                            last_attempt.result
                        ),
                        None => format!("{} {}", delivery.channel, variant_name(&delivery.state)),
                    }),
            );
        let state = message
            .reason
            .as_ref()
            .map_or(variant_name(&message.state), |reason| {
                format!("{} ({reason})", variant_name(&message.state))
            });
        rows.push([
            json!(message.id),
            json!(message.user),
            json!(message.template),
            json!(message.item),
            json!(state),
            time_json(message.due),
            json!(deliveries),
        ]);
    }
    rows.to_table()
}

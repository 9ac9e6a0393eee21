//! `walser mqtt ...`

pub(crate) mod args;
mod mosquitto;

use std::os::unix::ffi::OsStringExt;

use mqtt::admin::request::MqttRequest;
use mqtt::machine::{Branch, Page, RetainedMessage, ShardStats, Subscription, Summary};
use serde_json::{Value, json};

use self::args::{ClientArgs, ListClientsArgs, MqttVerb, RetainedArgs, TreeArgs};
use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::WithConsent;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::backlogs;
use crate::verbs::recover::NodeClient;

/// The sessions in one response.
const SESSIONS_PER_PAGE: usize = 1_000;

/// Runs a `walser mqtt` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: MqttVerb) -> Result<(), Failure> {
    match verb {
        MqttVerb::Status(connection) => status(&connection).await,
        MqttVerb::Clients(args) => list_clients(&args).await,
        MqttVerb::Describe(args) => describe(&args).await,
        MqttVerb::Disconnect(args) => {
            send_change(
                &args.connection,
                MqttRequest::Disconnect(args.client),
                "disconnected",
            )
            .await
        }
        MqttVerb::Forget(WithConsent { args, consent }) => {
            backlogs::Backlogs::fetch_for_consumer(&args.connection, "mqtt-session", &args.client)
                .await
                .warn_and_confirm("this drops the messages of", consent)?;
            if backlogs::stop_if_dry_run(consent) {
                return Ok(());
            }
            send_change(
                &args.connection,
                MqttRequest::Delete(args.client),
                "forgotten",
            )
            .await
        }
        MqttVerb::Publish(args) => {
            let request =
                MqttRequest::Publish(args.name, args.payload.into_vec(), args.qos, args.retain);
            send_change(&args.connection, request, "published").await
        }
        MqttVerb::Subscribe { filter, receive } => {
            super::subscription::run(MqttRequest::Subscribe(filter), &receive).await
        }
        MqttVerb::Retained(args) => list_retained(&args).await,
        MqttVerb::Tree(args) => print_topic_tree(&args).await,
        MqttVerb::Import {
            file,
            consent,
            connection,
        } => mosquitto::import(&file, &consent, &connection).await,
    }
}

/// Sends a request without a result, and prints `outcome`, a word such as "published".
async fn send_change(
    connection: &ConnectionArgs,
    request: MqttRequest,
    outcome: &str,
) -> Result<(), Failure> {
    NodeClient::connect(connection)
        .await?
        .call_admin::<()>(request)
        .await?;
    Ok(output::print_json_or_text(
        connection.output,
        &json!({ outcome: true }),
        &format!("{outcome}\n"),
    )?)
}

/// Prints the counts of MQTT sessions, shared subscriptions and retained messages, and the mappings
/// from MQTT topic prefixes to Kafka topics.
async fn status(connection: &ConnectionArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(connection).await?;
    let ShardStats {
        sessions,
        connected,
        shares,
        retained,
        retained_bytes,
    } = node.call_admin(MqttRequest::Count).await?;
    let mut mappings = Rows::new(&["names", "topic"]);
    for (prefix, topic) in node
        .call_admin::<Vec<(String, String)>>(MqttRequest::Rules)
        .await?
    {
        mappings.push([json!(format!("{prefix}#")), json!(topic)]);
    }

    let value = json!({
        "sessions": sessions, "connected": connected, "shared_subscriptions": shares,
        "retained": retained, "retained_bytes": retained_bytes, "rules": mappings.to_json(),
    });
    if !node.call_admin::<bool>(MqttRequest::IsServed).await? {
        eprintln!("this node has no listener for MQTT; start it with --protocols mqtt");
    }

    let size = output::format_size(retained_bytes as u64);
    let text = format!(
        "sessions   {sessions}, {connected} connected\nshares     {shares}\nretained   {retained}, {size}\n\n"
    );
    Ok(output::print_json_or_text(
        connection.output,
        &value,
        &(text + &mappings.to_table()),
    )?)
}

fn time_json(ms: i64) -> Value {
    json!(
        jiff::Timestamp::from_second(ms / 1_000)
            .ok()
            .map(|time| time.to_string())
    )
}

/// Builds a table with a row for each MQTT session. The node is the one that its client is
/// connected to. A session that never expires has no expiry.
fn session_rows(sessions: &[Summary]) -> Rows {
    let mut rows = Rows::new(&[
        "client",
        "node",
        "since",
        "user",
        "address",
        "version",
        "expiry seconds",
        "subscriptions",
        "will",
    ]);
    for session in sessions {
        rows.push([
            json!(session.client),
            json!(session.holder.map(|owner| owner.node)),
            time_json(session.since_ms),
            json!(session.peer.user()),
            json!(session.peer.address),
            json!(session.peer.version()),
            if session.expiry_seconds == u32::MAX {
                Value::Null
            } else {
                json!(session.expiry_seconds)
            },
            json!(session.subscriptions),
            json!(session.will),
        ]);
    }
    rows
}

/// Prints up to `--max` MQTT sessions whose client id has the prefix. Fetches them page by page.
async fn list_clients(args: &ListClientsArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(&args.connection).await?;
    let mut sessions = Vec::<Summary>::new();
    while sessions.len() <= args.max {
        let last_client = sessions
            .last()
            .map(|session| session.client.to_string())
            .unwrap_or_default();
        let page: Vec<Summary> = node
            .call_admin(MqttRequest::Sessions(
                args.prefix.clone(),
                last_client,
                SESSIONS_PER_PAGE,
            ))
            .await?;
        let is_last = page.len() < SESSIONS_PER_PAGE;
        sessions.extend(page);
        if is_last {
            break;
        }
    }
    Ok(session_rows(take_with_warning(&sessions, args.max)).print(args.connection.output)?)
}

/// The first `max` items. Tells the user if there are more.
fn take_with_warning<T>(items: &[T], max: usize) -> &[T] {
    if items.len() > max {
        eprintln!("there are more than {max}; raise --max to see them");
    }
    items.get(..max).unwrap_or(items)
}

/// Prints the session and the subscriptions of one MQTT client.
async fn describe(args: &ClientArgs) -> Result<(), Failure> {
    let request = MqttRequest::Session(args.client.clone());
    let (summary, session_subscriptions): (Summary, Vec<Subscription>) =
        NodeClient::connect(&args.connection)
            .await?
            .call_admin(request)
            .await?;
    let mut subscriptions = Rows::new(&["filter", "qos", "no local", "retain as published", "id"]);
    for subscription in session_subscriptions {
        subscriptions.push([
            json!(subscription.text()),
            json!(subscription.qos),
            json!(subscription.skips_own),
            json!(subscription.keeps_retain),
            json!(subscription.id),
        ]);
    }

    let session = session_rows(&[summary]);
    let mut value = session.to_json()[0].take();
    value["subscriptions"] = subscriptions.to_json();
    Ok(output::print_json_or_text(
        args.connection.output,
        &value,
        &format!("{}\n{}", session.to_table(), subscriptions.to_table()),
    )?)
}

/// The payload of a retained message as text. Bytes that are not UTF-8 become U+FFFD.
/// `walser topic consume` shows records exactly.
fn payload_json(retained: &RetainedMessage) -> Value {
    json!(String::from_utf8_lossy(&retained.message.payload))
}

/// Prints up to `--max` retained messages that match a topic filter. Fetches them page by page.
async fn list_retained(args: &RetainedArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(&args.connection).await?;
    let mut messages = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(after) = cursor
        && messages.len() <= args.max
    {
        let page: Page = node
            .call_admin(MqttRequest::Retained(args.filter.clone(), after))
            .await?;
        messages.extend(page.found);
        cursor = page.resume;
    }

    let mut rows = Rows::new(&["name", "qos", "time", "payload"]);
    for retained in take_with_warning(&messages, args.max) {
        rows.push([
            json!(retained.message.name),
            json!(retained.message.qos),
            time_json(retained.timestamp),
            payload_json(retained),
        ]);
    }
    Ok(rows.print(args.connection.output)?)
}

/// Prints one level of the tree of retained MQTT topics below `prefix`, with the size and the
/// payload of each message there.
async fn print_topic_tree(TreeArgs { prefix, connection }: &TreeArgs) -> Result<(), Failure> {
    let prefix = prefix.trim_end_matches('#');
    let prefix = if prefix.is_empty() || prefix.ends_with('/') {
        prefix.to_owned()
    } else {
        format!("{prefix}/")
    };
    let (branches, has_more): (Vec<Branch>, bool) = NodeClient::connect(connection)
        .await?
        .call_admin(MqttRequest::Branches(prefix))
        .await?;

    let mut rows = Rows::new(&["name", "bytes", "payload"]);
    for Branch {
        path,
        kept: retained,
    } in branches
    {
        rows.push([
            json!(path),
            json!(retained.as_ref().map(|(_, payload_bytes)| payload_bytes)),
            json!(retained.map(|(message, _)| payload_json(&message))),
        ]);
    }

    if has_more {
        eprintln!("this level has more names; 'walser mqtt retained' lists them all");
    }
    Ok(rows.print(connection.output)?)
}

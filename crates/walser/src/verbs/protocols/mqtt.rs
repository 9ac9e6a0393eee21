//! `walser mqtt ...`

pub(crate) mod args;
mod mosquitto;

use std::os::unix::ffi::OsStringExt;

use mqtt::admin::request::MqttRequest;
use mqtt::machine::{Branch, Census, Page, RetainedMessage, Subscription, Summary};
use serde_json::{Value, json};

use self::args::{ClientArgs, ListClientsArgs, MqttVerb, RetainedArgs, TreeArgs};
use crate::cli::preview::WithConsent;
use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::output::{self, Rows};
use crate::verbs::recover::Node;
use crate::verbs::waiting;

/// The sessions in one answer.
const PAGE: usize = 1_000;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: MqttVerb) -> Result<(), Failure> {
    match verb {
        MqttVerb::Status(remote) => status(&remote).await,
        MqttVerb::Clients(args) => clients(&args).await,
        MqttVerb::Describe(args) => describe(&args).await,
        MqttVerb::Disconnect(args) => {
            change(&args.remote, MqttRequest::Disconnect(args.client), "disconnected").await
        }
        MqttVerb::Forget(WithConsent { args, consent }) => {
            waiting::Backlogs::named(&args.remote, "mqtt-session", &args.client)
                .await
                .confirm("this drops the messages of", consent)?;
            if waiting::ends_as_dry_run(consent.dry_run) {
                return Ok(());
            }
            change(&args.remote, MqttRequest::Delete(args.client), "forgotten").await
        }
        MqttVerb::Publish(args) => {
            let request =
                MqttRequest::Publish(args.name, args.payload.into_vec(), args.qos, args.retain);
            change(&args.remote, request, "published").await
        }
        MqttVerb::Subscribe { filter, receive } => {
            super::subscription::run(MqttRequest::Subscribe(filter), &receive).await
        }
        MqttVerb::Retained(args) => retained(&args).await,
        MqttVerb::Tree(args) => tree(&args).await,
        MqttVerb::Import { file, consent, remote } => {
            mosquitto::import(&file, &consent, &remote).await
        }
    }
}

/// Sends a request without a result, and prints the past participle `outcome`.
async fn change(remote: &Remote, request: MqttRequest, outcome: &str) -> Result<(), Failure> {
    Node::reach(remote).await?.administer::<()>(request).await?;
    Ok(output::report(remote.output, &json!({ outcome: true }), &format!("{outcome}\n"))?)
}

/// Prints the counts of MQTT sessions, shared subscriptions and retained messages, and the mappings from MQTT topics to topics.
async fn status(remote: &Remote) -> Result<(), Failure> {
    let node = Node::reach(remote).await?;
    let Census { sessions, connected, shares, retained, retained_bytes } =
        node.administer(MqttRequest::Count).await?;
    let mut rules = Rows::new(&["names", "topic"]);
    for (prefix, topic) in node.administer::<Vec<(String, String)>>(MqttRequest::Rules).await? {
        rules.push([json!(format!("{prefix}#")), json!(topic)]);
    }

    let value = json!({
        "sessions": sessions, "connected": connected, "shared_subscriptions": shares,
        "retained": retained, "retained_bytes": retained_bytes, "rules": rules.json(),
    });
    if !node.administer::<bool>(MqttRequest::IsServed).await? {
        eprintln!("this node has no listener for MQTT; start it with --protocols mqtt");
    }

    let size = output::size(retained_bytes as u64);
    let text = format!(
        "sessions   {sessions}, {connected} connected\nshares     {shares}\nretained   {retained}, {size}\n\n"
    );
    Ok(output::report(remote.output, &value, &(text + &rules.table()))?)
}

fn time(ms: i64) -> Value {
    json!(jiff::Timestamp::from_second(ms / 1_000).ok().map(|it| it.to_string()))
}

/// Builds a table with a row for each MQTT session.
fn rows_of(sessions: &[Summary]) -> Rows {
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
    for it in sessions {
        rows.push([
            json!(it.client),
            json!(it.holder.map(|by| by.node)),
            time(it.since_ms),
            json!(it.peer.user()),
            json!(it.peer.address),
            json!(it.peer.version()),
            if it.expiry_seconds == u32::MAX { Value::Null } else { json!(it.expiry_seconds) },
            json!(it.subscriptions),
            json!(it.will),
        ]);
    }
    rows
}

/// Prints up to `--max` MQTT sessions whose client id has the prefix. Fetches them page by page.
async fn clients(args: &ListClientsArgs) -> Result<(), Failure> {
    let node = Node::reach(&args.remote).await?;
    let mut all = Vec::<Summary>::new();
    while all.len() <= args.max {
        let after = all.last().map(|it| it.client.to_string()).unwrap_or_default();
        let page: Vec<Summary> =
            node.administer(MqttRequest::Sessions(args.prefix.clone(), after, PAGE)).await?;
        let is_last = page.len() < PAGE;
        all.extend(page);
        if is_last {
            break;
        }
    }
    Ok(rows_of(first(&all, args.max)).print(args.remote.output)?)
}

/// The first `max` items. Tells the user if there are more.
fn first<T>(all: &[T], max: usize) -> &[T] {
    if all.len() > max {
        eprintln!("there are more than {max}; raise --max to see them");
    }
    all.get(..max).unwrap_or(all)
}

/// Prints the session and the subscriptions of one MQTT client.
async fn describe(args: &ClientArgs) -> Result<(), Failure> {
    let request = MqttRequest::Session(args.client.clone());
    let (summary, all): (Summary, Vec<Subscription>) =
        Node::reach(&args.remote).await?.administer(request).await?;
    let mut subscriptions = Rows::new(&["filter", "qos", "no local", "retain as published", "id"]);
    for it in all {
        subscriptions.push([
            json!(it.text()),
            json!(it.qos),
            json!(it.skips_own),
            json!(it.keeps_retain),
            json!(it.id),
        ]);
    }

    let session = rows_of(&[summary]);
    let mut value = session.json()[0].take();
    value["subscriptions"] = subscriptions.json();
    Ok(output::report(
        args.remote.output,
        &value,
        &format!("{}\n{}", session.table(), subscriptions.table()),
    )?)
}

/// The payload of a retained message as text. Bytes that are not UTF-8 become U+FFFD. `walser topic consume` shows records exactly.
fn payload(kept: &RetainedMessage) -> Value {
    json!(String::from_utf8_lossy(&kept.message.payload))
}

/// Prints up to `--max` retained messages that match a topic filter. Fetches them page by page.
async fn retained(args: &RetainedArgs) -> Result<(), Failure> {
    let node = Node::reach(&args.remote).await?;
    let mut all = Vec::new();
    let mut resume = Some(String::new());
    while let Some(after) = resume
        && all.len() <= args.max
    {
        let page: Page = node.administer(MqttRequest::Retained(args.filter.clone(), after)).await?;
        all.extend(page.found);
        resume = page.resume;
    }

    let mut rows = Rows::new(&["name", "qos", "time", "payload"]);
    for it in first(&all, args.max) {
        rows.push([json!(it.message.name), json!(it.message.qos), time(it.timestamp), payload(it)]);
    }
    Ok(rows.print(args.remote.output)?)
}

/// Prints one level of the tree of retained MQTT topics below `prefix`, with the size and the payload of each message there.
async fn tree(TreeArgs { prefix, remote }: &TreeArgs) -> Result<(), Failure> {
    let prefix = prefix.trim_end_matches('#');
    let prefix = if prefix.is_empty() || prefix.ends_with('/') {
        prefix.to_owned()
    } else {
        format!("{prefix}/")
    };
    let (branches, has_more): (Vec<Branch>, bool) =
        Node::reach(remote).await?.administer(MqttRequest::Branches(prefix)).await?;

    let mut rows = Rows::new(&["name", "bytes", "payload"]);
    for Branch { path, kept } in branches {
        rows.push([
            json!(path),
            json!(kept.as_ref().map(|it| it.1)),
            json!(kept.map(|it| payload(&it.0))),
        ]);
    }

    if has_more {
        eprintln!("this level has more names; 'walser mqtt retained' lists them all");
    }
    Ok(rows.print(remote.output)?)
}

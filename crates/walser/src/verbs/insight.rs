//! Prints the views over all protocols. Their JSON is that of the HTTP API.

use std::collections::BTreeMap;
use std::time::Duration;

use insight::request::InsightRequest;
use insight::{Backlog, Listing, Question, Step, backlog, connections, drops, peek, trace};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::recover::Node;
use crate::cli::insight::{
    BacklogArgs, ConnectionVerb, DropsArgs, ListConnectionsArgs, PageArgs, RouteArgs,
};
use crate::cli::remote::Remote;
use crate::cli::{OutputFormat, TraceMessageArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// A view may wait so long for nodes that do not answer.
pub(super) const VIEW_WITHIN: Duration = Duration::from_secs(40);

async fn ask<T: DeserializeOwned>(remote: &Remote, request: InsightRequest) -> Result<T, Failure> {
    Node::reach(remote).await?.administer_within(request, VIEW_WITHIN).await
}

/// Prints `view` as JSON or `rows` as a table. Warns if the nodes `missing` have not answered.
fn show(
    remote: &Remote,
    view: &impl Serialize,
    rows: &Rows,
    missing: &[i32],
) -> Result<(), Failure> {
    if !missing.is_empty() {
        let nodes = Vec::from_iter(missing.iter().map(i32::to_string)).join(", ");
        eprintln!("warning: the list may be incomplete; nodes that do not answer: {nodes}");
    }
    Ok(output::report(remote.output, &json!(view), &rows.table())?)
}

/// Prints one page of a listing. Below a table, it says how to get the next page.
fn show_page<T: Serialize>(
    page: &PageArgs,
    listing: &Listing<T>,
    rows: &Rows,
) -> Result<(), Failure> {
    show(&page.remote, listing, rows, &listing.missing_nodes)?;
    let end = page.skip + listing.items.len();
    if end < listing.total && page.remote.output == OutputFormat::Table {
        eprintln!("{} more; --skip {end} shows the next", listing.total - end);
    }
    Ok(())
}

/// Formats the time since `since_ms`, such as `45s` or `3h`.
fn age(since_ms: Option<i64>, now_ms: i64) -> Value {
    json!(since_ms.map(|since| match now_ms.saturating_sub(since).max(0) / 1000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7_200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }))
}

/// The value as JSON, or null if it is its type's default, such as 0. A table shows null as a dash.
fn unless_default<T: Serialize + Default + PartialEq>(value: &T) -> Value {
    if *value == T::default() { Value::Null } else { json!(value) }
}

/// Lists a page of the open client connections, or closes one.
#[env::boxed(?Send)]
pub(crate) async fn connection(verb: ConnectionVerb) -> Result<(), Failure> {
    let ListConnectionsArgs { text, protocol, of_user: user, busiest, page } = match verb {
        ConnectionVerb::List(args) => args,
        ConnectionVerb::Close(args) => {
            ask::<()>(&args.remote, InsightRequest::Close(args.id)).await?;
            return Ok(output::report(args.remote.output, &json!({ "closed": true }), "closed\n")?);
        }
    };

    let wanted = connections::ViewQuery {
        protocol,
        user,
        q: text.unwrap_or_default(),
        busiest,
        offset: page.skip,
        limit: Some(page.max),
    };

    let listing: Listing<connections::OpenConnection> =
        ask(&page.remote, InsightRequest::Connections(wanted)).await?;
    let mut rows = Rows::new(&[
        "id", "protocol", "user", "client", "address", "age", "in/s", "out/s", "reads", "writes",
    ]);

    for it in &listing.items {
        let [received, sent] =
            [it.bytes_in_per_second, it.bytes_out_per_second].map(|it| json!(output::size(it)));
        let since = age(Some(it.since), listing.as_of);
        rows.push([
            json!(it.id),
            json!(it.protocol),
            json!(it.user),
            json!(it.client),
            json!(it.address),
            since,
            received,
            sent,
            unless_default(&it.reads),
            unless_default(&it.writes),
        ]);
    }
    show_page(&page, &listing, &rows)
}

/// Prints a page of the backlogs: how many messages each consumer has not finished. With `--peek`, prints the unsettled messages of one
/// consumer instead.
#[env::boxed(?Send)]
pub(crate) async fn backlog(args: BacklogArgs) -> Result<(), Failure> {
    let BacklogArgs { text, kind, topic, peek, page } = args;
    if let Some(reader) = peek {
        return unsettled(
            peek::ViewQuery { reader, kind, topic, limit: Some(page.max) },
            &page.remote,
        )
        .await;
    }

    let wanted = backlog::ViewQuery {
        kind,
        topic,
        q: text.unwrap_or_default(),
        offset: page.skip,
        limit: Some(page.max),
    };

    let listing: Listing<Backlog> = ask(&page.remote, InsightRequest::Backlog(wanted)).await?;
    let mut rows = Rows::new(&[
        "kind",
        "reader",
        "topic",
        "waiting",
        "in flight",
        "delayed",
        "oldest",
        "consumers",
        "dead letters",
    ]);

    for it in &listing.items {
        let waiting = json!(it.waiting.map_or("?".to_owned(), |count| format!(
            "{}{count}",
            if it.estimated { "~" } else { "" }
        )));
        let oldest = age(it.oldest, listing.as_of);
        let letters = json!(it.dead_letters);
        rows.push([
            json!(it.kind),
            json!(it.reader),
            json!(it.topic),
            waiting,
            json!(it.in_flight),
            unless_default(&it.delayed),
            oldest,
            json!(it.consumers),
            letters,
        ]);
    }

    show_page(&page, &listing, &rows)?;
    let warnings = listing.items.iter().filter_map(|it| Some((&it.reader, it.warning.as_ref()?)));
    for (group, how) in BTreeMap::from_iter(warnings) {
        eprintln!("warning: the group '{}' is mixed: {how}", output::harmless(group));
    }

    for it in listing.items.iter().filter(|it| it.behind_transaction) {
        let [reader, topic] =
            [&it.reader, it.topic.as_deref().unwrap_or_default()].map(output::harmless);
        eprintln!("warning: '{reader}' may wait for a transaction that is open in {topic}");
    }
    Ok(())
}

/// Prints the oldest messages that a consumer has not settled, for `backlog --peek`.
async fn unsettled(wanted: peek::ViewQuery, remote: &Remote) -> Result<(), Failure> {
    let listing: Listing<insight::Unsettled> = ask(remote, InsightRequest::Peek(wanted)).await?;
    let mut rows = Rows::new(&[
        "kind",
        "topic",
        "partition",
        "offset",
        "age",
        "state",
        "attempt",
        "key",
        "value",
    ]);

    for it in &listing.items {
        let [key, value] =
            [&it.key, &it.value].map(|it| super::dlq::preview(it.clone().map(Into::into).as_ref()));
        let since = age(Some(it.time), listing.as_of);
        let state = json!(if it.held { "held" } else { "waiting" });
        rows.push([
            json!(it.kind),
            json!(it.topic),
            json!(it.partition),
            json!(it.offset),
            since,
            state,
            json!(it.attempt),
            key,
            value,
        ]);
    }
    show(remote, &listing, &rows, &listing.missing_nodes)
}

/// Prints where a message would be routed, and why. Sends no message.
#[env::boxed(?Send)]
pub(crate) async fn route(args: RouteArgs) -> Result<(), Failure> {
    let RouteArgs { to, protocol, exchange, key, header, vhost, remote } = args;
    let question =
        Question { protocol, to, exchange, key, vhost, headers: header.into_iter().collect() };
    let listing: Listing<Step> = ask(&remote, InsightRequest::Route(question)).await?;
    let mut rows = Rows::new(&["kind", "name", "gets it", "why"]);
    for it in &listing.items {
        rows.push([
            json!(it.kind),
            json!(it.name),
            json!(if it.gets { "yes" } else { "no" }),
            json!(it.why),
        ]);
    }
    show(&remote, &listing, &rows, &listing.missing_nodes)
}

/// Prints a page of the messages that were recently dropped or refused, each with the reason.
#[env::boxed(?Send)]
pub(super) async fn drops(args: DropsArgs) -> Result<(), Failure> {
    let DropsArgs { text, page } = args;
    let wanted =
        drops::ViewQuery { q: text.unwrap_or_default(), offset: page.skip, limit: Some(page.max) };
    let listing: Listing<drops::Dropped> = ask(&page.remote, InsightRequest::Drops(wanted)).await?;
    let mut rows =
        Rows::new(&["age", "protocol", "reason", "count", "topic", "user", "client", "detail"]);

    for it in &listing.items {
        let location = it.partition.zip(it.offsets).map(|(partition, [first, last])| {
            format!("partition {partition}, offsets {first} to {last}")
        });
        let since = age(Some(it.time), listing.as_of);
        let detail = unless_default(location.as_ref().unwrap_or(&it.detail));
        rows.push([
            since,
            json!(it.protocol),
            json!(it.reason),
            json!(it.count),
            json!(it.topic),
            json!(it.user),
            json!(it.client),
            detail,
        ]);
    }
    show_page(&page, &listing, &rows)
}

/// Searches for a message, and prints its present state for each consumer. The JSON is a list of events, like that of a recorded trace.
#[env::boxed(?Send)]
pub(super) async fn trace(args: &TraceMessageArgs) -> Result<(), Failure> {
    let remote = &args.span.remote;
    let wanted = trace::ViewQuery { id: args.id.clone(), topic: args.topic.clone() };
    let found: trace::Trace = ask(remote, InsightRequest::Trace(wanted)).await?;
    if !found.complete && found.items.is_empty() {
        let mut failure = Failure::failed("the search is incomplete, so the message may be stored");
        failure
            .lines
            .extend(found.missing_nodes.iter().map(|node| format!("node {node} does not answer")));
        failure.lines.push("a partition has no leader, or the time ran out; see 'walser cluster status', or narrow the search with --topic".to_owned());
        return Err(failure);
    }

    if !found.complete {
        eprintln!("warning: there may be more matches; --topic narrows the search");
    }

    if found.items.is_empty() {
        let mut failure = Failure::not_found("no message with this key or id was found");
        failure.lines.push(
            "a queue deletes what is settled, and the search leaves out payloads, delayed messages and all behind an open transaction"
                .to_owned(),
        );
        failure.lines.push("'walser message drops' shows what was refused or dropped".to_owned());
        return Err(failure);
    }

    let mut rows = Rows::new(&[
        "topic",
        "partition",
        "offset",
        "event",
        "kind",
        "reader",
        "attempt",
        "client",
        "detail",
    ]);

    let mut events = Vec::new();
    for it in &found.items {
        let time = it
            .time
            .and_then(|it| jiff::Timestamp::from_millisecond(it).ok())
            .map(|it| format!("{it:.3}"));
        let detail = Vec::from_iter(
            time.as_deref().into_iter().chain([&*it.detail]).filter(|it| !it.is_empty()),
        )
        .join("; ");
        rows.push([
            json!(it.topic),
            json!(it.partition),
            json!(it.offset),
            json!(it.event),
            json!(it.kind),
            json!(it.reader),
            json!(it.attempt),
            json!(it.client),
            unless_default(&detail),
        ]);
        events.push_mut(json!(it))["time"] = json!(time);
    }
    show(remote, &events, &rows, &found.missing_nodes)
}

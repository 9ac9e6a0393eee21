//! Prints the views over all protocols. Their JSON is that of the HTTP API.

use std::collections::BTreeMap;
use std::time::Duration;

use insight::request::InsightRequest;
use insight::{Backlog, Listing, Question, RouteStep, backlog, connections, drops, peek, trace};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::recover::NodeClient;
use crate::cli::connection::ConnectionArgs;
use crate::cli::insight::{
    BacklogArgs, ConnectionVerb, DropsArgs, ListConnectionsArgs, PageArgs, RouteArgs,
};
use crate::cli::{OutputFormat, TraceMessageArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// A view may wait so long for nodes that do not respond.
pub(super) const VIEW_TIMEOUT: Duration = Duration::from_secs(40);

async fn fetch_view<T: DeserializeOwned>(
    connection: &ConnectionArgs,
    request: InsightRequest,
) -> Result<T, Failure> {
    NodeClient::connect(connection)
        .await?
        .call_admin_with_wait(request, VIEW_TIMEOUT)
        .await
}

/// Prints `view` as JSON or `rows` as a table. Warns if some nodes have not responded, so that the
/// view may be incomplete.
fn print_view(
    connection: &ConnectionArgs,
    view: &impl Serialize,
    rows: &Rows,
    missing_nodes: &[i32],
) -> Result<(), Failure> {
    if !missing_nodes.is_empty() {
        let nodes = Vec::from_iter(missing_nodes.iter().map(i32::to_string)).join(", ");
        eprintln!("warning: the list may be incomplete; nodes that do not answer: {nodes}");
    }
    Ok(output::print_json_or_text(
        connection.output,
        &json!(view),
        &rows.to_table(),
    )?)
}

/// Prints one page of a listing. Below a table, it says how to get the next page.
fn print_page<T: Serialize>(
    page: &PageArgs,
    listing: &Listing<T>,
    rows: &Rows,
) -> Result<(), Failure> {
    print_view(&page.connection, listing, rows, &listing.missing_nodes)?;
    let end = page.skip + listing.items.len();
    if end < listing.total && page.connection.output == OutputFormat::Table {
        eprintln!("{} more; --skip {end} shows the next", listing.total - end);
    }
    Ok(())
}

/// Formats the time since `since_ms`, such as `45s` or `3h`.
fn format_age(since_ms: Option<i64>, now_ms: i64) -> Value {
    json!(
        since_ms.map(|since| match now_ms.saturating_sub(since).max(0) / 1000 {
            seconds @ ..120 => format!("{seconds}s"),
            seconds @ ..7_200 => format!("{}m", seconds / 60),
            seconds @ ..172_800 => format!("{}h", seconds / 3_600),
            seconds => format!("{}d", seconds / 86_400),
        })
    )
}

/// The value as JSON, or null if it is its type's default, such as 0. A table shows null as a dash.
fn null_if_default<T: Serialize + Default + PartialEq>(value: &T) -> Value {
    if *value == T::default() {
        Value::Null
    } else {
        json!(value)
    }
}

/// Lists a page of the open client connections, or closes one.
#[env::boxed(?Send)]
pub(crate) async fn run_connection(verb: ConnectionVerb) -> Result<(), Failure> {
    let ListConnectionsArgs {
        text,
        protocol,
        of_user: user,
        busiest,
        page,
    } = match verb {
        ConnectionVerb::List(args) => args,
        ConnectionVerb::Close(args) => {
            fetch_view::<()>(&args.connection, InsightRequest::Close(args.id)).await?;
            return Ok(output::print_json_or_text(
                args.connection.output,
                &json!({ "closed": true }),
                "closed\n",
            )?);
        }
    };

    let query = connections::ViewQuery {
        protocol,
        user,
        q: text.unwrap_or_default(),
        busiest,
        offset: page.skip,
        limit: Some(page.max),
    };

    let listing: Listing<connections::OpenConnection> =
        fetch_view(&page.connection, InsightRequest::Connections(query)).await?;
    let mut rows = Rows::new(&[
        "id", "protocol", "user", "client", "address", "age", "in/s", "out/s", "reads", "writes",
    ]);

    for open_connection in &listing.items {
        let [received, sent] = [
            open_connection.bytes_in_per_second,
            open_connection.bytes_out_per_second,
        ]
        .map(|rate| json!(output::format_size(rate)));
        let age_cell = format_age(Some(open_connection.since), listing.as_of);
        rows.push([
            json!(open_connection.id),
            json!(open_connection.protocol),
            json!(open_connection.user),
            json!(open_connection.client),
            json!(open_connection.address),
            age_cell,
            received,
            sent,
            null_if_default(&open_connection.reads),
            null_if_default(&open_connection.writes),
        ]);
    }
    print_page(&page, &listing, &rows)
}

/// Prints a page of the backlogs: how many messages each consumer has not finished. With `--peek`,
/// prints the unsettled messages of one consumer instead.
#[env::boxed(?Send)]
pub(crate) async fn run_backlog(args: BacklogArgs) -> Result<(), Failure> {
    let BacklogArgs {
        text,
        kind,
        topic,
        peek,
        page,
    } = args;
    if let Some(consumer) = peek {
        return peek_backlog(
            peek::ViewQuery {
                reader: consumer,
                kind,
                topic,
                limit: Some(page.max),
            },
            &page.connection,
        )
        .await;
    }

    let query = backlog::ViewQuery {
        kind,
        topic,
        q: text.unwrap_or_default(),
        offset: page.skip,
        limit: Some(page.max),
    };

    let listing: Listing<Backlog> =
        fetch_view(&page.connection, InsightRequest::Backlog(query)).await?;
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

    for item in &listing.items {
        let waiting = json!(item.waiting.map_or("?".to_owned(), |count| format!(
            "{}{count}",
            if item.estimated { "~" } else { "" }
        )));
        let oldest = format_age(item.oldest, listing.as_of);
        let dead_letters = json!(item.dead_letters);
        rows.push([
            json!(item.kind),
            json!(item.reader),
            json!(item.topic),
            waiting,
            json!(item.in_flight),
            null_if_default(&item.delayed),
            oldest,
            json!(item.consumers),
            dead_letters,
        ]);
    }

    print_page(&page, &listing, &rows)?;
    let warnings = listing
        .items
        .iter()
        .filter_map(|backlog| Some((&backlog.reader, backlog.warning.as_ref()?)));
    for (group, warning) in BTreeMap::from_iter(warnings) {
        eprintln!(
            "warning: the group '{}' is mixed: {warning}",
            output::escape_control_chars(group)
        );
    }

    for item in listing
        .items
        .iter()
        .filter(|backlog| backlog.behind_transaction)
    {
        let [consumer, topic] = [&item.reader, item.topic.as_deref().unwrap_or_default()]
            .map(output::escape_control_chars);
        eprintln!("warning: '{consumer}' may wait for a transaction that is open in {topic}");
    }
    Ok(())
}

/// Prints the oldest messages that a consumer has not acknowledged yet, for `backlog --peek`. Each
/// is either waiting, or held: delivered and in flight.
async fn peek_backlog(query: peek::ViewQuery, connection: &ConnectionArgs) -> Result<(), Failure> {
    let listing: Listing<insight::Unsettled> =
        fetch_view(connection, InsightRequest::Peek(query)).await?;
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

    for message in &listing.items {
        let [key, value] = [&message.key, &message.value]
            .map(|text| super::dlq::preview_bytes(text.clone().map(Into::into).as_ref()));
        let age_cell = format_age(Some(message.time), listing.as_of);
        let state = json!(if message.held { "held" } else { "waiting" });
        rows.push([
            json!(message.kind),
            json!(message.topic),
            json!(message.partition),
            json!(message.offset),
            age_cell,
            state,
            json!(message.attempt),
            key,
            value,
        ]);
    }
    print_view(connection, &listing, &rows, &listing.missing_nodes)
}

/// Prints which topics, queues and subscribers would get a message, and why. Sends no message.
#[env::boxed(?Send)]
pub(crate) async fn run_route(args: RouteArgs) -> Result<(), Failure> {
    let RouteArgs {
        to,
        protocol,
        exchange,
        key,
        header,
        vhost,
        connection,
    } = args;
    let query = Question {
        protocol,
        to,
        exchange,
        key,
        vhost,
        headers: header.into_iter().collect(),
    };
    let listing: Listing<RouteStep> = fetch_view(&connection, InsightRequest::Route(query)).await?;
    let mut rows = Rows::new(&["kind", "name", "gets it", "why"]);
    for step in &listing.items {
        rows.push([
            json!(step.kind),
            json!(step.name),
            json!(if step.gets { "yes" } else { "no" }),
            json!(step.why),
        ]);
    }
    print_view(&connection, &listing, &rows, &listing.missing_nodes)
}

/// Prints a page of the messages that were recently dropped or rejected, each with the reason.
#[env::boxed(?Send)]
pub(super) async fn list_drops(args: DropsArgs) -> Result<(), Failure> {
    let DropsArgs { text, page } = args;
    let query = drops::ViewQuery {
        q: text.unwrap_or_default(),
        offset: page.skip,
        limit: Some(page.max),
    };
    let listing: Listing<drops::Dropped> =
        fetch_view(&page.connection, InsightRequest::Drops(query)).await?;
    let mut rows = Rows::new(&[
        "age", "protocol", "reason", "count", "topic", "user", "client", "detail",
    ]);

    for dropped in &listing.items {
        let location = dropped
            .partition
            .zip(dropped.offsets)
            .map(|(partition, [first, last])| {
                format!("partition {partition}, offsets {first} to {last}")
            });
        let age_cell = format_age(Some(dropped.time), listing.as_of);
        let detail = null_if_default(location.as_ref().unwrap_or(&dropped.detail));
        rows.push([
            age_cell,
            json!(dropped.protocol),
            json!(dropped.reason),
            json!(dropped.count),
            json!(dropped.topic),
            json!(dropped.user),
            json!(dropped.client),
            detail,
        ]);
    }
    print_page(&page, &listing, &rows)
}

/// Searches for a message by its key or id, and prints its present delivery state for each
/// consumer. The JSON is a list of events, like that of a recorded trace.
#[env::boxed(?Send)]
pub(super) async fn trace_current_state(args: &TraceMessageArgs) -> Result<(), Failure> {
    let connection = &args.span.connection;
    let query = trace::ViewQuery {
        id: args.id.clone(),
        topic: args.topic.clone(),
    };
    let search: trace::Trace = fetch_view(connection, InsightRequest::Trace(query)).await?;
    if !search.complete && search.items.is_empty() {
        let mut failure = Failure::failed("the search is incomplete, so the message may be stored");
        failure.messages.extend(
            search
                .missing_nodes
                .iter()
                .map(|node| format!("node {node} does not answer")),
        );
        failure.messages.push("a partition has no leader, or the time ran out; see 'walser cluster status', or narrow the search with --topic".to_owned());
        return Err(failure);
    }

    if !search.complete {
        eprintln!("warning: there may be more matches; --topic narrows the search");
    }

    if search.items.is_empty() {
        let mut failure = Failure::not_found("no message with this key or id was found");
        failure.messages.push(
            "a queue deletes what is settled, and the search leaves out payloads, delayed messages and all behind an open transaction"
                .to_owned(),
        );
        failure
            .messages
            .push("'walser message drops' shows what was refused or dropped".to_owned());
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
    for event in &search.items {
        let time = event
            .time
            .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
            .map(|time| format!("{time:.3}"));
        let detail = Vec::from_iter(
            time.as_deref()
                .into_iter()
                .chain([&*event.detail])
                .filter(|part| !part.is_empty()),
        )
        .join("; ");
        rows.push([
            json!(event.topic),
            json!(event.partition),
            json!(event.offset),
            json!(event.event),
            json!(event.kind),
            json!(event.reader),
            json!(event.attempt),
            json!(event.client),
            null_if_default(&detail),
        ]);
        events.push_mut(json!(event))["time"] = json!(time);
    }
    print_view(connection, &events, &rows, &search.missing_nodes)
}

//! Reads records: a page of a search, or one by its offset.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use broker::access::QuotaKind;
use env::clock::Deadline;
use gateway::END;
use gateway::finding::Term;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page;
use crate::call::Call;
use crate::error::{Result, invalid, no_such};
use crate::exchange::{Json, Query};
use crate::reading::cursor::{self, Origin};
use crate::reading::fetch::Source;
use crate::reading::filter::Selector;
use crate::reading::filter::tree::Filter;
use crate::reading::record::{Record, decode};
use crate::reading::search::{Scanned, Search, Stopped};
use crate::response::{BINARY, set, typed};

const BUDGET_MS_MAX: u64 = 10_000;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
    /// `newest` (the default) reads backwards. `start`, an offset, a date and `@MILLISECONDS` read forwards.
    from: Option<String>,
    /// Continues an earlier request with the same parameters.
    cursor: Option<String>,
    partition: Option<i32>,
    /// The exact key. On a topic with `key.index.enable`, a search by key or id reads only the matching records.
    key: Option<String>,
    /// The exact key, or one of the keys of a RocketMQ message.
    message_key: Option<String>,
    /// The id of a message, as `walser message find` shows it.
    id: Option<String>,
    /// Text that the key, the value or a header must contain. Case is ignored.
    contains: Option<String>,
    /// An expression such as `value.user.id == 7 and key ~ "^a"`.
    filter: Option<String>,
    /// Whether to include records of open and aborted transactions.
    #[serde(default)]
    uncommitted: bool,
    /// The default is 50.
    #[schemars(range(min = 1, max = 1000))]
    limit: Option<usize>,
    /// The search stops after about this time. The default is 1000.
    #[schemars(range(max = 10_000))]
    budget_ms: Option<u64>,
    /// The search stops after about this many bytes.
    budget_bytes: Option<usize>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Found {
    records: Vec<Record>,
    scanned: Scanned,
    /// The number of offsets that are not scanned yet.
    remaining: i64,
    stopped: Stopped,
    /// Continues the search. Null when the search has reached the end.
    cursor: Option<String>,
}

pub(crate) async fn many(call: Call, Query(wanted): Query<Wanted>) -> Result<Json<Found>> {
    search(&call, wanted).await.map(Json)
}

/// Reads the record at the partition and offset in the path.
pub(crate) async fn one(call: Call, (): ()) -> Result<Json<Record>> {
    let partition: i32 = call.number("partition")?;
    let offset: i64 = call.number("offset")?;
    let wanted = Wanted {
        from: Some(offset.to_string()),
        partition: Some(partition),
        limit: Some(1),
        budget_ms: Some(0),
        ..Wanted::default()
    };
    let found = search(&call, wanted).await?.records.pop().filter(|it| it.offset == offset);
    found.map(Json).ok_or_else(|| no_such("record at offset", offset))
}

pub(crate) async fn value(call: Call, (): ()) -> Result<Response> {
    let Json(record) = one(call, ()).await?;
    let bytes = decode("value", record.value, record.value_base64)?
        .ok_or_else(|| no_such("value at offset", record.offset))?;
    let mut response = typed(BINARY, bytes.into());
    set(&mut response, "content-disposition", "attachment");
    Ok(response)
}

/// Runs one page of a search in the topic in the path, within its budget of time and bytes, and charges the fetch quota.
async fn search(call: &Call, wanted: Wanted) -> Result<Found> {
    let budget_ms = wanted.budget_ms.unwrap_or(1000);
    if budget_ms > BUDGET_MS_MAX {
        return Err(invalid(format!(
            "budget_ms may be {BUDGET_MS_MAX} at most. Go on with the cursor instead."
        )));
    }

    let filter =
        Filter::new(wanted.key.clone(), wanted.contains.as_deref(), wanted.filter.as_deref())?
            .and_message_key(wanted.message_key.clone());
    let source = Source::of(call, wanted.uncommitted)?;
    let origin = Origin::parse("from", wanted.from.as_deref())?;
    let id = wanted.id.clone().map(|id| Filter::Id(source.topic.name.clone(), id));
    let filter = Filter::All(id.into_iter().chain([filter]).collect());
    let filter = Arc::new(Selector { filter, decoder: call.decoder() });
    let key = || wanted.key.clone().or(wanted.message_key.clone()).map(|key| Term::Key(key.into()));
    let term = wanted.id.clone().map(Term::Id).or_else(key);
    let indexed = if term.is_some() && source.has_key_index() { term } else { None };

    let limit = page::limit(wanted.limit, 50)?;
    let is_backward = origin == Origin::Lookup(END);
    let ranges = ranges(&source, &wanted, origin).await?;

    let slot = call.app.searches.take(call.user(), 1).await;
    let clock = &call.gateway().env().clock;

    // A response counts against the memory for deliveries only once it exists. So no search begins while that memory is full.
    call.gateway().budget().deliveries().until_room().await;
    let began = clock.monotonic();
    let until = Deadline::after(Duration::from_millis(budget_ms));
    let search = Search {
        source,
        filter,
        indexed,
        is_backward,
        limit,
        until,
        bytes_max: wanted.budget_bytes.unwrap_or(usize::MAX),
    };

    let mut outcome = search.run(&call.app, ranges).await?;
    drop(slot);
    outcome.scanned.ms = (clock.monotonic() - began).as_millis().try_into().unwrap_or(u64::MAX);

    // The gateway has charged for what the index has found.
    let unpaid = if search.indexed.is_some() { 0 } else { outcome.scanned.bytes };
    call.agent.pay(QuotaKind::Fetch, unpaid).await;

    let topic_id = search.source.topic.id;
    let edges = outcome
        .rest
        .iter()
        .map(|(partition, rest)| (*partition, if is_backward { rest.end } else { rest.start }));
    Ok(Found {
        cursor: cursor::format(edges).map(|edges| cursor::with_topic_id(topic_id, &edges)),
        remaining: outcome.rest.iter().map(|(_, rest)| rest.end - rest.start).sum(),
        records: outcome.records,
        scanned: outcome.scanned,
        stopped: outcome.stopped,
    })
}

/// The offsets to search in each partition that has some.
async fn ranges(
    source: &Source,
    wanted: &Wanted,
    origin: Origin,
) -> Result<Vec<(i32, Range<i64>)>> {
    let edges = match &wanted.cursor {
        Some(text) => cursor::parse(cursor::positions_in(source.topic.id, text)?)?,
        None => {
            source.locate(&cursor::partitions(&source.topic, wanted.partition)?, origin).await?
        }
    };

    let (starts, ends) = source.bounds(&edges.keys().copied().collect::<Vec<_>>()).await?;
    let ranges = edges.into_iter().zip(starts.into_values().zip(ends.into_values())).map(
        |((partition, edge), (start, end))| {
            (
                partition,
                if origin == Origin::Lookup(END) {
                    start..end.min(edge)
                } else {
                    start.max(edge)..end
                },
            )
        },
    );
    let ranges: Vec<_> = ranges.filter(|it| !it.1.is_empty()).collect();
    cursor::check_count(ranges.len()).map(|()| ranges)
}

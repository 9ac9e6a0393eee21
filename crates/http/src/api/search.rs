//! Reads records: a page of a search, or one by its offset.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use broker::access::QuotaKind;
use client::Isolation;
use env::clock::Deadline;
use gateway::LATEST_TIMESTAMP;
use gateway::finding::SearchTerm;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page;
use crate::call::Call;
use crate::error::{Result, invalid, no_such};
use crate::exchange::{Json, Query};
use crate::reading::cursor::{self, StartPosition};
use crate::reading::fetch::{Direction, TopicReader};
use crate::reading::filter::DecodingFilter;
use crate::reading::filter::tree::Filter;
use crate::reading::record::{Record, from_text_or_base64};
use crate::reading::search::{ScanStats, Search, StopReason};
use crate::response::{BINARY, response_with_type, set_header};

const BUDGET_MS_MAX: u64 = 10_000;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SearchParams {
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

impl SearchParams {
    fn isolation(&self) -> Isolation {
        if self.uncommitted {
            Isolation::ReadUncommitted
        } else {
            Isolation::ReadCommitted
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Found")]
pub(crate) struct SearchResponse {
    records: Vec<Record>,
    scanned: ScanStats,
    /// The number of offsets that are not scanned yet.
    remaining: i64,
    stopped: StopReason,
    /// Continues the search. Null when the search has reached the end.
    cursor: Option<String>,
}

pub(crate) async fn search_records(
    call: Call,
    Query(params): Query<SearchParams>,
) -> Result<Json<SearchResponse>> {
    search_page(&call, params).await.map(Json)
}

/// Reads the record at the partition and offset in the path.
pub(crate) async fn get_record(call: Call, (): ()) -> Result<Json<Record>> {
    let partition: i32 = call.integer_path_param("partition")?;
    let offset: i64 = call.integer_path_param("offset")?;
    let params = SearchParams {
        from: Some(offset.to_string()),
        partition: Some(partition),
        limit: Some(1),
        // Even without a budget, a search looks at one record.
        budget_ms: Some(0),
        ..SearchParams::default()
    };
    // If the offset has no record, the search returns a later one.
    let record = search_page(&call, params)
        .await?
        .records
        .pop()
        .filter(|record| record.offset == offset);
    record
        .map(Json)
        .ok_or_else(|| no_such("record at offset", offset))
}

/// Returns the raw value of the record at the partition and offset in the path, as a download.
pub(crate) async fn download_record_value(call: Call, (): ()) -> Result<Response> {
    let Json(record) = get_record(call, ()).await?;
    let bytes = from_text_or_base64("value", record.value, record.value_base64)?
        .ok_or_else(|| no_such("value at offset", record.offset))?;
    let mut response = response_with_type(BINARY, bytes.into());
    set_header(&mut response, "content-disposition", "attachment");
    Ok(response)
}

/// Runs one page of a search in the topic in the path, within its budget of time and bytes, and
/// charges the fetch quota. A search by key or id uses the topic's key index, if it has one.
async fn search_page(call: &Call, params: SearchParams) -> Result<SearchResponse> {
    let budget_ms = params.budget_ms.unwrap_or(1000);
    if budget_ms > BUDGET_MS_MAX {
        return Err(invalid(format!(
            "budget_ms may be {BUDGET_MS_MAX} at most. Go on with the cursor instead."
        )));
    }

    let filter = Filter::new(
        params.key.clone(),
        params.contains.as_deref(),
        params.filter.as_deref(),
    )?
    .and_message_key(params.message_key.clone());
    let reader = TopicReader::for_path_topic(call, params.isolation())?;
    let start_position = StartPosition::parse("from", params.from.as_deref())?;
    let id = params
        .id
        .clone()
        .map(|id| Filter::Id(reader.topic.name.clone(), id));
    let filter = Filter::All(id.into_iter().chain([filter]).collect());
    let filter = Arc::new(DecodingFilter {
        filter,
        decoder: call.decoder(),
    });
    let key = || {
        params
            .key
            .clone()
            .or(params.message_key.clone())
            .map(|key| SearchTerm::Key(key.into()))
    };
    let term = params.id.clone().map(SearchTerm::Id).or_else(key);
    let index_term = if term.is_some() && reader.has_key_index() {
        term
    } else {
        None
    };

    let limit = page::page_limit(params.limit, 50)?;
    let direction = if start_position == StartPosition::Timestamp(LATEST_TIMESTAMP) {
        Direction::Backward
    } else {
        Direction::Forward
    };
    let ranges = search_ranges(&reader, &params, start_position).await?;

    let permit = call.app.search_permits.acquire(call.user(), 1).await;
    let clock = &call.gateway().env().clock;

    // A response counts against the memory for deliveries only once it exists. So no search begins
    // while that memory is full.
    call.gateway()
        .budget()
        .deliveries()
        .wait_for_free_memory()
        .await;
    let started_at = clock.monotonic();
    let deadline = Deadline::after(Duration::from_millis(budget_ms));
    let search = Search {
        reader,
        filter,
        index_term,
        direction,
        limit,
        deadline,
        bytes_max: params.budget_bytes.unwrap_or(usize::MAX),
    };

    let mut outcome = search.run(&call.app, ranges).await?;
    drop(permit);
    outcome.scanned.ms = (clock.monotonic() - started_at)
        .as_millis()
        .try_into()
        .unwrap_or(u64::MAX);

    // The gateway has already charged for what the index has found.
    let uncharged_bytes = if search.index_term.is_some() {
        0
    } else {
        outcome.scanned.bytes
    };
    call.agent
        .charge_quota_and_wait(QuotaKind::Fetch, uncharged_bytes)
        .await;

    let topic_id = search.reader.topic.id;
    let next_offsets = outcome
        .unread
        .iter()
        .map(|(partition, unread)| match direction {
            Direction::Forward => (*partition, unread.start),
            Direction::Backward => (*partition, unread.end),
        });
    Ok(SearchResponse {
        cursor: cursor::format_positions(next_offsets)
            .map(|next_offsets| cursor::with_topic_id(topic_id, &next_offsets)),
        remaining: outcome
            .unread
            .iter()
            .map(|(_, unread)| unread.end - unread.start)
            .sum(),
        records: outcome.records,
        scanned: outcome.scanned,
        stopped: outcome.stopped,
    })
}

/// The offset range to search in each partition, without the empty ones. It begins at the request's
/// cursor, or else at `start_position`. A search from the end goes backwards, so there that offset
/// is the end of the range.
async fn search_ranges(
    reader: &TopicReader,
    params: &SearchParams,
    start_position: StartPosition,
) -> Result<Vec<(i32, Range<i64>)>> {
    let from_offsets = match &params.cursor {
        Some(text) => cursor::parse_positions(cursor::positions_for_topic(reader.topic.id, text)?)?,
        None => {
            reader
                .resolve_offsets(
                    &cursor::partition_indexes(&reader.topic, params.partition)?,
                    start_position,
                )
                .await?
        }
    };

    let (starts, ends) = reader
        .bounds(&from_offsets.keys().copied().collect::<Vec<_>>())
        .await?;
    let ranges = from_offsets
        .into_iter()
        .zip(starts.into_values().zip(ends.into_values()))
        .map(|((partition, from_offset), (start, end))| {
            (
                partition,
                if start_position == StartPosition::Timestamp(LATEST_TIMESTAMP) {
                    start..end.min(from_offset)
                } else {
                    start.max(from_offset)..end
                },
            )
        });
    let ranges: Vec<_> = ranges.filter(|(_, range)| !range.is_empty()).collect();
    cursor::check_partition_count(ranges.len()).map(|()| ranges)
}

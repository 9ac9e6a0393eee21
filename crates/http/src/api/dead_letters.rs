//! Dead letters: counted by error, listed, redriven and discarded.
//!
//! A request works for about a second and returns a cursor. The cursor keeps the ends that the
//! first request saw, so records that fail again do not keep a redrive running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use client::TopicPartition;
use dead_letters::{LEDGER_TOPIC, PartitionRange};
use env::clock::Deadline;
use gateway::DeadLetterCursor;
use gateway::admin::DeadLetterAction;
use records::Offset;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page;
use crate::call::Call;
use crate::error::{Result, invalid};
use crate::exchange::{Json, Query};
use crate::fair_semaphore::FairPermit;
use crate::limits::{FOUND_BYTES_MAX, PAGE_MAX};
use crate::reading::cursor;
use crate::reading::record::Record;

const SCAN_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadLetterQuery {
    /// Text that the failure reason must contain.
    reason: Option<String>,
    group: Option<String>,
    /// The topic of the record that failed.
    source: Option<String>,
    #[schemars(range(min = 1, max = 1000))]
    limit: Option<usize>,
    cursor: Option<String>,
}

/// Selects open dead letters. An empty object selects all.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Selection {
    /// Text that the failure reason must contain.
    reason: Option<String>,
    group: Option<String>,
    source: Option<String>,
    #[schemars(with = "Option<Vec<LetterId>>")]
    letters: Option<BTreeSet<LetterId>>,
    /// Redrives to this topic instead of the source.
    to: Option<String>,
    #[serde(default)]
    dry_run: bool,
    cursor: Option<String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct LetterId {
    partition: i32,
    offset: i64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct LetterErrors {
    errors: Vec<LetterError>,
    /// If the cursor is not null, repeat the request with it and add up the counts.
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct LetterError {
    reason: Option<String>,
    group: Option<String>,
    source: Arc<str>,
    letters: u64,
    oldest: i64,
    newest: i64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct LetterPage {
    items: Vec<DeadLetterView>,
    cursor: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Letter")]
struct DeadLetterView {
    partition: i32,
    offset: i64,
    timestamp: i64,
    group: Option<String>,
    reason: Option<String>,
    deliveries: Option<u32>,
    source: Arc<str>,
    source_partition: i32,
    source_offset: i64,
    /// Null if the record is deleted, or if the caller may not read it.
    record: Option<Record>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Settled")]
pub(crate) struct SettleResponse {
    settled: u64,
    /// Dead letters that stay open, because their record or its partition is deleted, or because their stated source may be false.
    skipped: u64,
    /// Dead letters that are not processed yet.
    remaining: u64,
    /// Repeat the request with this cursor until it is null.
    cursor: Option<String>,
    /// The cursor at which this request began. After a dry run, begin with it to leave out the dead letters that have arrived since.
    first_cursor: Option<String>,
}

/// One request's scan of the open dead letters of a topic: those that are neither redriven nor
/// discarded.
struct DeadLetterScan<'a> {
    call: &'a Call,
    topic_id: broker::TopicId,
    query: DeadLetterQuery,
    reader: DeadLetterCursor<'a>,
    /// Set by the first dead letter, so that every request makes progress.
    deadline: Option<Deadline>,
    /// The size of the selected dead letters and their records.
    bytes: usize,
    search_permit: Option<FairPermit>,
}

impl<'a> DeadLetterScan<'a> {
    /// Starts a scan of a dead-letter topic, limited to the offsets that the query's cursor has
    /// left. A cursor has the start offsets and the end offsets, separated by `~`. Waits for a
    /// permit first, because concurrent searches are limited.
    async fn open(
        call: &'a Call,
        topic: &'a TopicImage,
        query: DeadLetterQuery,
    ) -> Result<DeadLetterScan<'a>> {
        cursor::check_partition_count(topic.partitions.len())?;
        let positions = query
            .cursor
            .as_deref()
            .map(|text| cursor::positions_for_topic(topic.id, text));
        let remaining = match positions
            .transpose()?
            .map(|positions| positions.split_once('~').unwrap_or_default())
        {
            Some((starts, ends)) => Some((
                cursor::parse_positions(starts)?,
                cursor::parse_positions(ends)?,
            )),
            None => None,
        };
        let limit_to_cursor = move |(topic_partition, retained): PartitionRange| {
            let Some((starts, ends)) = &remaining else {
                return Some((topic_partition, retained));
            };
            // A partition that the cursor lacks is finished.
            let start = Offset(*starts.get(&topic_partition.partition)?);
            let end = Offset(*ends.get(&topic_partition.partition)?);
            Some((
                topic_partition,
                retained.start.max(start)..retained.end.min(end),
            ))
        };
        let search_permit = Some(call.app.search_permits.acquire(call.user(), 1).await);
        let reader = call.agent.open_dead_letters(topic, limit_to_cursor).await?;
        Ok(DeadLetterScan {
            call,
            topic_id: topic.id,
            query,
            reader,
            deadline: None,
            bytes: 0,
            search_permit,
        })
    }

    /// The next dead letter that matches the query and is neither redriven nor discarded. `None` at
    /// the end of the topic, or once the request's budget of time or bytes is used up.
    async fn next(&mut self) -> gateway::Result<Option<dead_letters::DeadLetter>> {
        let DeadLetterQuery {
            reason,
            group,
            source,
            ..
        } = &self.query;
        while self.bytes < FOUND_BYTES_MAX && !self.deadline.is_some_and(Deadline::has_passed) {
            let Some(dead_letter) = self.reader.read().await? else {
                break;
            };
            self.deadline
                .get_or_insert_with(|| Deadline::after(SCAN_TIME_MAX));
            if let Some(dead_letter) = dead_letter.filter(|dead_letter| !dead_letter.is_settled)
                && reason.as_ref().is_none_or(|text| {
                    dead_letter
                        .reason
                        .as_deref()
                        .unwrap_or_default()
                        .contains(text)
                })
                && (group.is_none() || *group == dead_letter.group)
                && source
                    .as_deref()
                    .is_none_or(|topic| *topic == *dead_letter.source.topic)
            {
                self.bytes += dead_letter
                    .record
                    .headers
                    .iter()
                    .filter_map(|header| Some(header.value.as_ref()?.len()))
                    .sum::<usize>();
                return Ok(Some(dead_letter));
            }
        }
        Ok(None)
    }

    /// Releases the search permit, and charges the fetch quota, which may sleep. Returns the cursor
    /// for the next request, or `None` if nothing is left.
    async fn finish(mut self) -> Option<String> {
        self.search_permit = None;
        self.call
            .agent
            .charge_quota_and_wait(QuotaKind::Fetch, self.bytes)
            .await;
        self.cursor()
    }

    /// The cursor for the offsets that are not read yet, as `TOPIC_ID/STARTS~ENDS`. `None` if
    /// nothing is left.
    fn cursor(&self) -> Option<String> {
        let (unread, _) = self.reader.remaining();
        let starts = cursor::format_positions(
            unread
                .iter()
                .map(|(topic_partition, range)| (topic_partition.partition, range.start.0)),
        )?;
        let ends = cursor::format_positions(
            unread
                .iter()
                .map(|(topic_partition, range)| (topic_partition.partition, range.end.0)),
        )?;
        Some(cursor::with_topic_id(
            self.topic_id,
            &format!("{starts}~{ends}"),
        ))
    }
}

/// Counts the dead letters that are neither redriven nor discarded, by reason, group and source
/// topic, the most frequent first. Each count has the oldest and the newest timestamp. The response
/// has a cursor if the scan is not finished.
pub(crate) async fn count_dead_letter_errors(
    call: Call,
    Query(query): Query<DeadLetterQuery>,
) -> Result<Json<LetterErrors>> {
    let limit = page::page_limit(query.limit, PAGE_MAX)?;
    let mut counts = BTreeMap::new();
    let topic = call.path_topic()?;
    let mut scan = DeadLetterScan::open(&call, &topic, query).await?;
    while counts.len() < limit
        && let Some(dead_letter) = scan.next().await?
    {
        let timestamp = dead_letter.record.timestamp.0;
        let key = (
            dead_letter.reason,
            dead_letter.group,
            dead_letter.source.topic,
        );
        let (count, oldest, newest) = counts.entry(key).or_insert((0, timestamp, timestamp));
        *count += 1;
        *oldest = timestamp.min(*oldest);
        *newest = timestamp.max(*newest);
    }

    let to_error = |((reason, group, source), (letters, oldest, newest))| LetterError {
        reason,
        group,
        source,
        letters,
        oldest,
        newest,
    };
    let mut errors: Vec<_> = counts.into_iter().map(to_error).collect();
    errors.sort_by_key(|error| std::cmp::Reverse(error.letters));
    Ok(Json(LetterErrors {
        errors,
        cursor: scan.finish().await,
    }))
}

/// Counts a group's dead letters that are neither redriven nor discarded, by the partition that
/// they come from. The bool says whether the scan reached the end within its budget.
pub(super) async fn count_by_source(
    call: &Call,
    topic: &TopicImage,
    group: &str,
) -> Result<(BTreeMap<TopicPartition, u64>, bool)> {
    let query = DeadLetterQuery {
        group: Some(group.to_owned()),
        ..DeadLetterQuery::default()
    };
    let mut scan = DeadLetterScan::open(call, topic, query).await?;
    let mut counts = BTreeMap::new();
    while let Some(dead_letter) = scan.next().await? {
        *counts.entry(dead_letter.source).or_default() += 1;
    }
    Ok((counts, scan.finish().await.is_none()))
}

/// Lists one page of the dead letters that are neither redriven nor discarded, each with its
/// original record.
pub(crate) async fn list_dead_letters(
    call: Call,
    Query(query): Query<DeadLetterQuery>,
) -> Result<Json<LetterPage>> {
    let limit = page::page_limit(query.limit, 50)?;
    let mut items = Vec::new();
    let topic = call.path_topic()?;
    let mut scan = DeadLetterScan::open(&call, &topic, query).await?;
    while items.len() < limit
        && let Some(dead_letter) = scan.next().await?
    {
        let record = scan
            .reader
            .original_record(&dead_letter)
            .await?
            .as_ref()
            .map(Record::from_consumed);
        scan.bytes += record.as_ref().map_or(0, Record::memory_size);
        items.push(DeadLetterView {
            partition: dead_letter.record.partition,
            offset: dead_letter.record.offset.0,
            timestamp: dead_letter.record.timestamp.0,
            group: dead_letter.group,
            reason: dead_letter.reason,
            deliveries: dead_letter.delivery_count,
            source: dead_letter.source.topic,
            source_partition: dead_letter.source.partition,
            source_offset: dead_letter.source_offset.0,
            record,
        });
    }
    Ok(Json(LetterPage {
        items,
        cursor: scan.finish().await,
    }))
}

/// Sends the records of the selected dead letters to their source topics again, or to the topic
/// `to`.
pub(crate) async fn redrive_dead_letters(
    call: Call,
    Json(mut selection): Json<Selection>,
) -> Result<Json<SettleResponse>> {
    let target_topic = selection.to.take();
    if let Some(topic) = &target_topic {
        call.require(Action::Write, Resource::topic(topic))?;
        // Fails if the topic does not exist.
        call.find_topic(topic)?;
    }
    settle_exclusively(call, selection, DeadLetterAction::Redrive(target_topic)).await
}

pub(crate) async fn discard_dead_letters(
    call: Call,
    Json(selection): Json<Selection>,
) -> Result<Json<SettleResponse>> {
    if selection.to.is_some() {
        return Err(invalid(
            "Discarded dead letters go nowhere. Leave out 'to', or redrive them.",
        ));
    }
    settle_exclusively(call, selection, DeadLetterAction::Discard).await
}

/// Redrives or discards the selected dead letters while no other request does so on the same topic.
/// It runs in a task of its own, so it finishes even if the client disconnects.
async fn settle_exclusively(
    call: Call,
    selection: Selection,
    action: DeadLetterAction,
) -> Result<Json<SettleResponse>> {
    let task = env::spawn(async move {
        let is_dry_run = selection.dry_run;
        let settling = Box::pin(settle(&call, selection, action.borrowed()));
        // A dry run changes nothing, so it need not exclude others.
        if is_dry_run {
            return settling.await;
        }
        let topic = call.path_topic()?;
        call.agent.with_redrive_lease(&topic, settling).await?
    });
    task.await
        .map_err(|_| crate::error::internal("the node is stopping"))?
}

/// Redrives or discards ("settles") the selected dead letters, as many as one request's budget
/// allows. The caller has to be allowed to write to the ledger, the internal topic that records
/// which ones are settled.
async fn settle(
    call: &Call,
    selection: Selection,
    action: dead_letters::SettleAction<'_>,
) -> Result<Json<SettleResponse>> {
    call.require(Action::Write, Resource::topic(LEDGER_TOPIC))?;
    let Selection {
        reason,
        group,
        source,
        letters: selected_ids,
        dry_run,
        cursor,
        ..
    } = selection;
    let topic = call.path_topic()?;
    let mut scan = DeadLetterScan::open(
        call,
        &topic,
        DeadLetterQuery {
            reason,
            group,
            source,
            limit: None,
            cursor,
        },
    )
    .await?;
    let first_cursor = scan.cursor();
    scan.reader
        .begin_settlement(
            action,
            broker::admin::ExecutionMode::from_dry_run_flag(dry_run),
        )
        .await?;

    let settle_selected = async {
        while let Some(dead_letter) = scan.next().await? {
            let id = LetterId {
                partition: dead_letter.record.partition,
                offset: dead_letter.record.offset.0,
            };
            if selected_ids.as_ref().is_none_or(|ids| ids.contains(&id)) {
                scan.reader.settle(dead_letter).await?;
            }
        }
        Ok(())
    };

    let result: gateway::Result<()> = settle_selected.await;
    // What was settled before a failure is saved too.
    let (counts, failure) = scan.reader.save_settlement(result.err()).await;
    failure.map_or(Ok(()), Err)?;
    let settled = counts.settled;
    // Without the broker's stamp, the source that a dead letter states may be false.
    let skipped = counts.skipped + counts.unstamped;
    let (_, remaining) = scan.reader.remaining();
    Ok(Json(SettleResponse {
        settled,
        skipped,
        remaining,
        first_cursor,
        cursor: scan.finish().await,
    }))
}

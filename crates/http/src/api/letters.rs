//! Dead letters: counted by error, listed, redriven and discarded.
//!
//! A request works for about a second and returns a cursor. The cursor keeps the ends that the first request saw,
//! so records that fail again do not keep a redrive running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use client::TopicPartition;
use dead_letters::{Extent, LEDGER};
use env::clock::Deadline;
use gateway::DeadLetterCursor;
use gateway::admin::LetterAction;
use records::Offset;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::page;
use crate::call::Call;
use crate::error::{Result, invalid};
use crate::exchange::{Json, Query};
use crate::limits::{FOUND_BYTES_MAX, PAGE_MAX};
use crate::reading::cursor;
use crate::reading::record::Record;
use crate::slots::Slot;

const BUDGET: Duration = Duration::from_secs(1);

#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wanted {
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
pub(crate) struct Settled {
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

/// One request's scan of the open dead letters of a topic.
struct LetterScan<'a> {
    call: &'a Call,
    topic_id: broker::TopicId,
    wanted: Wanted,
    letters: DeadLetterCursor<'a>,
    /// Set by the first letter, so that every request makes progress.
    until: Option<Deadline>,
    /// The size of the selected letters and their records.
    bytes: usize,
    place: Option<Slot>,
}

impl<'a> LetterScan<'a> {
    /// Opens the dead-letter topic, limited to the offsets that the query's cursor has left. Waits for a search slot first.
    async fn open(call: &'a Call, topic: &'a TopicImage, wanted: Wanted) -> Result<LetterScan<'a>> {
        cursor::check_count(topic.partitions.len())?;
        let positions = wanted.cursor.as_deref().map(|text| cursor::positions_in(topic.id, text));
        let rest = match positions.transpose()?.map(|it| it.split_once('~').unwrap_or_default()) {
            Some((starts, ends)) => Some((cursor::parse(starts)?, cursor::parse(ends)?)),
            None => None,
        };
        let narrow = move |(place, held): Extent| {
            let Some((starts, ends)) = &rest else { return Some((place, held)) };
            let start = Offset(*starts.get(&place.partition)?);
            let end = Offset(*ends.get(&place.partition)?);
            Some((place, held.start.max(start)..held.end.min(end)))
        };
        let place = Some(call.app.searches.take(call.user(), 1).await);
        let letters = call.agent.letters(topic, narrow).await?;
        Ok(LetterScan { call, topic_id: topic.id, wanted, letters, until: None, bytes: 0, place })
    }

    /// The next open dead letter that matches the query. `None` at the end of the topic, or of the budget of time and bytes.
    async fn next(&mut self) -> gateway::Result<Option<dead_letters::DeadLetter>> {
        let Wanted { reason, group, source, .. } = &self.wanted;
        while self.bytes < FOUND_BYTES_MAX && !self.until.is_some_and(Deadline::has_passed) {
            let Some(letter) = self.letters.read().await? else { break };
            self.until.get_or_insert_with(|| Deadline::after(BUDGET));
            if let Some(letter) = letter.filter(|it| !it.is_settled)
                && reason
                    .as_ref()
                    .is_none_or(|text| letter.reason.as_deref().unwrap_or_default().contains(text))
                && (group.is_none() || *group == letter.group)
                && source.as_deref().is_none_or(|it| *it == *letter.source.topic)
            {
                self.bytes += letter
                    .record
                    .headers
                    .iter()
                    .filter_map(|it| Some(it.value.as_ref()?.len()))
                    .sum::<usize>();
                return Ok(Some(letter));
            }
        }
        Ok(None)
    }

    /// Frees the search slot, and charges the fetch quota. Returns the cursor for the next request, or `None` if nothing is left.
    async fn finish(mut self) -> Option<String> {
        self.place = None;
        self.call.agent.pay(QuotaKind::Fetch, self.bytes).await;
        self.cursor()
    }

    /// The cursor for the offsets that are not read yet, or `None` if nothing is left.
    fn cursor(&self) -> Option<String> {
        let rest = self.letters.rest().0;
        let starts =
            cursor::format(rest.iter().map(|(place, range)| (place.partition, range.start.0)))?;
        let ends =
            cursor::format(rest.iter().map(|(place, range)| (place.partition, range.end.0)))?;
        Some(cursor::with_topic_id(self.topic_id, &format!("{starts}~{ends}")))
    }
}

/// Counts the open dead letters by reason, group and source topic, the most frequent first.
pub(crate) async fn errors(call: Call, Query(wanted): Query<Wanted>) -> Result<Json<LetterErrors>> {
    let limit = page::limit(wanted.limit, PAGE_MAX)?;
    let mut counts = BTreeMap::new();
    let topic = call.topic()?;
    let mut scan = LetterScan::open(&call, &topic, wanted).await?;
    while counts.len() < limit
        && let Some(letter) = scan.next().await?
    {
        let at = letter.record.timestamp.0;
        let count =
            counts.entry((letter.reason, letter.group, letter.source.topic)).or_insert((0, at, at));
        *count = (count.0 + 1, count.1.min(at), count.2.max(at));
    }

    let error = |((reason, group, source), (letters, oldest, newest))| LetterError {
        reason,
        group,
        source,
        letters,
        oldest,
        newest,
    };
    let mut errors: Vec<_> = counts.into_iter().map(error).collect();
    errors.sort_by_key(|it| std::cmp::Reverse(it.letters));
    Ok(Json(LetterErrors { errors, cursor: scan.finish().await }))
}

/// A group's open letters by the partition that they come from, and whether the budget was enough for all.
pub(super) async fn count_by_source(
    call: &Call,
    topic: &TopicImage,
    group: &str,
) -> Result<(BTreeMap<TopicPartition, u64>, bool)> {
    let wanted = Wanted { group: Some(group.to_owned()), ..Wanted::default() };
    let mut scan = LetterScan::open(call, topic, wanted).await?;
    let mut counts = BTreeMap::new();
    while let Some(letter) = scan.next().await? {
        *counts.entry(letter.source).or_default() += 1;
    }
    Ok((counts, scan.finish().await.is_none()))
}

/// Lists one page of open dead letters, each with its original record.
pub(crate) async fn list(call: Call, Query(wanted): Query<Wanted>) -> Result<Json<LetterPage>> {
    let limit = page::limit(wanted.limit, 50)?;
    let mut items = Vec::new();
    let topic = call.topic()?;
    let mut scan = LetterScan::open(&call, &topic, wanted).await?;
    while items.len() < limit
        && let Some(letter) = scan.next().await?
    {
        let record = scan.letters.original(&letter).await?.as_ref().map(Record::of);
        scan.bytes += record.as_ref().map_or(0, Record::cost);
        items.push(DeadLetterView {
            partition: letter.record.partition,
            offset: letter.record.offset.0,
            timestamp: letter.record.timestamp.0,
            group: letter.group,
            reason: letter.reason,
            deliveries: letter.deliveries,
            source: letter.source.topic,
            source_partition: letter.source.partition,
            source_offset: letter.source_offset.0,
            record,
        });
    }
    Ok(Json(LetterPage { items, cursor: scan.finish().await }))
}

/// Sends the records of the selected dead letters to their source topics again, or to the topic `to`.
pub(crate) async fn redrive(
    call: Call,
    Json(mut selection): Json<Selection>,
) -> Result<Json<Settled>> {
    let to = selection.to.take();
    if let Some(topic) = &to {
        call.require(Action::Write, Resource::topic(topic))?;
        call.topic_named(topic)?;
    }
    settle_in_turn(call, selection, LetterAction::Redrive(to)).await
}

pub(crate) async fn discard(call: Call, Json(selection): Json<Selection>) -> Result<Json<Settled>> {
    if selection.to.is_some() {
        return Err(invalid("Discarded dead letters go nowhere. Leave out 'to', or redrive them."));
    }
    settle_in_turn(call, selection, LetterAction::Discard).await
}

/// Runs [`settle`] as one turn, which goes on if the client leaves.
async fn settle_in_turn(
    call: Call,
    selection: Selection,
    action: LetterAction,
) -> Result<Json<Settled>> {
    let turn = env::spawn(async move {
        let is_dry_run = selection.dry_run;
        let settling = Box::pin(settle(&call, selection, action.borrowed()));
        if is_dry_run {
            return settling.await;
        }
        let topic = call.topic()?;
        call.agent.in_turn(&topic, settling).await?
    });
    turn.await.map_err(|_| crate::error::internal("the node is stopping"))?
}

/// Redrives or discards the selected dead letters, as many as one request's budget allows.
async fn settle(
    call: &Call,
    selection: Selection,
    action: dead_letters::Action<'_>,
) -> Result<Json<Settled>> {
    call.require(Action::Write, Resource::topic(LEDGER))?;
    let Selection { reason, group, source, letters, dry_run, cursor, .. } = selection;
    let topic = call.topic()?;
    let mut scan =
        LetterScan::open(call, &topic, Wanted { reason, group, source, limit: None, cursor })
            .await?;
    let first_cursor = scan.cursor();
    scan.letters.begin(action, broker::admin::Mode::of_flag(dry_run)).await?;

    let taking = async {
        while let Some(letter) = scan.next().await? {
            let id =
                LetterId { partition: letter.record.partition, offset: letter.record.offset.0 };
            if letters.as_ref().is_none_or(|chosen| chosen.contains(&id)) {
                scan.letters.take(letter).await?;
            }
        }
        Ok(())
    };

    let taken: gateway::Result<()> = taking.await;
    let (counts, failure) = scan.letters.save(taken.err()).await;
    failure.map_or(Ok(()), Err)?;
    let (settled, skipped) = (counts.settled, counts.skipped + counts.unstamped);
    let remaining = scan.letters.rest().1;
    Ok(Json(Settled { settled, skipped, remaining, first_cursor, cursor: scan.finish().await }))
}

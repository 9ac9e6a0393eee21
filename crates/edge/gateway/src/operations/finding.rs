//! Finds records by key or id. A search is a series of short steps at the leaders, so it follows a
//! failover, ends with its caller, and is charged to the quota for each step.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use broker::search::SEARCH_STEP_BYTES_MAX;
use env::clock::timeout;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};

use crate::agent::Agent;
use crate::error::{Kind, Result};
use crate::finding::{
    FindRequest, SearchPage, SearchQuery, SearchRange, SearchResult, SearchStep, SearchTerm,
};
use crate::limits::CALL_TIME_MAX;
use crate::stored::StoredRecord;

/// The partitions that one search reads at a time. Consumers need the other threads that read from
/// disks.
const CONCURRENT_STEPS_MAX: usize = 8;

/// A response takes no further record once it has this size.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// The most records in a response.
const RESPONSE_RECORDS_MAX: usize = 10_000;

fn total_record_bytes(messages: &[StoredRecord]) -> usize {
    messages.iter().map(|message| message.record.len()).sum()
}

impl Agent {
    /// Whether the topic has a key index, so that a search by key or id need not scan it.
    #[must_use]
    pub fn has_key_index(&self, topic: &TopicImage) -> bool {
        let config = self.gateway.topic_config(topic.id);
        config.is_some_and(|config| config.log.key_index.is_some())
    }

    /// Searches all partitions of a topic by key or id. Without a key index it scans them, the
    /// newest records first.
    ///
    /// Each partition contributes the matches with its highest offsets. An error in a partition
    /// fails the search only if nothing was found.
    #[env::boxed]
    pub async fn search(
        &self,
        topic: &TopicImage,
        query: &SearchQuery,
        timeout: Duration,
    ) -> Result<SearchResult> {
        self.require_search(topic)?;
        let timeout = self.wait_for_quota(QuotaKind::Fetch, timeout).await?;
        let deadline = self.gateway.router.now().saturating_add(timeout);
        let backward_range = |partition, offsets| SearchRange {
            partition,
            offsets,
            is_backward: true,
            is_uncommitted: false,
        };

        let partitions = (0..).take(topic.partitions.len());
        if !self.has_key_index(topic) {
            // A derived id encodes its partition and offset, which spares the scan.
            let encoded_positions = partitions.clone().filter_map(|partition| {
                let offset = query.term.encoded_offset(&topic.name, partition)?;
                Some(backward_range(partition, offset..offset + 1))
            });
            let result = self
                .search_newest(topic, query, encoded_positions.collect(), deadline)
                .await?;
            if !result.messages.is_empty() {
                return Ok(result);
            }
        }

        let full_ranges =
            Vec::from_iter(partitions.map(|partition| backward_range(partition, 0..i64::MAX)));
        if let SearchTerm::Any(text) = &query.term
            && self.has_key_index(topic)
        {
            // The index finds keys and message ids. Only other ids need the scan.
            for term in [
                SearchTerm::Key(text.clone().into()),
                SearchTerm::Id(text.clone()),
            ] {
                let query = SearchQuery {
                    term,
                    ..query.clone()
                };
                let result = self
                    .search_newest(topic, &query, full_ranges.clone(), deadline)
                    .await?;
                if !result.messages.is_empty() {
                    return Ok(result);
                }
            }
        }
        self.search_newest(topic, query, full_ranges, deadline)
            .await
    }

    /// Searches `ranges` for the newest matches until `deadline`. Fails only if a partition fails
    /// and nothing is found.
    ///
    /// The partitions are searched round-robin, one step at a time, so that each has contributed
    /// its newest records by the deadline.
    async fn search_newest(
        &self,
        topic: &TopicImage,
        query: &SearchQuery,
        ranges: Vec<SearchRange>,
        deadline: Duration,
    ) -> Result<SearchResult> {
        let max_count = query.count.min(RESPONSE_RECORDS_MAX);
        let mut pending_ranges: VecDeque<_> =
            ranges.into_iter().map(|range| (range, max_count)).collect();
        let mut running_steps = FuturesUnordered::new();
        let mut last_error = None;
        let mut messages = Vec::new();
        let mut is_complete = true;
        loop {
            while running_steps.len() < CONCURRENT_STEPS_MAX
                && let Some((next_range, missing_count)) = pending_ranges.pop_front()
            {
                let query = SearchQuery {
                    count: missing_count,
                    ..query.clone()
                };
                running_steps.push(async move {
                    (
                        self.run_search_step(topic, query, next_range, deadline)
                            .await,
                        missing_count,
                    )
                });
            }

            let remaining_time = deadline.saturating_sub(self.gateway.router.now());
            let next = timeout(remaining_time, running_steps.next()).await;
            let Some((outcome, missing_count)) = next.flatten() else {
                break;
            };
            match outcome {
                Ok(page) => {
                    let missing_count = missing_count.saturating_sub(page.messages.len());
                    if missing_count > 0 {
                        pending_ranges
                            .extend(page.rest.into_iter().map(|range| (range, missing_count)));
                    }
                    messages.extend(page.messages);
                    is_complete &= keep_newest(&mut messages, max_count);
                }
                Err(error) if error.is(Kind::TimedOut) => is_complete = false,
                Err(error) => last_error = Some(error),
            }

            if remaining_time.is_zero() {
                break;
            }
        }

        is_complete &=
            pending_ranges.is_empty() && running_steps.is_empty() && last_error.is_none();
        // The result is also incomplete if `RESPONSE_RECORDS_MAX` has lowered the requested count,
        // and was reached.
        is_complete &= query.count == max_count || messages.len() < max_count;
        match last_error {
            Some(error) if messages.is_empty() => Err(error),
            _ => Ok(SearchResult {
                messages,
                is_complete,
            }),
        }
    }

    /// Searches `ranges` of a topic's partitions by key or id, and returns one page of matches with
    /// the ranges that remain.
    ///
    /// Each range gets one step: a read of limited size at the partition's leader, which returns at
    /// most `query.count` records. It stops early once the page is full.
    #[env::boxed]
    pub async fn search_page(
        &self,
        topic: &TopicImage,
        query: &SearchQuery,
        ranges: Vec<SearchRange>,
    ) -> Result<SearchPage> {
        self.require_search(topic)?;
        let partition_exists = |range: &SearchRange| topic.partition(range.partition).is_some();
        let are_ranges_valid =
            ranges.len() <= topic.partitions.len() && ranges.iter().all(partition_exists);
        Kind::Invalid.ensure(are_ranges_valid, "the topic has no such partition")?;

        let deadline = self.gateway.router.now() + CALL_TIME_MAX;
        let steps = stream::iter(ranges.clone());
        let mut steps = steps
            .map(|range| self.run_search_step(topic, query.clone(), range, deadline))
            .buffered(CONCURRENT_STEPS_MAX);
        let mut merged = SearchPage::default();
        let mut completed_steps = 0;
        let mut bytes = 0;
        while bytes < RESPONSE_BYTES_MAX
            && merged.messages.len() < RESPONSE_RECORDS_MAX
            && let Some(page) = steps.next().await
        {
            let page = page?;
            completed_steps += 1;
            bytes += total_record_bytes(&page.messages);
            merged.messages.extend(page.messages);
            merged.rest.extend(page.rest);
        }

        merged.rest.extend(ranges.into_iter().skip(completed_steps));
        Ok(merged)
    }

    fn require_search(&self, topic: &TopicImage) -> Result<()> {
        self.require(Action::Read, Resource::topic(&topic.name))
    }

    /// Searches a part of `range` by key or id at the partition's leader, which reads a limited
    /// number of bytes. Charges the fetch quota, and returns the matches and the remaining range.
    async fn run_search_step(
        &self,
        topic: &TopicImage,
        query: SearchQuery,
        mut range: SearchRange,
        deadline: Duration,
    ) -> Result<SearchPage> {
        let router = &self.gateway.router;
        let topic_partition = (topic.name.clone(), range.partition);
        // Wait for the quota that earlier steps have used before this step, so that no match is
        // delayed by it.
        self.charge_quota_and_wait(QuotaKind::Fetch, 0).await;

        let request = SearchStep {
            topic: (topic.name.clone(), topic.id),
            range: range.clone(),
            query,
        };
        let deadlines = router.deadlines_after(deadline.saturating_sub(router.now()));
        let response = router
            .call_leader(&topic_partition, &request, deadlines)
            .await?;
        // `is_early` says that the leader has stopped at its byte limit. Those bytes are charged
        // even if few matched.
        let scanned_bytes = if response.is_early {
            SEARCH_STEP_BYTES_MAX
        } else {
            0
        };
        self.charge_quota(
            QuotaKind::Fetch,
            total_record_bytes(&response.messages).max(scanned_bytes),
        );
        if range.is_backward {
            range.offsets.end = response.offset;
        } else {
            range.offsets.start = response.offset;
        }

        let rest = if range.offsets.is_empty() {
            Vec::new()
        } else {
            vec![range]
        };
        Ok(SearchPage {
            messages: response.messages,
            rest,
        })
    }

    /// Serves the command line's search by key or id with one page. `sought` is the query, and
    /// `stretches` are the offset ranges to search. `None` if the topic has no key index.
    pub(crate) async fn handle_find_request(
        &self,
        request: FindRequest,
    ) -> Result<Option<SearchPage>> {
        self.require(Action::Read, Resource::topic(&request.topic))?;
        let topic = self.gateway.topic(&request.topic)?;
        if self.has_key_index(&topic) {
            self.search_page(&topic, &request.sought, request.stretches)
                .await
                .map(Some)
        } else {
            Ok(None)
        }
    }
}

/// Sorts the messages newest first, and truncates them to `max_count` and to `RESPONSE_BYTES_MAX`.
/// Returns false if the byte limit dropped any.
fn keep_newest(messages: &mut Vec<StoredRecord>, max_count: usize) -> bool {
    messages.sort_by_key(|message| Reverse((message.timestamp, message.offset, message.partition)));
    messages.truncate(max_count);
    let len_before = messages.len();
    let mut bytes = 0;
    messages.retain(|message| {
        let is_below_limit = bytes < RESPONSE_BYTES_MAX;
        bytes += message.record.len();
        is_below_limit
    });
    messages.len() == len_before
}

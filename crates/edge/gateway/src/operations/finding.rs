//! Finds records by key or id. A search is a series of short steps at the leaders, so it follows a failover, ends with its
//! caller, and pays for each step.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use broker::TopicImage;
use broker::access::{Action, QuotaKind, Resource};
use broker::search::STEP_BYTES;
use env::clock::timeout;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};

use crate::agent::Agent;
use crate::error::{Kind, Result};
use crate::finding::{FindRequest, Page, SearchQuery, SearchRange, SearchResult, SearchStep, Term};
use crate::limits::CALL_TIME_MAX;
use crate::stored::Stored;

/// The partitions that one search reads at a time. Consumers need the other threads that read from disks.
const STEPS_AT_ONCE: usize = 8;

/// An answer takes no further record once it has this size.
const ANSWER_BYTES: usize = 4 << 20;

/// The most records in an answer.
const ANSWER_RECORDS_MAX: usize = 10_000;

fn size_of_all(messages: &[Stored]) -> usize {
    messages.iter().map(|it| it.record.len()).sum()
}

impl Agent {
    /// Whether a search by key or id need not read the topic.
    #[must_use]
    pub fn has_key_index(&self, topic: &TopicImage) -> bool {
        let config = self.gateway.topic_config(topic.id);
        config.is_some_and(|it| it.log.key_index.is_some())
    }

    /// Searches all partitions of a topic. Without an index it reads them, the newest records first.
    ///
    /// Each partition contributes the matches with its highest offsets. It fails only if it has found nothing.
    #[env::boxed]
    pub async fn find(
        &self,
        topic: &TopicImage,
        sought: &SearchQuery,
        within: Duration,
    ) -> Result<SearchResult> {
        self.require_search(topic)?;
        let within = self.throttle(QuotaKind::Fetch, within).await?;
        let until = self.gateway.router.now().saturating_add(within);
        let stretch = |partition, offsets| SearchRange {
            partition,
            offsets,
            is_backward: true,
            is_uncommitted: false,
        };

        let partitions = (0..).take(topic.partitions.len());
        if !self.has_key_index(topic) {
            // A derived id encodes its partition and offset, which spares the scan.
            let places = partitions.clone().filter_map(|partition| {
                let offset = sought.term.place_in(&topic.name, partition)?;
                Some(stretch(partition, offset..offset + 1))
            });
            let found = self.find_newest(topic, sought, places.collect(), until).await?;
            if !found.messages.is_empty() {
                return Ok(found);
            }
        }

        let all = Vec::from_iter(partitions.map(|partition| stretch(partition, 0..i64::MAX)));
        if let Term::Any(text) = &sought.term
            && self.has_key_index(topic)
        {
            // The index finds keys and message ids. Only other ids need the scan.
            for term in [Term::Key(text.clone().into()), Term::Id(text.clone())] {
                let sought = SearchQuery { term, ..sought.clone() };
                let found = self.find_newest(topic, &sought, all.clone(), until).await?;
                if !found.messages.is_empty() {
                    return Ok(found);
                }
            }
        }
        self.find_newest(topic, sought, all, until).await
    }

    /// Searches `stretches` for the newest matches until the deadline `until`. Fails only if a partition fails and nothing is found.
    ///
    /// The partitions are searched round-robin, one step at a time, so that each has shown its newest records when the time is up.
    async fn find_newest(
        &self,
        topic: &TopicImage,
        sought: &SearchQuery,
        stretches: Vec<SearchRange>,
        until: Duration,
    ) -> Result<SearchResult> {
        let most = sought.count.min(ANSWER_RECORDS_MAX);
        let mut waiting: VecDeque<_> = stretches.into_iter().map(|it| (it, most)).collect();
        let mut running = FuturesUnordered::new();
        let mut failure = None;
        let mut messages = Vec::new();
        let mut is_complete = true;
        loop {
            while running.len() < STEPS_AT_ONCE
                && let Some((stretch, count)) = waiting.pop_front()
            {
                let sought = SearchQuery { count, ..sought.clone() };
                running
                    .push(async move { (self.step(topic, sought, stretch, until).await, count) });
            }

            let left = until.saturating_sub(self.gateway.router.now());
            let next = timeout(left, running.next()).await;
            let Some((outcome, count)) = next.flatten() else { break };
            match outcome {
                Ok(page) => {
                    let count = count.saturating_sub(page.messages.len());
                    if count > 0 {
                        waiting.extend(page.rest.into_iter().map(|range| (range, count)));
                    }
                    messages.extend(page.messages);
                    is_complete &= keep_newest(&mut messages, most);
                }
                Err(error) if error.is(Kind::TimedOut) => is_complete = false,
                Err(error) => failure = Some(error),
            }

            if left.is_zero() {
                break;
            }
        }

        is_complete &= waiting.is_empty() && running.is_empty() && failure.is_none();
        is_complete &= sought.count == most || messages.len() < most;
        match failure {
            Some(error) if messages.is_empty() => Err(error),
            _ => Ok(SearchResult { messages, is_complete }),
        }
    }

    /// Runs one search step in each range, or in as many as fill an answer. Each step returns at most `sought.count` records.
    #[env::boxed]
    pub async fn find_page(
        &self,
        topic: &TopicImage,
        sought: &SearchQuery,
        stretches: Vec<SearchRange>,
    ) -> Result<Page> {
        self.require_search(topic)?;
        let is_known = |it: &SearchRange| topic.partition(it.partition).is_some();
        let are_known = stretches.len() <= topic.partitions.len() && stretches.iter().all(is_known);
        Kind::Invalid.unless(are_known, "the topic has no such partition")?;

        let until = self.gateway.router.now() + CALL_TIME_MAX;
        let steps = stream::iter(stretches.clone());
        let mut steps =
            steps.map(|it| self.step(topic, sought.clone(), it, until)).buffered(STEPS_AT_ONCE);
        let mut all = Page::default();
        let mut done = 0;
        let mut bytes = 0;
        while bytes < ANSWER_BYTES
            && all.messages.len() < ANSWER_RECORDS_MAX
            && let Some(page) = steps.next().await
        {
            let page = page?;
            done += 1;
            bytes += size_of_all(&page.messages);
            all.messages.extend(page.messages);
            all.rest.extend(page.rest);
        }

        all.rest.extend(stretches.into_iter().skip(done));
        Ok(all)
    }

    fn require_search(&self, topic: &TopicImage) -> Result<()> {
        self.require(Action::Read, Resource::topic(&topic.name))
    }

    /// Runs one search step at the leader of a partition, and charges the fetch quota. Returns the matches and the remaining range.
    async fn step(
        &self,
        topic: &TopicImage,
        sought: SearchQuery,
        mut stretch: SearchRange,
        until: Duration,
    ) -> Result<Page> {
        let router = &self.gateway.router;
        let place = (topic.name.clone(), stretch.partition);
        // Wait for the quota that earlier steps have used before this step, so that no match is delayed by it.
        self.pay(QuotaKind::Fetch, 0).await;

        let ask =
            SearchStep { topic: (topic.name.clone(), topic.id), stretch: stretch.clone(), sought };
        let deadlines = router.within(until.saturating_sub(router.now()));
        let done = router.at_leader(&place, &ask, deadlines).await?;
        let read = if done.is_early { STEP_BYTES } else { 0 };
        self.charge(QuotaKind::Fetch, size_of_all(&done.messages).max(read));
        if stretch.is_backward {
            stretch.offsets.end = done.offset;
        } else {
            stretch.offsets.start = done.offset;
        }

        let rest = Some(stretch).filter(|it| !it.offsets.is_empty());
        Ok(Page { messages: done.messages, rest: rest.into_iter().collect() })
    }

    /// Answers a [`FindRequest`] of the command line with one page. `None` if the topic has no key index.
    pub(crate) async fn find_here(&self, request: FindRequest) -> Result<Option<Page>> {
        self.require(Action::Read, Resource::topic(&request.topic))?;
        let topic = self.gateway.topic(&request.topic)?;
        if self.has_key_index(&topic) {
            self.find_page(&topic, &request.sought, request.stretches).await.map(Some)
        } else {
            Ok(None)
        }
    }
}

/// Sorts the messages newest first, and truncates them to `count` and to `ANSWER_BYTES`. Returns false if the byte limit dropped any.
fn keep_newest(messages: &mut Vec<Stored>, count: usize) -> bool {
    messages.sort_by_key(|it| Reverse((it.timestamp, it.offset, it.partition)));
    messages.truncate(count);
    let before = messages.len();
    let mut bytes = 0;
    messages.retain(|it| {
        let has_room = bytes < ANSWER_BYTES;
        bytes += it.record.len();
        has_room
    });
    messages.len() == before
}

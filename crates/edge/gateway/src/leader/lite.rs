//! Serves the consumers of RocketMQ's lite topics at a leader. Each lite topic is a key that is read like a group of its own.
//!
//! Requests look in all partitions, because adding partitions moves a lite topic and leaves its old messages behind.

use std::sync::Arc;
use std::time::Duration;

use broker::queues::{ANSWER_BYTES, Lease, Selector};
use broker::read::wait_for_more;
use env::clock::timeout;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use records::Offset;

use super::Leader;
use crate::error::Result;
use crate::request::{Position, Source, Start};
use crate::stored::{Response, TopicAndPartition};

/// A lease request returns what it has after this time. Otherwise its caller would time out and lose the messages.
const LEASE_TIME_MAX: Duration = Duration::from_millis(200);

/// A wait looks at all lite topics of its client after each append, so it pauses in between.
const PAUSE: Duration = Duration::from_millis(5);

impl Leader {
    /// The keyed queues that may have messages for a consumer.
    pub(super) async fn unfinished(&self, source: &Source) -> Result<Vec<Source>> {
        let keys = source.lite_topics.clone().unwrap_or_default();
        let mut found = Vec::new();
        for &number in &source.partitions {
            let partition = self.led(&(source.topic.clone(), number))?;
            for group in
                self.drivers.queues.unfinished_queues(&source.group, &partition, &*keys).await?
            {
                let topic = source.topic.clone();
                found.push(Source { group, topic, partitions: vec![number], lite_topics: None });
            }
        }
        Ok(found)
    }

    /// Leases up to `count` messages from the queues of a consumer's lite topics, within limits on bytes and time.
    ///
    /// The failure of one queue is returned only if no message was leased.
    pub(super) async fn lease_lite(
        &self,
        source: &Source,
        lease: &Lease,
        count: usize,
        selector: &dyn Selector,
    ) -> Result<Response> {
        let sources = timeout(LEASE_TIME_MAX, self.unfinished(source)).await.transpose()?;
        let until = self.now() + LEASE_TIME_MAX;
        let mut leased = Vec::new();
        let mut bytes = 0;
        let mut failure = None;
        for source in sources.unwrap_or_default() {
            if leased.len() >= count || bytes >= ANSWER_BYTES || self.now() >= until {
                break;
            }

            let partitions = &source.partitions;
            let left = count - leased.len();
            let is_strict = false;
            let leasing = async {
                Result::Ok(
                    self.subscription(&source)?
                        .lease(partitions, is_strict, lease, left, selector)
                        .await?,
                )
            };

            match leasing.await {
                Ok(more) => leased
                    .extend(more.into_iter().flatten().inspect(|it| bytes += it.entry.bytes.len())),
                Err(error) => failure = Some(error),
            }
        }

        match failure {
            Some(error) if leased.is_empty() => Err(error),
            _ => Ok(Response::from(leased)),
        }
    }

    /// Waits until one of a consumer's lite topics may have messages. Looks for further queues after each append.
    pub(super) async fn wait_for_lite(&self, source: Source) -> Result<Response> {
        loop {
            let mut seen = Vec::new();
            for &number in &source.partitions {
                let partition = self.led(&(source.topic.clone(), number))?;
                seen.push((partition.clone(), partition.high_watermark()));
            }

            let mut waits: FuturesUnordered<_> =
                self.unfinished(&source).await?.into_iter().map(|it| self.wait(it)).collect();
            let appended = async { tokio::join!(wait_for_more(&seen), env::clock::sleep(PAUSE)) };
            tokio::select! {
                Some(outcome) = waits.next() => return outcome,
                _ = appended => {}
            }
        }
    }

    /// Moves a group's position for one key (a lite topic) to `start`. The reply has the new offset.
    pub(super) async fn seek(
        &self,
        place: TopicAndPartition,
        group: Arc<str>,
        key: Arc<str>,
        start: Start,
    ) -> Result<Response> {
        let partition = self.led(&place)?;
        let offset = match start {
            Start::At(at) => Offset(self.locate(place, at).await?.offset),
            Start::Offset(offset) => {
                Offset(offset.clamp(0, self.locate(place, Position::End).await?.offset))
            }
            Start::Tail(count) => {
                self.drivers.queues.tail_of_key(&group, &key, &partition, count).await?
            }
        };
        self.drivers.queues.reset_key(&group, &key, &partition, offset).await?;
        Ok(offset.into())
    }
}

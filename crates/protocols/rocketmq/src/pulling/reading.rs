//! An agent's reads for consumers that pull.

use crate::agent::RocketAgent;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use gateway::{Position, Pull, PullResult, Result, TopicAndPartition, incomplete};
use messages::{RETRY_HEADER, text};

use super::retries::{RETRY_PREFIX, Retry};
use crate::driver::rpc::{Bounds, NodeReply, NodeRequest};

impl RocketAgent {
    /// Reads messages without changing any offset. `within` is the time allowed in addition to the pull's own wait.
    pub async fn pull_queue(&self, pull: Pull, within: Duration) -> Result<PullResult> {
        let place = pull.place.clone();
        let wait = pull.wait;
        let resource =
            place.0.strip_prefix(RETRY_PREFIX).map_or(Resource::topic(&place.0), Resource::group);
        self.require(Action::Read, resource)?;

        let within = self.throttle(QuotaKind::Fetch, within).await?;
        let read = || async {
            match self.ask_leader(&place, NodeRequest::Pull(pull.clone()), within + wait).await? {
                NodeReply::Pulled(pulled) => Ok(pulled),
                _ => Err(incomplete()),
            }
        };

        let mut pulled = gateway::stored::within(
            self.room(&place.0),
            |it: &mut PullResult| &mut it.messages,
            read,
        )
        .await?;

        // The ACLs may have changed during the wait.
        self.require(Action::Read, resource)?;
        if place.0.starts_with(RETRY_PREFIX) {
            self.require_not_denied(Action::Read, &place.0)?;
            self.stop_at_forbidden(&mut pulled)?;
        }

        self.charge(QuotaKind::Fetch, pulled.messages.iter().map(|it| it.record.len()).sum());
        Ok(pulled)
    }

    /// Truncates the messages of a retry topic before the first one whose original topic the caller may not read. Fails if that is the
    /// very first.
    ///
    /// The permission on a group must not reveal the topics that its other members read. Skipping their retries would lose them.
    fn stop_at_forbidden(&self, pulled: &mut PullResult) -> Result<()> {
        let forbidden = pulled.messages.iter().enumerate().find_map(|(index, stored)| {
            let retry = text(&stored.entry().record(), RETRY_HEADER).and_then(Retry::parse)?;
            (!self.may(Action::Read, Resource::topic(&retry.place.0))).then_some((
                index,
                stored.offset,
                retry.place.0,
            ))
        });

        let Some((index, offset, topic)) = forbidden else { return Ok(()) };
        if index == 0 {
            self.require(Action::Read, Resource::topic(&topic)).map_err(|it| {
                it.kind.because(format_args!(
                    "{} Grant it, or move the group past its retry at the offset {offset}.",
                    it.message
                ))
            })?;
        }

        pulled.messages.truncate(index);
        pulled.next = offset;
        Ok(())
    }

    /// The extent of a partition.
    pub async fn bounds(&self, place: &TopicAndPartition, within: Duration) -> Result<Bounds> {
        self.require_sight_of_queue(&place.0)?;
        match self.ask_leader(place, NodeRequest::Bounds(place.clone()), within).await? {
            NodeReply::Bounds(bounds) => Ok(bounds),
            _ => Err(incomplete()),
        }
    }

    /// The first offset at or after a time, or the end.
    pub async fn offset_at(
        &self,
        place: &TopicAndPartition,
        ms: i64,
        within: Duration,
    ) -> Result<i64> {
        self.require_sight_of_queue(&place.0)?;
        self.driver.remote.offset_at(place, Position::Time(ms.max(0)), within).await
    }

    async fn ask_leader(
        &self,
        place: &TopicAndPartition,
        ask: NodeRequest,
        within: Duration,
    ) -> Result<NodeReply> {
        let router = &self.driver.remote.router;
        router.at_leader(place, &ask, router.within(within)).await
    }
}

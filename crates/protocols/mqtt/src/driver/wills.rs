//! Publishes wills, each as one conditional append.
//!
//! A will must not follow what its client has published on a later connection. With a fixed client
//! id, the shard admits that connection only after the will. So only a late request of a deposed
//! coordinator could follow it, and that request conflicts with the will of the new coordinator.
//!
//! With another client id, the later connection is another session. After the loss of a node, it
//! is usually there long before the old will. A retained will then yields to it.

use broker::access::Action;
use broker::groups::delay::DELIVER_AT;
use gateway::limits::CALL_TIME_MAX;
use gateway::{AppendUnless, Kind, Position, Result};
use messages::text;

use super::client::ShardClient;
use super::shards::Job;
use crate::machine::{Message, PackedBatch, Peer, Reply, Request, Will};
use crate::metrics::Dropped;
use crate::record;

/// After so many conflicts with other clients, the name is no single device's status.
const CONFLICTS_MAX: usize = 3;

/// A will that is due.
pub(super) struct DueWill<'a> {
    pub client: &'a str,
    pub will: &'a Will,
    pub peer: &'a Peer,
    /// When the connection began, if it has ended with its node.
    pub orphan_since_ms: Option<i64>,
}

impl ShardClient {
    /// Publishes a will, if its user may still write the will's MQTT topic.
    pub(super) async fn publish_will(&self, job: &Job, due: DueWill<'_>) -> Result<()> {
        let DueWill { client, will, peer, .. } = due;
        let config = self.node().config();
        let (_, name) = crate::special::split_delay(&will.message.name)?;
        let rule = config.mqtt.rule_for(name);
        let may_write = self.guard.permits_names(
            (&peer.principal, peer.address, client),
            Action::Write,
            (name, &rule.topic),
        );
        Kind::Denied.unless(may_write, "its user has lost the permission")?;

        let expires_ms = will.lifetime_seconds.map(|it| self.stamp_ms() + 1_000 * i64::from(it));
        let message = Message { expires_ms, ..will.message.clone() };
        let parcels = self.pack(&message, client, (&peer.principal, peer.address)).await?;

        // The first batch is for MQTT's topic, and the others have copies for AMQP's queues.
        for (index, parcel) in parcels.iter().enumerate() {
            if index > 0 || record::begins_with(&parcel.batch, DELIVER_AT) {
                self.unless_deleted(parcel, self.append_parcel(parcel).await)?;
            } else if !self.append_will(job, &due, parcel, record::key_of(rule, name)).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if the will has yielded to a later connection.
    async fn append_will(
        &self,
        job: &Job,
        due: &DueWill<'_>,
        parcel: &PackedBatch,
        key: &[u8],
    ) -> Result<bool> {
        let Message { name, is_retained, .. } = &due.will.message;
        let yields_after_ms = due.orphan_since_ms.filter(|_| *is_retained);
        let may_yield = yields_after_ms.is_some();
        let mut from = self.locate(parcel.partition, Position::End).await?;
        let mut last_publisher = None;
        if may_yield {
            let page = self.retained(name, "", vec![(parcel.partition, from)]).await?;
            let publisher = page.found.first().map(|retained| &retained.message.publisher);
            last_publisher = publisher.map(|id| String::from_utf8_lossy(id).into_owned());
        }

        for conflicts in 0.. {
            if let Some(publisher) = last_publisher.filter(|id| id != due.client)
                && let Some(since_ms) = yields_after_ms
                && self.connected_with_will(&publisher, name).await? >= Some(since_ms)
            {
                Dropped::Superseded.count();
                return Ok(false);
            }
            // Checked after `from` is known, so that the will of any later coordinator lies behind it.
            let is_coordinator = self.sessions.confirm(job).await;
            Kind::Unavailable.unless(is_coordinator, "the session has another coordinator")?;

            let watches_all = may_yield && conflicts < CONFLICTS_MAX;
            let request = AppendUnless {
                partition: parcel.partition,
                batch: parcel.batch.clone(),
                from,
                key: key.to_vec(),
                header: (!watches_all).then(|| (record::CLIENT.into(), due.client.into())),
            };
            let Some(conflict) = self.at(parcel.partition, &request, CALL_TIME_MAX).await? else {
                break;
            };
            from = conflict.offset + 1;
            last_publisher =
                text(&gateway::stored::parse(&conflict.record), record::CLIENT).map(str::to_owned);
        }
        Ok(true)
    }

    /// Since when a client is connected, if it is, and has a will for `name`.
    async fn connected_with_will(&self, client: &str, name: &str) -> Result<Option<i64>> {
        Ok(match self.ask(client, Request::Describe(client.into())).await? {
            Reply::Described(session, _) if session.will.as_deref() == Some(name) => {
                session.holder.map(|_| session.since_ms)
            }
            _ => None,
        })
    }
}

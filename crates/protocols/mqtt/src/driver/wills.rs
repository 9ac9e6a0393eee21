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
use gateway::{ConditionalAppend, Kind, Position, Result};
use messages::header_text;

use super::client::ShardClient;
use super::shards::Job;
use crate::machine::{Message, PackedBatch, Peer, Reply, Request, Will};
use crate::metrics::Dropped;
use crate::record;

/// After so many conflicts with other clients, the MQTT topic is not one device's status, so the
/// will stops yielding to them.
const CONFLICTS_MAX: usize = 3;

/// A will that is due.
pub(super) struct DueWill<'a> {
    pub client_id: &'a str,
    pub will: &'a Will,
    pub peer: &'a Peer,
    /// When the connection began, if it has ended with its node.
    pub orphaned_connection_start_ms: Option<i64>,
}

impl ShardClient {
    /// Publishes a will, if its user may still write the will's MQTT topic. `job` is the session
    /// shard's request for this, which identifies the shard's leader epoch.
    pub(super) async fn publish_will(&self, job: &Job, due_will: DueWill<'_>) -> Result<()> {
        let DueWill {
            client_id,
            will,
            peer,
            ..
        } = due_will;
        let config = self.node().config();
        let (_, mqtt_topic) = crate::special::split_delay(&will.message.name)?;
        let mapping = config.mqtt.rule_for(mqtt_topic);
        let may_write = self.guard.permits_mqtt_topic(
            (&peer.principal, peer.address, client_id),
            Action::Write,
            (mqtt_topic, &mapping.topic),
        );
        Kind::Denied.ensure(may_write, "its user has lost the permission")?;

        let expires_ms = will
            .lifetime_seconds
            .map(|seconds| self.message_timestamp_ms() + 1_000 * i64::from(seconds));
        let message = Message {
            expires_ms,
            ..will.message.clone()
        };
        let record_batches = self
            .build_batches(&message, client_id, (&peer.principal, peer.address))
            .await?;

        // The first batch is for MQTT's topic, and the others have copies for AMQP's queues. Copies
        // and delayed wills are appended unconditionally.
        for (index, packed) in record_batches.iter().enumerate() {
            if index > 0 || record::has_first_header(&packed.batch, DELIVER_AT) {
                self.ignore_if_queue_deleted(packed, self.append_built_batch(packed).await)?;
            } else {
                let key = record::key_of(mapping, mqtt_topic);
                let is_appended = self.append_will(job, &due_will, packed, key).await?;
                if !is_appended {
                    // A later connection has superseded the will, so its copies are dropped too.
                    break;
                }
            }
        }
        Ok(())
    }

    /// Appends a will on the condition that no conflicting record with its key has been appended
    /// meanwhile.
    ///
    /// Returns false if the will is superseded: it is retained, its node was lost, and a later
    /// connection with a will on the same MQTT topic has published there.
    async fn append_will(
        &self,
        job: &Job,
        due: &DueWill<'_>,
        packed: &PackedBatch,
        key: &[u8],
    ) -> Result<bool> {
        let Message {
            name: mqtt_topic,
            is_retained,
            ..
        } = &due.will.message;
        let superseded_after_ms = due.orphaned_connection_start_ms.filter(|_| *is_retained);
        let can_be_superseded = superseded_after_ms.is_some();
        let mut start_offset = self.resolve_offset(packed.partition, Position::End).await?;
        let mut last_publisher = None;
        if can_be_superseded {
            let page = self
                .fetch_retained(mqtt_topic, "", vec![(packed.partition, start_offset)])
                .await?;
            let publisher = page
                .found
                .first()
                .map(|retained| &retained.message.publisher);
            last_publisher = publisher.map(|id| String::from_utf8_lossy(id).into_owned());
        }

        for conflicts in 0.. {
            if let Some(publisher) = last_publisher.filter(|id| id != due.client_id)
                && let Some(since_ms) = superseded_after_ms
                && self.connected_with_will(&publisher, mqtt_topic).await? >= Some(since_ms)
            {
                Dropped::Superseded.count();
                return Ok(false);
            }
            // Checked after `start_offset` is known, so that the will of any later coordinator is
            // at or after it.
            let is_coordinator = self.local_shards.confirm_leadership(job).await;
            Kind::Unavailable.ensure(is_coordinator, "the session has another coordinator")?;

            let any_publisher_conflicts = can_be_superseded && conflicts < CONFLICTS_MAX;
            let request = ConditionalAppend {
                partition: packed.partition,
                batch: packed.batch.clone(),
                from: start_offset,
                key: key.to_vec(),
                header: (!any_publisher_conflicts)
                    .then(|| (record::CLIENT.into(), due.client_id.into())),
            };
            let Some(conflict) = self
                .call_leader(packed.partition, &request, CALL_TIME_MAX)
                .await?
            else {
                break;
            };
            start_offset = conflict.offset + 1;
            last_publisher = header_text(
                &gateway::stored::parse_record(&conflict.record),
                record::CLIENT,
            )
            .map(str::to_owned);
        }
        Ok(true)
    }

    /// When a client connected, if it is connected now and has a will for `mqtt_topic`.
    async fn connected_with_will(&self, client_id: &str, mqtt_topic: &str) -> Result<Option<i64>> {
        Ok(
            match self
                .call(client_id, Request::Describe(client_id.into()))
                .await?
            {
                Reply::Described(session, _) if session.will.as_deref() == Some(mqtt_topic) => {
                    session.holder.map(|_| session.since_ms)
                }
                _ => None,
            },
        )
    }
}

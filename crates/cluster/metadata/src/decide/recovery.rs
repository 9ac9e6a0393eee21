//! The records that make a cluster from the survivors of one whose majority is gone for good.
//!
//! The survivors may lack the newest metadata, so their in-sync sets prove nothing. Every partition
//! loses its leader, and gets the longest log once its surviving replicas have answered.

use records::{LeaderEpoch, Offset};
use uuid::Uuid;

use super::changes::DecisionContext;
use super::defaults::ControllerDefaults;
use crate::ids::NodeId;
use crate::image::Image;
use crate::node_list::NodeList;
use crate::record::MetadataRecord;
use crate::safety::{Identity, Recovery};

/// Leader epochs that the lost nodes may have begun. Clients ignore a leader whose epoch is below
/// one that they know.
pub(super) const EPOCHS_SKIPPED: i32 = 1_000;

/// Producer ids that the lost nodes may have handed out.
pub(super) const PRODUCER_IDS_SKIPPED: i64 = 1_000_000_000;

/// The records that rebuild a cluster from `survivors` after the quorum's majority is gone for
/// good. The cluster gets the new identity `id`.
///
/// The survivors may lack the newest metadata. So epochs and producer ids jump ahead, and each
/// partition loses its leader until the logs of its replicas are compared.
pub(crate) fn recovery_records(
    image: &Image,
    survivors: &NodeList,
    id: Uuid,
) -> Vec<MetadataRecord> {
    let recovery = Recovery {
        previous: image.identity().map(|identity| identity.id),
        survivors: survivors.clone(),
    };
    let mut records = vec![
        MetadataRecord::Identity(Identity {
            id,
            recovery: Some(recovery),
        }),
        MetadataRecord::ProducerIds {
            next: image.next_producer_id.saturating_add(PRODUCER_IDS_SKIPPED),
        },
    ];

    let view = DecisionContext {
        image,
        defaults: &ControllerDefaults::default(),
    };
    let survives = |node: &NodeId| survivors.contains(node);
    for topic in image.topics_by_id() {
        for (partition_index, partition) in (0..).zip(&topic.partitions) {
            let mut next = partition.clone();
            next.leader = None;
            next.isr = NodeList::default();
            next.leader_epoch = LeaderEpoch(next.leader_epoch.0.saturating_add(EPOCHS_SKIPPED));
            // The end of the next leader's log is unknown, so `Offset::MAX` leaves the replicated
            // offset as it is.
            next.election_state = next
                .election_state
                .after_unclean_election(next.leader_epoch, Offset::MAX);
            next.election_state.needs_log_comparison = true;
            if !topic.has_fixed_replication_factor && next.replicas.iter().any(survives) {
                next.replicas = next.replicas.iter().copied().filter(survives).collect();
            }
            records.extend(view.change_partition(topic, partition_index, next, None));
        }
        // A move to a lost node would never end. The partition keeps the replicas of both lists.
        records.extend(
            topic
                .reassignments
                .keys()
                .map(|&partition| MetadataRecord::Reassignment {
                    topic: topic.id,
                    partition,
                    reassignment: None,
                }),
        );
    }

    records.extend(crate::shared_settings::preserve_shared_settings(
        image, survives,
    ));
    let lost_nodes = image
        .brokers()
        .map(|broker| broker.id)
        .filter(|node| !survives(node));
    for node in lost_nodes {
        records.push(MetadataRecord::UnregisterBroker { node });
        records.push(super::brokers::end_node_epoch(image, node));
        // The key is not revoked, because a lost node that comes back has to learn of the recovery.
        if image.policy.node_keys().contains_key(&node.0) {
            let key_removal = access::PolicyChange::SetNodeKey(node.0, None);
            records.push(MetadataRecord::Policy(Box::new(key_removal)));
        }
    }
    records
}

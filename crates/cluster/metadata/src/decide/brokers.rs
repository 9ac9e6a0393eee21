//! Brokers: registration, fencing, removal, and the loss of their data.

use uuid::Uuid;

use super::changes::DecisionContext;
use super::checks::check_broker_epoch;
use super::defaults::has_relaxed_durability;
use super::mutant::{Mutant, is_injected};
use super::partitions::{BrokerChange, DataLoss, partition_changes};
use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::broker::{BrokerImage, Directory, Endpoint};
use crate::image::topic::TopicImage;
use crate::operation::DataLossReport;
use crate::placement_control::RebalanceTrigger;
use crate::record::MetadataRecord;

type Decision<T> = Result<(Vec<MetadataRecord>, T), ControllerError>;

pub(super) struct Registration<'a> {
    pub(super) node: NodeId,
    pub(super) previous_epoch: Option<i64>,
    pub(super) incarnation: Uuid,
    pub(super) endpoints: &'a [Endpoint],
    pub(super) rack: Option<&'a str>,
    pub(super) directories: &'a [Directory],
    pub(super) replaced_directories: &'a [Uuid],
    pub(super) fenced: bool,
}

/// Registers a broker process, and returns its broker epoch. A process that registers again without
/// changes keeps its epoch.
///
/// A new process takes over the node id. If the registered process is not fenced, it may still run
/// elsewhere. So the new one must list only log directories of its predecessor, whose file locks it
/// holds. A single-node cluster registers unfenced and skips this check, because it holds the lock
/// on the metadata.
///
/// A broker's first log directory holds every replica without a recorded directory.
pub(super) fn register(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    registration: &Registration<'_>,
) -> Decision<i64> {
    let node = registration.node;
    let old_directories = image.directories(node);
    let new_directories = if registration.directories.is_empty() {
        old_directories
    } else {
        registration.directories
    };
    let current = image.broker(node);
    if let Some(current) = current {
        let is_same_process = current.incarnation == registration.incarnation;
        let is_unchanged = current.endpoints == registration.endpoints
            && current.rack.as_deref() == registration.rack
            && old_directories == new_directories;
        if is_same_process && is_unchanged {
            return Ok((Vec::new(), current.epoch));
        }

        check_previous_epoch(registration, current)?;
        if !is_same_process
            && !current.fenced
            && registration.fenced
            && !is_successor(old_directories, registration.directories)
        {
            return Err(ControllerError::DuplicateBroker { node });
        }
    } else if registration.previous_epoch.is_some() {
        return Err(ControllerError::UnknownBroker { node });
    }

    // Broker epochs follow the metadata log index, and always increase.
    let next_epoch = i64::try_from(image.version()).unwrap_or(i64::MAX - 1) + 1;
    let epoch = current.map_or(next_epoch, |current| next_epoch.max(current.epoch + 1));
    let mut records = vec![
        MetadataRecord::RegisterBroker {
            node,
            epoch,
            incarnation: registration.incarnation,
            endpoints: registration.endpoints.to_vec(),
            rack: registration.rack.map(str::to_owned),
            fenced: registration.fenced,
        },
        begin_node_epoch(image, node),
    ];
    if old_directories != new_directories {
        records.push(MetadataRecord::Directories {
            node,
            directories: new_directories.to_vec(),
        });
    }
    if current.is_none() && image.brokers().next().is_some() {
        records.extend(crate::decide::balancing::start_rebalance(
            view,
            RebalanceTrigger::Automatic,
        ));
    }

    let is_listed = |id: Uuid| new_directories.iter().any(|directory| directory.id == id);
    let first_directory = old_directories
        .first()
        .map(|first_directory| first_directory.id);
    let data_loss = |topic: &TopicImage, partition: i32| match topic
        .directory(partition, node)
        .or(first_directory)
    {
        Some(id) if !is_listed(id) || registration.replaced_directories.contains(&id) => {
            DataLoss::DiskReplaced
        }
        Some(_) | None => DataLoss::None,
    };
    records.extend(partition_changes(
        view,
        &BrokerChange {
            node,
            is_alive: !registration.fenced,
            data_loss: &data_loss,
        },
    ));

    if let Some(first_directory) = new_directories.first() {
        // A replica whose directory is gone starts again in the first directory.
        for topic in image.topics_by_id() {
            let orphaned_replicas = topic
                .directories
                .iter()
                .filter(|((_, replica_node), id)| *replica_node == node && !is_listed(**id));
            records.extend(orphaned_replicas.map(|((partition, _), _)| {
                MetadataRecord::PartitionDirectory {
                    topic: topic.id,
                    partition: *partition,
                    node,
                    directory: first_directory.id,
                }
            }));
        }
    }
    Ok((records, epoch))
}

/// Fails unless the registration names the broker epoch that it replaces. So a delayed registration
/// of an earlier process cannot replace a newer one.
fn check_previous_epoch(
    registration: &Registration<'_>,
    current: &BrokerImage,
) -> Result<(), ControllerError> {
    if registration.previous_epoch == Some(current.epoch) {
        return Ok(());
    }
    // As in Kafka, -1 stands for no epoch.
    let previous_epoch = registration.previous_epoch.unwrap_or(-1);
    Err(ControllerError::StaleBrokerEpoch {
        node: registration.node,
        given: previous_epoch,
        current: current.epoch,
    })
}

/// Whether a process with `new_directories` must be the successor of the one with
/// `old_directories`: it lists no log directory that the earlier one did not list.
///
/// Missing directories are listed too, so one common directory proves nothing. But a process that
/// runs elsewhere has a directory of its own.
fn is_successor(old_directories: &[Directory], new_directories: &[Directory]) -> bool {
    let is_known = |new: &Directory| old_directories.iter().any(|old| old.id == new.id);
    !new_directories.is_empty() && new_directories.iter().all(is_known)
}

fn begin_node_epoch(image: &Image, node: NodeId) -> MetadataRecord {
    MetadataRecord::NodeEpoch {
        node,
        epoch: image.node_epoch(node).next(),
    }
}

pub(super) fn end_node_epoch(image: &Image, node: NodeId) -> MetadataRecord {
    MetadataRecord::NodeEpoch {
        node,
        epoch: image.node_epoch(node).ended(),
    }
}

/// Fences a broker that is unreachable. Unlike a controlled shutdown, this also ends its node
/// epoch, the period in which the other nodes accept its writes.
pub(super) fn fence(view: DecisionContext<'_>, node: NodeId, epoch: i64) -> Decision<()> {
    let (mut records, ()) = fence_for_shutdown(view, node, epoch)?;
    // No records means that the broker was fenced already.
    if !records.is_empty() {
        records.push(end_node_epoch(view.image, node));
    }
    Ok((records, ()))
}

/// Fences a broker for a controlled shutdown, and takes its leaderships and its ISR memberships
/// away. Does nothing if it is fenced already.
pub(super) fn fence_for_shutdown(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    node: NodeId,
    epoch: i64,
) -> Decision<()> {
    if check_broker_epoch(image, node, epoch)?.fenced {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::FenceBroker { node }];
    records.extend(partition_changes(view, &BrokerChange::fenced(node)));
    Ok((records, ()))
}

/// Unfences a broker, and elects it for the leaderless partitions that it may lead.
pub(super) fn unfence(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    node: NodeId,
    epoch: i64,
) -> Decision<()> {
    if !check_broker_epoch(image, node, epoch)?.fenced {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::UnfenceBroker { node }];
    // The other nodes accept a node's writes only during its node epoch, and fencing may have ended
    // that.
    if image.node_epoch(node).has_ended() {
        records.push(begin_node_epoch(image, node));
    }
    records.extend(partition_changes(view, &BrokerChange::unfenced(node)));
    Ok((records, ()))
}

/// Removes a broker from the cluster. Takes its leaderships and ISR memberships away, and ends its
/// node epoch, so that other nodes reject its writes.
///
/// A cluster-wide setting that only this broker had becomes the default for all. A rebalance starts
/// if the balancer has ever been activated.
pub(super) fn unregister(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    node: NodeId,
) -> Decision<()> {
    if image.broker(node).is_none() {
        return Err(ControllerError::UnknownBroker { node });
    }
    let mut records = partition_changes(view, &BrokerChange::fenced(node));
    records.extend(crate::shared_settings::preserve_shared_settings(
        image,
        |other| *other != node,
    ));
    records.push(MetadataRecord::UnregisterBroker { node });
    records.push(end_node_epoch(image, node));
    if image.balancer_state().is_activated {
        records.extend(crate::decide::balancing::start_rebalance(
            view,
            RebalanceTrigger::Automatic,
        ));
    }
    Ok((records, ()))
}

/// Handles a restarted broker's report that it may have lost records. Fences its previous process,
/// and takes the affected replicas out of the ISRs and the eligible leader replicas (ELR).
///
/// After a crash, only a topic with relaxed durability is expected to lack records, because it
/// acknowledges them before it syncs. `is_injected` is false outside tests, which use it to plant
/// bugs.
pub(super) fn report_loss(
    view @ DecisionContext { image, .. }: DecisionContext<'_>,
    node: NodeId,
    previous_epoch: Option<i64>,
    loss: &DataLossReport,
) -> Decision<()> {
    let current = image.broker(node).map(|broker| broker.epoch);
    if previous_epoch != current {
        let reported_epoch = previous_epoch.unwrap_or(-1);
        let current = current.unwrap_or(-1);
        return Err(ControllerError::StaleBrokerEpoch {
            node,
            given: reported_epoch,
            current,
        });
    }

    let first_directory = image
        .directories(node)
        .first()
        .map(|first_directory| first_directory.id);
    let data_loss = |topic: &TopicImage, partition: i32| match loss {
        _ if is_injected(Mutant::LossIsIgnored) => DataLoss::None,
        DataLossReport::Crash { .. } if is_injected(Mutant::CrashIsIgnored) => DataLoss::None,
        DataLossReport::Crash {
            is_relaxed: is_relaxed_by_default,
        } if has_relaxed_durability(image, topic, node, *is_relaxed_by_default) => {
            DataLoss::Unsynced
        }
        DataLossReport::Crash { .. } => DataLoss::Crashed,
        DataLossReport::CopiedInUse => DataLoss::TailUncertain,
        DataLossReport::Directories(ids) => {
            let directory = topic.directory(partition, node).or(first_directory);
            if directory.is_some_and(|id| ids.contains(&id)) {
                DataLoss::Lost
            } else {
                DataLoss::None
            }
        }
        DataLossReport::Everything => DataLoss::Lost,
    };

    let mut records = Vec::from_iter(
        image
            .is_alive(node)
            .then_some(MetadataRecord::FenceBroker { node }),
    );
    records.extend(partition_changes(
        view,
        &BrokerChange {
            node,
            is_alive: false,
            data_loss: &data_loss,
        },
    ));
    Ok((records, ()))
}

//! Brokers: registration, fencing, removal, and the loss of their data.

use uuid::Uuid;

use super::changes::View;
use super::checks::check_epoch;
use super::defaults::is_relaxed;
use super::mutant::{Mutant, is_planted};
use super::partitions::{BrokerChange, DataLoss, partition_changes};
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::broker::{BrokerImage, Directory, Endpoint};
use crate::image::topic::TopicImage;
use crate::operation::Loss;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::Round;

type Decision<T> = Result<(Vec<MetadataRecord>, T), Refusal>;

pub(super) struct Registration<'a> {
    pub(super) node: NodeId,
    pub(super) previous: Option<i64>,
    pub(super) incarnation: Uuid,
    pub(super) endpoints: &'a [Endpoint],
    pub(super) rack: Option<&'a str>,
    pub(super) directories: &'a [Directory],
    pub(super) replaced: &'a [Uuid],
    pub(super) fenced: bool,
}

/// Registers a broker process. A process that registers again without changes keeps its epoch.
///
/// Another process takes over the node id. If the registered process is not fenced, it may still be
/// alive somewhere else, so the new one has to show that it is not: it has only directories of its
/// predecessor, whose locks it holds. (A cluster of one registers unfenced and is not asked. It
/// holds the lock on the metadata.)
pub(super) fn register(
    view @ View { image, .. }: View<'_>,
    new: &Registration<'_>,
) -> Decision<i64> {
    let node = new.node;
    let before = image.directories(node);
    let after = if new.directories.is_empty() { before } else { new.directories };
    let registered = image.broker(node);
    if let Some(registered) = registered {
        let is_same_process = registered.incarnation == new.incarnation;
        let is_unchanged = registered.endpoints == new.endpoints
            && registered.rack.as_deref() == new.rack
            && before == after;
        if is_same_process && is_unchanged {
            return Ok((Vec::new(), registered.epoch));
        }

        check_previous(new, registered)?;
        if !is_same_process
            && !registered.fenced
            && new.fenced
            && !is_successor(before, new.directories)
        {
            return Err(Refusal::DuplicateBroker { node });
        }
    } else if new.previous.is_some() {
        return Err(Refusal::UnknownBroker { node });
    }

    let next = i64::try_from(image.version()).unwrap_or(i64::MAX - 1) + 1;
    let epoch = registered.map_or(next, |registered| next.max(registered.epoch + 1));
    let mut records = vec![
        MetadataRecord::RegisterBroker {
            node,
            epoch,
            incarnation: new.incarnation,
            endpoints: new.endpoints.to_vec(),
            rack: new.rack.map(str::to_owned),
            fenced: new.fenced,
        },
        begin_epoch(image, node),
    ];
    if before != after {
        records.push(MetadataRecord::Directories { node, directories: after.to_vec() });
    }
    if registered.is_none() && image.brokers().next().is_some() {
        records.extend(crate::decide::balancing::begin(view, Round::Due));
    }

    let is_listed = |id: Uuid| after.iter().any(|directory| directory.id == id);
    let home = before.first().map(|home| home.id);
    let harm = |topic: &TopicImage, partition: i32| match topic.directory(partition, node).or(home)
    {
        Some(id) if !is_listed(id) || new.replaced.contains(&id) => DataLoss::Replaced,
        Some(_) | None => DataLoss::None,
    };
    records
        .extend(partition_changes(view, &BrokerChange { node, alive: !new.fenced, harm: &harm }));

    if let Some(home) = after.first() {
        // A replica whose directory is gone starts again in the home directory.
        for topic in image.topics_by_id() {
            let gone =
                topic.directories.iter().filter(|((_, on), id)| *on == node && !is_listed(**id));
            records.extend(gone.map(|((partition, _), _)| MetadataRecord::PartitionDirectory {
                topic: topic.id,
                partition: *partition,
                node,
                directory: home.id,
            }));
        }
    }
    Ok((records, epoch))
}

/// A delayed registration of an earlier process must not replace a newer one.
fn check_previous(new: &Registration<'_>, known: &BrokerImage) -> Result<(), Refusal> {
    if new.previous == Some(known.epoch) {
        return Ok(());
    }
    let given = new.previous.unwrap_or(-1);
    Err(Refusal::StaleBrokerEpoch { node: new.node, given, current: known.epoch })
}

/// Whether a process with the directories `after` must be the successor of the one with `before`: it lists no directory that the
/// earlier one did not list. Missing directories are listed too, so one common directory proves nothing. But a process that runs
/// elsewhere has a directory of its own.
fn is_successor(before: &[Directory], after: &[Directory]) -> bool {
    let is_known = |new: &Directory| before.iter().any(|old| old.id == new.id);
    !after.is_empty() && after.iter().all(is_known)
}

fn begin_epoch(image: &Image, node: NodeId) -> MetadataRecord {
    MetadataRecord::NodeEpoch { node, epoch: image.node_epoch(node).next() }
}

pub(super) fn end_epoch(image: &Image, node: NodeId) -> MetadataRecord {
    MetadataRecord::NodeEpoch { node, epoch: image.node_epoch(node).ended() }
}

/// Fences a broker that is lost. That also ends its epoch, so its waiting writes become void.
pub(super) fn fence(view: View<'_>, node: NodeId, epoch: i64) -> Decision<()> {
    let (mut records, ()) = hand_over(view, node, epoch)?;
    if !records.is_empty() {
        records.push(end_epoch(view.image, node));
    }
    Ok((records, ()))
}

/// Fences a broker, and takes its leaderships and its ISR memberships away.
pub(super) fn hand_over(
    view @ View { image, .. }: View<'_>,
    node: NodeId,
    epoch: i64,
) -> Decision<()> {
    if check_epoch(image, node, epoch)?.fenced {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::FenceBroker { node }];
    let is_alive = false;
    records.extend(partition_changes(view, &BrokerChange::unharmed(node, is_alive)));
    Ok((records, ()))
}

/// Unfences a broker, and elects it for the leaderless partitions that it may lead.
pub(super) fn unfence(
    view @ View { image, .. }: View<'_>,
    node: NodeId,
    epoch: i64,
) -> Decision<()> {
    if !check_epoch(image, node, epoch)?.fenced {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::UnfenceBroker { node }];
    if image.node_epoch(node).has_ended() {
        records.push(begin_epoch(image, node));
    }
    let is_alive = true;
    records.extend(partition_changes(view, &BrokerChange::unharmed(node, is_alive)));
    Ok((records, ()))
}

/// Removes a broker from the cluster, after taking its leaderships and its ISR memberships away.
pub(super) fn unregister(view @ View { image, .. }: View<'_>, node: NodeId) -> Decision<()> {
    if image.broker(node).is_none() {
        return Err(Refusal::UnknownBroker { node });
    }
    let is_alive = false;
    let mut records = partition_changes(view, &BrokerChange::unharmed(node, is_alive));
    records.extend(crate::shared_settings::outlast(image, |other| *other != node));
    records.push(MetadataRecord::UnregisterBroker { node });
    records.push(end_epoch(image, node));
    if image.balancing().is_awake {
        records.extend(crate::decide::balancing::begin(view, Round::Due));
    }
    Ok((records, ()))
}

/// Fences a node's last process, and takes the replicas that it can no longer vouch for out of the in-sync and eligible
/// sets.
pub(super) fn report_loss(
    view @ View { image, .. }: View<'_>,
    node: NodeId,
    previous: Option<i64>,
    loss: &Loss,
) -> Decision<()> {
    let current = image.broker(node).map(|known| known.epoch);
    if previous != current {
        let given = previous.unwrap_or(-1);
        let current = current.unwrap_or(-1);
        return Err(Refusal::StaleBrokerEpoch { node, given, current });
    }

    let home = image.directories(node).first().map(|home| home.id);
    let harm = |topic: &TopicImage, partition: i32| match loss {
        _ if is_planted(Mutant::LossIsIgnored) => DataLoss::None,
        Loss::Crash { .. } if is_planted(Mutant::CrashIsIgnored) => DataLoss::None,
        Loss::Crash { is_relaxed: default } if is_relaxed(image, topic, node, *default) => {
            DataLoss::Unsynced
        }
        Loss::Crash { .. } => DataLoss::Crashed,
        Loss::Unsure => DataLoss::Doubt,
        Loss::Directories(ids) => {
            let directory = topic.directory(partition, node).or(home);
            if directory.is_some_and(|id| ids.contains(&id)) {
                DataLoss::Lost
            } else {
                DataLoss::None
            }
        }
        Loss::Everything => DataLoss::Lost,
    };

    let mut records =
        Vec::from_iter(image.is_alive(node).then_some(MetadataRecord::FenceBroker { node }));
    records.extend(partition_changes(view, &BrokerChange { node, alive: false, harm: &harm }));
    Ok((records, ()))
}

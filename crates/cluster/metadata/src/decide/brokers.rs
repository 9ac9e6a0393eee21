//! Brokers: registration, fencing, removal, and the loss of their data.

use uuid::Uuid;

use super::changes::View;
use super::checks::check_epoch;
use super::defaults::is_relaxed;
use super::mutant::{Mutant, is_planted};
use super::partitions::{Harm, Turn, follow};
use crate::ids::NodeId;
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
    let known = image.broker(node);
    if let Some(known) = known {
        let same = known.incarnation == new.incarnation;
        let unchanged = known.endpoints == new.endpoints
            && known.rack.as_deref() == new.rack
            && before == after;
        if same && unchanged {
            return Ok((Vec::new(), known.epoch));
        }

        check_previous(new, known)?;
        if !same && !known.fenced && new.fenced && !is_successor(before, new.directories) {
            return Err(Refusal::DuplicateBroker { node });
        }
    } else if new.previous.is_some() {
        return Err(Refusal::UnknownBroker { node });
    }

    let next = i64::try_from(image.version()).unwrap_or(i64::MAX - 1) + 1;
    let epoch = known.map_or(next, |known| next.max(known.epoch + 1));
    let mut records = vec![MetadataRecord::RegisterBroker {
        node,
        epoch,
        incarnation: new.incarnation,
        endpoints: new.endpoints.to_vec(),
        rack: new.rack.map(str::to_owned),
        fenced: new.fenced,
    }];
    if before != after {
        records.push(MetadataRecord::Directories { node, directories: after.to_vec() });
    }
    if known.is_none() && image.brokers().next().is_some() {
        records.extend(crate::decide::balancing::begin(view, Round::Due));
    }

    let is_listed = |id: Uuid| after.iter().any(|directory| directory.id == id);
    let home = before.first().map(|home| home.id);
    let harm = |topic: &TopicImage, partition: i32| match topic.directory(partition, node).or(home)
    {
        Some(id) if !is_listed(id) || new.replaced.contains(&id) => Harm::Replaced,
        Some(_) | None => Harm::None,
    };
    records.extend(follow(view, &Turn { node, alive: !new.fenced, harm: &harm }));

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

/// Whether a process with the directories `after` must be the successor of the one with `before`.
/// Missing directories are listed too, so a common one says nothing. But a process that runs
/// elsewhere has a directory of its own.
fn is_successor(before: &[Directory], after: &[Directory]) -> bool {
    let is_known = |new: &Directory| before.iter().any(|old| old.id == new.id);
    !after.is_empty() && after.iter().all(is_known)
}

pub(super) fn fence(view @ View { image, .. }: View<'_>, node: NodeId, epoch: i64) -> Decision<()> {
    if check_epoch(image, node, epoch)?.fenced {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::FenceBroker { node }];
    records.extend(follow(view, &Turn::unharmed(node, false)));
    Ok((records, ()))
}

pub(super) fn unfence(
    view @ View { image, .. }: View<'_>,
    node: NodeId,
    epoch: i64,
) -> Decision<()> {
    if !check_epoch(image, node, epoch)?.fenced {
        return Ok((Vec::new(), ()));
    }
    let mut records = vec![MetadataRecord::UnfenceBroker { node }];
    records.extend(follow(view, &Turn::unharmed(node, true)));
    Ok((records, ()))
}

pub(super) fn unregister(view @ View { image, .. }: View<'_>, node: NodeId) -> Decision<()> {
    if image.broker(node).is_none() {
        return Err(Refusal::UnknownBroker { node });
    }
    let mut records = follow(view, &Turn::unharmed(node, false));
    records.extend(crate::shared_settings::outlast(image, |other| *other != node));
    records.push(MetadataRecord::UnregisterBroker { node });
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
        _ if is_planted(Mutant::LossIsIgnored) => Harm::None,
        Loss::Crash { .. } if is_planted(Mutant::CrashIsIgnored) => Harm::None,
        Loss::Crash { is_relaxed: default } if is_relaxed(image, topic, node, *default) => {
            Harm::Unsynced
        }
        Loss::Crash { .. } => Harm::Crashed,
        Loss::Unsure => Harm::Doubt,
        Loss::Directories(ids) => {
            let directory = topic.directory(partition, node).or(home);
            if directory.is_some_and(|id| ids.contains(&id)) { Harm::Lost } else { Harm::None }
        }
        Loss::Everything => Harm::Lost,
    };

    let mut records =
        Vec::from_iter(image.is_alive(node).then_some(MetadataRecord::FenceBroker { node }));
    records.extend(follow(view, &Turn { node, alive: false, harm: &harm }));
    Ok((records, ()))
}

//! Controller decisions: take an image and an operation, return records and an outcome.
//!
//! Decisions are pure: the same image, operation and random bytes give the same result, and nothing
//! is written here. An item of an operation sees the effects of the items before it, because their
//! records are replayed on a working image. Each subject has its own file.

mod adopt;
mod balancing;
mod brokers;
mod changes;
mod checks;
mod configs;
pub(crate) mod defaults;
mod demotions;
mod directories;
mod draft;
mod elections;
mod mirror_steps;
mod mirrors;
mod moves;
mod mutant;
mod partitions;
mod policy;
pub(crate) mod recovery;
mod restore;
mod steer;
mod tend;
mod tier_settings;
mod tiers;
mod topics;
pub(crate) mod topology;
mod trouble;

use std::collections::BTreeMap;

use env::Random;
use records::Offset;
use uuid::Uuid;

use self::changes::View;
pub use self::defaults::Defaults;
use self::draft::Draft;
use self::mutant::{Mutant, is_planted};
pub use self::restore::{restoring, was_secured};
pub use self::steer::may_leave;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::level::Level;
use crate::limits::PRODUCER_ID_BLOCK_MAX;
use crate::operation::{ConfigAlteration, Operation, Outcome, ProducerIdBlock};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::safety::Identity;
use crate::steering::PartitionAtEpoch;

/// Decides `operation` against `image`. `random` supplies topic ids and the broker at which replica
/// placement starts. A validation returns its outcome and no records.
#[must_use]
pub fn decide(
    image: &Image,
    operation: &Operation,
    defaults: &Defaults,
    random: &dyn Random,
) -> (Vec<MetadataRecord>, Outcome) {
    let view = View { image, defaults };
    let mut draft =
        Draft { image: image.clone(), defaults: *defaults, records: Vec::new(), replayed: 0 };
    let outcome = match operation {
        Operation::As(login, operation) if login.check(&image.policy).is_ok() => {
            return decide(image, operation, defaults, random);
        }
        Operation::As(..) => Outcome::LoginEnded,
        Operation::DryRun(operation) => {
            return (Vec::new(), decide(image, operation, defaults, random).1);
        }
        Operation::Lease { name, holder, now_ms, until_ms } => {
            let is_taken = |(other, end_ms): &(u64, i64)| other != holder && now_ms < end_ms;
            if image.leases.get(name).is_some_and(is_taken) {
                Outcome::Noted(Err(checks::invalid(format!("Another run has the lease {name}."))))
            } else {
                let held = until_ms.map(|end_ms| (*holder, end_ms));
                draft.write(vec![MetadataRecord::Lease { name: name.clone(), held }]);
                Outcome::Noted(Ok(()))
            }
        }
        Operation::ReserveStop { node, now_ms, beside } => {
            let reserved = steer::reserve_stop(image, *node, *now_ms, beside);
            Outcome::Noted(reserved.map(|record| draft.write(vec![record])))
        }
        Operation::Bootstrap { cluster_id, features } => {
            draft.write(bootstrap(image, cluster_id, features, random));
            Outcome::Bootstrapped
        }
        Operation::CreateTopics { topics, .. } => {
            let is_for_queue = false;
            Outcome::TopicsCreated(topics::create(&mut draft, topics, is_for_queue, random))
        }
        Operation::AdoptTopics { node, topics, next_producer_id } => {
            Outcome::TopicsAdopted(adopt::adopt(&mut draft, *node, topics, *next_producer_id))
        }
        Operation::DeleteTopics { ids } => {
            Outcome::TopicsDeleted(draft.each(ids, |image, id| topics::delete(image, *id)))
        }
        Operation::CreatePartitions { topics, now_ms, .. } => {
            let grower = topics::Grower::User { now_ms: *now_ms };
            Outcome::PartitionsCreated(topics::grow(&mut draft, topics, grower, random))
        }
        Operation::AlterConfigs { alterations, .. } => {
            let results = draft.each(alterations, configs::alter);
            if alterations.iter().any(may_lower_min_in_sync) {
                let records = draft.view().review_eligible();
                draft.write(records);
            }
            Outcome::ConfigsAltered(results)
        }
        Operation::RegisterBroker {
            node,
            previous,
            incarnation,
            endpoints,
            rack,
            directories,
            replaced,
            fenced,
        } => {
            let registration = brokers::Registration {
                node: *node,
                previous: *previous,
                incarnation: *incarnation,
                endpoints,
                rack: rack.as_deref(),
                directories,
                replaced,
                fenced: *fenced,
            };
            Outcome::BrokerRegistered(draft.one(brokers::register(view, &registration)))
        }
        Operation::FenceBroker { node, epoch } => {
            Outcome::BrokerFenced(draft.one(brokers::fence(view, *node, *epoch)))
        }
        Operation::HandOver { node, epoch } => {
            Outcome::BrokerFenced(draft.one(brokers::hand_over(view, *node, *epoch)))
        }
        Operation::UnfenceBroker { node, epoch } => {
            Outcome::BrokerFenced(draft.one(brokers::unfence(view, *node, *epoch)))
        }
        Operation::UnregisterBroker { node } => {
            Outcome::BrokerUnregistered(draft.one(brokers::unregister(view, *node)))
        }
        Operation::AllocateProducerIds { node, count } => {
            Outcome::ProducerIds(draft.one(producer_ids(image, *node, *count)))
        }
        Operation::UpdateFeatures { levels, .. } => {
            let mut results = BTreeMap::new();
            for (name, level) in levels {
                let decision = feature(draft.image(), name, *level);
                results.insert(name.clone(), draft.one(decision));
            }
            Outcome::FeaturesUpdated(results)
        }
        Operation::AlterPartitions { node, broker_epoch, changes } => {
            let results = changes.iter().map(|change| {
                let decision = partitions::alter(draft.view(), *node, *broker_epoch, change);
                if let Err(Refusal::IneligibleReplica { node }) = decision {
                    let voiding = partitions::void(draft.image(), change, node);
                    draft.write(voiding.into_iter().collect());
                }
                draft.one(decision)
            });
            Outcome::PartitionsAltered(results.collect())
        }
        Operation::ElectLeaders { partitions, unclean } => Outcome::LeadersElected(
            elections::on_request(&mut draft, partitions.as_deref(), *unclean),
        ),
        Operation::Reassign { partitions, may_change_factor } => {
            Outcome::Reassigned(draft.each_in_view(partitions, |view, request| {
                Ok((moves::reassign(view, request, *may_change_factor)?, ()))
            }))
        }
        Operation::ChangeDirectory(change) => Outcome::DirectoryChanged(
            moves::change_directory(image, change).map(|records| draft.write(records)),
        ),
        Operation::ChangePolicy(changes) => {
            Outcome::PolicyChanged(policy::change_each(&mut draft, changes, random))
        }
        Operation::ChangePolicyAs { login, administrators, changes } => {
            let (login, administrators) = (login.as_ref(), administrators.as_ref());
            let results = policy::change_as(&mut draft, login, administrators, changes, random);
            Outcome::PolicyChanged(results)
        }
        Operation::Tend => {
            draft.write(tend::tend(view));
            Outcome::Tended
        }
        Operation::Upgrade(level) => {
            if *level > image.level() {
                draft.write(vec![MetadataRecord::Level(*level)]);
            }
            Outcome::Noted(Ok(()))
        }
        Operation::Announce(node, values) => {
            draft.write(crate::shared_settings::announce(image, *node, values));
            if draft.records.iter().any(|it| matches!(it, MetadataRecord::AgreedSettings(_))) {
                // `min.insync.replicas` may be lower now.
                let records = draft.view().review_eligible();
                draft.write(records);
            }
            Outcome::Noted(Ok(()))
        }
        Operation::ReportLoss { node, previous, loss } => {
            Outcome::Noted(draft.one(brokers::report_loss(view, *node, *previous, loss)))
        }
        Operation::Dispute { node, broker_epoch, partitions } => {
            Outcome::Noted(checks::check_epoch(image, *node, *broker_epoch).map(|_| {
                // A partition in a later epoch has another leader, which the follower judges again.
                draft.each_in_view(partitions, |view, led| {
                    elections::dispute(view, *node, *led).map(|records| (records, ()))
                });
            }))
        }
        Operation::RenewLeader(led) => {
            Outcome::Noted(elections::renew(view, *led).map(|records| draft.write(records)))
        }
        Operation::ForceLeaders(choices) => {
            Outcome::LeadersElected(elections::force(&mut draft, choices))
        }
        Operation::Settle(offsets) => {
            draft.each_in_view(offsets, settle);
            Outcome::Noted(Ok(()))
        }
        Operation::Steer(steer) => Outcome::Noted(steer::steer(&mut draft, steer)),
        Operation::Tier(tier) => {
            Outcome::Noted(tiers::decide(view, tier).map(|it| draft.write(it)))
        }
        Operation::Restore(part) => {
            Outcome::Noted(restore::decide(image, part).map(|it| draft.write(it)))
        }
        Operation::Mirror(it) => Outcome::Noted(mirrors::decide(&mut draft, it, random)),
        Operation::Declare(pattern, mode) => {
            let checked = mode.iter().try_for_each(|it| image.services().check(pattern, it));
            if checked.is_ok() && image.services().get(pattern) != mode.as_ref() {
                draft.write(vec![MetadataRecord::Declaration {
                    pattern: pattern.clone(),
                    mode: mode.clone(),
                }]);
            }
            Outcome::Noted(checked.map_err(checks::invalid))
        }
        Operation::ChangeCatalog(request) => {
            let changes = image.catalog().decide(request).map_err(checks::invalid);
            Outcome::Noted(changes.map(|all| {
                draft.write(all.into_iter().map(Box::new).map(MetadataRecord::Catalog).collect());
            }))
        }
        Operation::ChangeTopology { request, author, .. } => {
            let create = |topic: &crate::new_topic::NewTopic| {
                let is_for_queue = true;
                let mut created =
                    topics::create(&mut draft, std::slice::from_ref(topic), is_for_queue, random);
                created.remove(0).map(|it| it.id)
            };
            let decision = crate::decide::topology::decide(image, request, create);
            Outcome::TopologyChanged(decision.map(|change| {
                let mut records = topology::keep_letters(image, request);
                let retention = crate::decide::topology::retain_streams(image, change.as_ref());
                let handover = topology::hand_over_topic(image, request, change.as_ref());
                records.extend(change);
                records.extend(handover);
                records.extend(retention);
                records.extend(topology::attribute(image, request, author.as_ref()));
                draft.write(records);
            }))
        }
    };

    mirrors::keep_acls_off_new_topics(&mut draft);
    let mut records = draft.records;
    match operation {
        Operation::CreateTopics { directories, .. }
        | Operation::CreatePartitions { directories, .. }
        | Operation::ChangeTopology { directories, .. } => {
            directories::place(image, &mut records, directories.as_ref());
        }
        // The balancer chooses the directories for its own moves, by their free space.
        Operation::Tend | Operation::Reassign { .. } | Operation::Mirror(_) => {
            directories::place(image, &mut records, None);
        }
        _ => {}
    }
    (records, outcome)
}

/// Whether a change may touch `min.insync.replicas`.
fn may_lower_min_in_sync(alteration: &ConfigAlteration) -> bool {
    let is_named = match &alteration.change {
        crate::operation::ConfigChange::Incremental(edits) => {
            edits.iter().any(|(key, _)| key == defaults::MIN_IN_SYNC)
        }
        crate::operation::ConfigChange::Replace(_)
        | crate::operation::ConfigChange::ReplaceExcept { .. } => true,
    };
    is_named && !matches!(alteration.resource, ConfigResource::Group(_))
}

/// Records `offset` as settled, which means that every replica has it. Does nothing unless all replicas are in sync: the offset
/// was committed, so only then have they all passed it.
fn settle(
    view: View<'_>,
    (led, offset): &(PartitionAtEpoch, i64),
) -> Result<(Vec<MetadataRecord>, ()), Refusal> {
    let (topic, partition) = elections::in_epoch(view, *led)?;
    let mut next = partition.clone();
    if partition.is_whole() || is_planted(Mutant::SettlesWithoutAll) {
        next.safety = next.safety.settled_at(Offset(*offset));
    }
    Ok((view.change(topic, led.partition, next, None), ()))
}

/// The first records of a new cluster: its id, its level and its features. None if the cluster has an id already.
fn bootstrap(
    image: &Image,
    cluster_id: &str,
    features: &BTreeMap<String, i16>,
    random: &dyn Random,
) -> Vec<MetadataRecord> {
    if image.cluster_id.is_some() {
        return Vec::new();
    }
    let id = MetadataRecord::ClusterId { id: cluster_id.to_owned() };
    let levels = features.iter().map(|(name, level)| feature_record(name, *level));
    let identity = Identity { id: Uuid::from_bytes(random.id()), recovery: None };
    let first = [id, MetadataRecord::Identity(identity), MetadataRecord::Level(Level::NEWEST)];
    first.into_iter().chain(levels).collect()
}

/// Allocates the next `count` producer ids to `node`.
fn producer_ids(
    image: &Image,
    node: NodeId,
    count: i32,
) -> Result<(Vec<MetadataRecord>, ProducerIdBlock), Refusal> {
    if image.broker(node).is_none() {
        return Err(Refusal::UnknownBroker { node });
    }

    if !(1..=PRODUCER_ID_BLOCK_MAX).contains(&count) {
        return Err(Refusal::InvalidRequest {
            reason: format!("A block has 1 to {PRODUCER_ID_BLOCK_MAX} producer ids, not {count}."),
        });
    }

    let first = image.next_producer_id;
    let next = first.checked_add(i64::from(count)).ok_or(Refusal::ProducerIdsExhausted)?;
    Ok((vec![MetadataRecord::ProducerIds { next }], ProducerIdBlock { first, count }))
}

fn feature(image: &Image, name: &str, level: i16) -> Result<(Vec<MetadataRecord>, ()), Refusal> {
    if level < 0 {
        return Err(Refusal::FeatureUpdateFailed {
            reason: format!("Feature {name} cannot have level {level}."),
        });
    }
    if image.features.get(name) == Some(&level) {
        return Ok((Vec::new(), ()));
    }
    Ok((vec![feature_record(name, level)], ()))
}

fn feature_record(name: &str, level: i16) -> MetadataRecord {
    MetadataRecord::Feature { name: name.to_owned(), level }
}

#[cfg(test)]
mod tests;

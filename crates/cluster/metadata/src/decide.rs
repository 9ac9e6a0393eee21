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
mod elections;
mod mirror_steps;
mod mirrors;
mod moves;
mod mutant;
mod partitions;
mod pending_changes;
mod placement_commands;
mod policy;
mod reconcile;
pub(crate) mod recovery;
mod replica_problems;
mod restore;
mod streams;
mod tier_settings;
mod tiers;
mod topics;
pub(crate) mod topology;

use std::collections::BTreeMap;

use env::Random;
use records::Offset;
use uuid::Uuid;

use self::changes::DecisionContext;
pub use self::defaults::ControllerDefaults;
use self::elections::ElectionType;
use self::mutant::{Mutant, is_injected};
use self::pending_changes::PendingChanges;
pub use self::placement_commands::may_leave;
pub use self::restore::{restore_operations, was_secured};
use self::topics::TopicPurpose;
use crate::controller_error::ControllerError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::level::Level;
use crate::limits::PRODUCER_ID_BLOCK_MAX;
use crate::operation::{ConfigAlteration, Operation, Outcome, ProducerIdBlock};
use crate::placement_control::PartitionAtEpoch;
use crate::record::MetadataRecord;
use crate::safety::Identity;

/// Decides a controller `operation` against `image`. Returns the metadata records to commit and the
/// outcome for the caller; a dry run returns no records.
///
/// `random` supplies topic ids and the broker at which replica placement starts.
#[must_use]
pub fn decide(
    image: &Image,
    operation: &Operation,
    defaults: &ControllerDefaults,
    random: &dyn Random,
) -> (Vec<MetadataRecord>, Outcome) {
    let view = DecisionContext { image, defaults };
    let mut draft = PendingChanges {
        image: image.clone(),
        defaults: *defaults,
        records: Vec::new(),
        replayed_count: 0,
    };
    let outcome = match operation {
        Operation::AsUser(login, operation) if login.check(&image.policy).is_ok() => {
            return decide(image, operation, defaults, random);
        }
        Operation::AsUser(..) => Outcome::LoginEnded,
        Operation::DryRun(operation) => {
            return (Vec::new(), decide(image, operation, defaults, random).1);
        }
        Operation::Lease {
            name,
            holder,
            now_ms,
            until_ms,
        } => {
            let is_taken = |(other, end_ms): &(u64, i64)| other != holder && now_ms < end_ms;
            if image.leases.get(name).is_some_and(is_taken) {
                Outcome::Noted(Err(checks::invalid_request(format!(
                    "Another run has the lease {name}."
                ))))
            } else {
                let holder_and_end = until_ms.map(|end_ms| (*holder, end_ms));
                draft.append(vec![MetadataRecord::Lease {
                    name: name.clone(),
                    holder_and_end,
                }]);
                Outcome::Noted(Ok(()))
            }
        }
        Operation::ReserveStop {
            node,
            now_ms,
            known_stopping: stopping_nodes,
        } => {
            let reservation =
                placement_commands::reserve_stop(image, *node, *now_ms, stopping_nodes);
            Outcome::Noted(reservation.map(|record| draft.append(vec![record])))
        }
        Operation::Bootstrap {
            cluster_id,
            features,
        } => {
            draft.append(bootstrap_records(image, cluster_id, features, random));
            Outcome::Bootstrapped
        }
        Operation::CreateTopics { topics, .. } => {
            let results = topics::create_topics(&mut draft, topics, TopicPurpose::Ordinary, random);
            Outcome::TopicsCreated(results)
        }
        Operation::AdoptTopics {
            node,
            topics,
            next_producer_id,
        } => Outcome::TopicsAdopted(adopt::adopt_topics(
            &mut draft,
            *node,
            topics,
            *next_producer_id,
        )),
        Operation::DeleteTopics { ids } => Outcome::TopicsDeleted(
            draft.decide_each(ids, |image, id| topics::delete_topic(image, *id)),
        ),
        Operation::CreatePartitions { topics, now_ms, .. } => {
            let grower = topics::PartitionRequester::User { now_ms: *now_ms };
            Outcome::PartitionsCreated(topics::create_partitions(
                &mut draft, topics, grower, random,
            ))
        }
        Operation::AlterConfigs { alterations, .. } => {
            let results = draft.decide_each(alterations, configs::alter_config);
            if alterations.iter().any(may_lower_min_isr) {
                let records = draft.context().recompute_eligible_replicas();
                draft.append(records);
            }
            Outcome::ConfigsAltered(results)
        }
        Operation::RegisterBroker {
            node,
            previous_epoch: previous,
            incarnation,
            endpoints,
            rack,
            directories,
            replaced_directories: replaced,
            fenced,
        } => {
            let registration = brokers::Registration {
                node: *node,
                previous_epoch: *previous,
                incarnation: *incarnation,
                endpoints,
                rack: rack.as_deref(),
                directories,
                replaced_directories: replaced,
                fenced: *fenced,
            };
            Outcome::BrokerRegistered(draft.append_decision(brokers::register(view, &registration)))
        }
        Operation::FenceBroker { node, epoch } => {
            Outcome::BrokerFenced(draft.append_decision(brokers::fence(view, *node, *epoch)))
        }
        Operation::ControlledShutdown { node, epoch } => Outcome::BrokerFenced(
            draft.append_decision(brokers::fence_for_shutdown(view, *node, *epoch)),
        ),
        Operation::UnfenceBroker { node, epoch } => {
            Outcome::BrokerFenced(draft.append_decision(brokers::unfence(view, *node, *epoch)))
        }
        Operation::UnregisterBroker { node } => {
            Outcome::BrokerUnregistered(draft.append_decision(brokers::unregister(view, *node)))
        }
        Operation::AllocateProducerIds { node, count } => {
            Outcome::ProducerIds(draft.append_decision(allocate_producer_ids(image, *node, *count)))
        }
        Operation::UpdateFeatures { levels, .. } => {
            let mut results = BTreeMap::new();
            for (name, level) in levels {
                let decision = update_feature(draft.image(), name, *level);
                results.insert(name.clone(), draft.append_decision(decision));
            }
            Outcome::FeaturesUpdated(results)
        }
        Operation::AlterPartitions {
            node,
            broker_epoch,
            changes,
        } => {
            let results = changes.iter().map(|change| {
                let decision = partitions::alter_isr(draft.context(), *node, *broker_epoch, change);
                if let Err(ControllerError::IneligibleReplica { node }) = decision {
                    let epoch_bump = partitions::invalidate_isr_change(draft.image(), change, node);
                    draft.append(epoch_bump.into_iter().collect());
                }
                draft.append_decision(decision)
            });
            Outcome::PartitionsAltered(results.collect())
        }
        Operation::ElectLeaders {
            partitions,
            unclean,
        } => {
            let election_type = if *unclean {
                ElectionType::Unclean
            } else {
                ElectionType::Preferred
            };
            Outcome::LeadersElected(elections::elect_leaders(
                &mut draft,
                partitions.as_deref(),
                election_type,
            ))
        }
        Operation::Reassign {
            partitions,
            may_change_factor,
        } => Outcome::Reassigned(draft.decide_each_in_context(partitions, |view, request| {
            Ok((moves::reassign(view, request, *may_change_factor)?, ()))
        })),
        Operation::ChangeDirectory(change) => Outcome::DirectoryChanged(
            moves::change_directory(image, change).map(|records| draft.append(records)),
        ),
        Operation::ChangePolicy(changes) => {
            Outcome::PolicyChanged(policy::change_policy(&mut draft, changes, random))
        }
        Operation::ChangePolicyAs {
            login,
            administrators,
            changes,
        } => {
            let (login, administrators) = (login.as_ref(), administrators.as_ref());
            let results =
                policy::change_policy_as(&mut draft, login, administrators, changes, random);
            Outcome::PolicyChanged(results)
        }
        Operation::Reconcile => {
            draft.append(reconcile::reconcile_partitions(view));
            Outcome::Tended
        }
        Operation::Upgrade(level) => {
            if *level > image.level() {
                draft.append(vec![MetadataRecord::Level(*level)]);
            }
            Outcome::Noted(Ok(()))
        }
        Operation::AnnounceSettings(node, values) => {
            draft.append(crate::shared_settings::announce_settings(
                image, *node, values,
            ));
            if draft
                .records
                .iter()
                .any(|record| matches!(record, MetadataRecord::AgreedSettings(_)))
            {
                // `min.insync.replicas` may be lower now.
                let records = draft.context().recompute_eligible_replicas();
                draft.append(records);
            }
            Outcome::Noted(Ok(()))
        }
        Operation::ReportLoss {
            node,
            previous_epoch: previous,
            loss,
        } => Outcome::Noted(
            draft.append_decision(brokers::report_loss(view, *node, *previous, loss)),
        ),
        Operation::DeposeLeaders {
            node,
            broker_epoch,
            partitions,
        } => {
            Outcome::Noted(
                checks::check_broker_epoch(image, *node, *broker_epoch).map(|_| {
                    // A partition in a later epoch has another leader, which the follower judges
                    // again.
                    draft.decide_each_in_context(partitions, |view, partition| {
                        elections::depose_leader(view, *node, *partition)
                            .map(|records| (records, ()))
                    });
                }),
            )
        }
        Operation::BumpLeaderEpoch(partition) => Outcome::Noted(
            elections::bump_leader_epoch(view, *partition).map(|records| draft.append(records)),
        ),
        Operation::ForceLeaders(choices) => {
            Outcome::LeadersElected(elections::force_leaders(&mut draft, choices))
        }
        Operation::RecordReplicatedOffsets(offsets) => {
            draft.decide_each_in_context(offsets, record_replicated_offset);
            Outcome::Noted(Ok(()))
        }
        Operation::ConfirmSync(partitions) => {
            draft.decide_each_in_context(partitions, |view, partition| {
                moves::confirm_sync(view, *partition).map(|records| (records, ()))
            });
            Outcome::Noted(Ok(()))
        }
        Operation::ManagePlacement(command) => Outcome::Noted(
            placement_commands::decide_placement_command(&mut draft, command),
        ),
        Operation::Tier(tier) => Outcome::Noted(
            tiers::decide_tier_operation(view, tier).map(|records| draft.append(records)),
        ),
        Operation::Restore(part) => Outcome::Noted(
            restore::accept_backup_chunk(image, part).map(|records| draft.append(records)),
        ),
        Operation::Mirror(request) => Outcome::Noted(mirrors::decide_mirror_operation(
            &mut draft, request, random,
        )),
        Operation::DeclareService(pattern, mode) => {
            let validation = mode.iter().try_for_each(|mode| {
                image.services().check(pattern, mode)?;
                streams::check_service(image, pattern, mode)
            });
            if validation.is_ok() && image.services().get(pattern) != mode.as_ref() {
                draft.append(vec![MetadataRecord::Declaration {
                    pattern: pattern.clone(),
                    mode: mode.clone(),
                }]);
            }
            Outcome::Noted(validation.map_err(checks::invalid_request))
        }
        Operation::DeclareStream { change, .. } => {
            Outcome::Noted(streams::declare_stream(&mut draft, change, random))
        }
        Operation::ChangeCatalog(request) => {
            let changes = image
                .catalog()
                .changes_for(request)
                .map_err(checks::invalid_request);
            Outcome::Noted(changes.map(|changes| {
                draft.append(
                    changes
                        .into_iter()
                        .map(Box::new)
                        .map(MetadataRecord::Catalog)
                        .collect(),
                );
            }))
        }
        Operation::ChangeTopology {
            request, author, ..
        } => {
            let create = |topic: &crate::new_topic::NewTopic| {
                let mut results = topics::create_topics(
                    &mut draft,
                    std::slice::from_ref(topic),
                    TopicPurpose::Queue,
                    random,
                );
                results.remove(0).map(|topic| topic.id)
            };
            let decision = crate::decide::topology::decide_topology_request(image, request, create);
            Outcome::TopologyChanged(decision.map(|change| {
                let mut records = topology::dead_letter_retention_records(image, request);
                let retention =
                    crate::decide::topology::stream_retention_records(image, change.as_ref());
                let handover = topology::topic_handover_records(image, request, change.as_ref());
                records.extend(change);
                records.extend(handover);
                records.extend(retention);
                records.extend(topology::route_author_record(
                    image,
                    request,
                    author.as_ref(),
                ));
                draft.append(records);
            }))
        }
    };

    mirrors::keep_acls_off_new_topics(&mut draft);
    let mut records = draft.records;
    match operation {
        Operation::CreateTopics { directories, .. }
        | Operation::CreatePartitions { directories, .. }
        | Operation::DeclareStream { directories, .. }
        | Operation::ChangeTopology { directories, .. } => {
            directories::assign_directories(image, &mut records, directories.as_ref());
        }
        // The balancer chooses the directories for its own moves, by their free space.
        Operation::Reconcile | Operation::Reassign { .. } | Operation::Mirror(_) => {
            directories::assign_directories(image, &mut records, None);
        }
        _ => {}
    }
    (records, outcome)
}

/// Whether a config change may touch `min.insync.replicas`. A full replacement always may; a group
/// has no such setting.
fn may_lower_min_isr(alteration: &ConfigAlteration) -> bool {
    let touches_setting = match &alteration.change {
        crate::operation::ConfigChange::Incremental(edits) => {
            edits.iter().any(|(key, _)| key == defaults::MIN_IN_SYNC)
        }
        crate::operation::ConfigChange::Replace(_)
        | crate::operation::ConfigChange::ReplaceExcept { .. } => true,
    };
    touches_setting && !matches!(alteration.resource, ConfigResource::Group(_))
}

/// Records that every replica of a partition has the committed `offset`, so that compaction may
/// remove tombstones below it.
///
/// Does nothing unless all replicas are in sync, because only then have they all passed it.
/// `is_injected` is false outside tests, which use it to plant bugs.
fn record_replicated_offset(
    view: DecisionContext<'_>,
    (partition_at_epoch, offset): &(PartitionAtEpoch, i64),
) -> Result<(Vec<MetadataRecord>, ()), ControllerError> {
    let (topic, partition) = checks::find_partition_at_epoch(view.image, *partition_at_epoch)?;
    let mut next = partition.clone();
    if partition.is_fully_in_sync() || is_injected(Mutant::SettlesWithoutAll) {
        next.election_state = next.election_state.with_replicated_offset(Offset(*offset));
    }
    Ok((
        view.change_partition(topic, partition_at_epoch.partition, next, None),
        (),
    ))
}

/// The first records of a new cluster: its id, a random identity, its metadata version level and
/// its features. Empty if the cluster has an id already.
fn bootstrap_records(
    image: &Image,
    cluster_id: &str,
    features: &BTreeMap<String, i16>,
    random: &dyn Random,
) -> Vec<MetadataRecord> {
    if image.cluster_id.is_some() {
        return Vec::new();
    }
    let id = MetadataRecord::ClusterId {
        id: cluster_id.to_owned(),
    };
    let levels = features
        .iter()
        .map(|(name, level)| feature_record(name, *level));
    let identity = Identity {
        id: Uuid::from_bytes(random.id()),
        recovery: None,
    };
    let first = [
        id,
        MetadataRecord::Identity(identity),
        MetadataRecord::Level(Level::NEWEST),
    ];
    first.into_iter().chain(levels).collect()
}

/// Allocates the next `count` producer ids to `node`.
fn allocate_producer_ids(
    image: &Image,
    node: NodeId,
    count: i32,
) -> Result<(Vec<MetadataRecord>, ProducerIdBlock), ControllerError> {
    if image.broker(node).is_none() {
        return Err(ControllerError::UnknownBroker { node });
    }

    if !(1..=PRODUCER_ID_BLOCK_MAX).contains(&count) {
        return Err(ControllerError::InvalidRequest {
            reason: format!("A block has 1 to {PRODUCER_ID_BLOCK_MAX} producer ids, not {count}."),
        });
    }

    let first = image.next_producer_id;
    let next = first
        .checked_add(i64::from(count))
        .ok_or(ControllerError::ProducerIdsExhausted)?;
    Ok((
        vec![MetadataRecord::ProducerIds { next }],
        ProducerIdBlock { first, count },
    ))
}

/// Finalizes a feature at `level`. Writes no record if it has that level already.
fn update_feature(
    image: &Image,
    name: &str,
    level: i16,
) -> Result<(Vec<MetadataRecord>, ()), ControllerError> {
    if level < 0 {
        return Err(ControllerError::FeatureUpdateFailed {
            reason: format!("Feature {name} cannot have level {level}."),
        });
    }
    if image.features.get(name) == Some(&level) {
        return Ok((Vec::new(), ()));
    }
    Ok((vec![feature_record(name, level)], ()))
}

fn feature_record(name: &str, level: i16) -> MetadataRecord {
    MetadataRecord::Feature {
        name: name.to_owned(),
        level,
    }
}

#[cfg(test)]
mod tests;

//! Topics: create, delete, add partitions.

use std::collections::{BTreeMap, BTreeSet};

use env::Random;
use records::LeaderEpoch;

use super::configs::check_config_values;
use super::pending_changes::PendingChanges;
use crate::controller_error::ControllerError;
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::PartitionImage;
use crate::internal::{self, InternalTopic};
use crate::limits::{PARTITIONS_PER_OPERATION_MAX, REPLICAS_DEFAULT, REPLICAS_PER_PARTITION_MAX};
use crate::new_topic::{NewTopic, Placement};
use crate::node_list::NodeList;
use crate::operation::{CreatedTopic, NewPartitions};
use crate::placement::{BrokerLoads, assign_replicas};
use crate::placement_control::{PlacementMode, ServiceState};
use crate::record::MetadataRecord;
use crate::topic_name::{check_topic_name, find_colliding_topic};

type Decision<T> = Result<(Vec<MetadataRecord>, T), ControllerError>;

/// What a new topic is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicPurpose {
    Ordinary,
    /// It stores an AMQP queue, so its name may differ from an existing one only in `.` and `_`.
    Queue,
}

/// Handles `CreateTopics`: validates each topic, assigns its replicas, and appends its records to
/// `draft`. Returns one result for each.
pub(super) fn create_topics(
    draft: &mut PendingChanges,
    topics: &[NewTopic],
    purpose: TopicPurpose,
    random: &dyn Random,
) -> Vec<Result<CreatedTopic, ControllerError>> {
    let duplicates = duplicates(topics.iter().map(|topic| topic.name.as_str()));
    let mut partitions_left = PARTITIONS_PER_OPERATION_MAX;
    let mut loads = BrokerLoads::for_placement(draft.image());
    draft.decide_each(topics, |image, topic| {
        reject_duplicate(&duplicates, &topic.name)?;
        check_topic_name(&topic.name)?;
        if image.topic(&topic.name).is_some() {
            return Err(ControllerError::TopicExists {
                name: topic.name.clone(),
            });
        }

        // Groups may differ only in `.` and `_`, and each needs a topic for its dead letters. So
        // may queues.
        let is_dead_letter_topic = topic
            .configs
            .get("errors.deadletterqueue.group.enable")
            .is_some_and(|value| value == "true");
        if !is_dead_letter_topic
            && purpose != TopicPurpose::Queue
            && let Some(other) = find_colliding_topic(image, &topic.name)
        {
            return Err(ControllerError::InvalidTopicName {
                name: topic.name.clone(),
                reason: format!(
                    "Topic '{}' collides with existing topic: {other}",
                    topic.name
                ),
            });
        }

        check_config_values(&topic.configs)?;
        super::configs::check_delivery_delay(topic.internal, &BTreeMap::new(), &topic.configs)?;
        super::tier_settings::check_tiering_config(
            topic.internal,
            &BTreeMap::new(),
            &topic.configs,
        )?;
        let replicas = match &topic.placement {
            Placement::Spread {
                partitions,
                replication_factor,
            } => {
                let count = positive_partition_count(*partitions)?;
                take_from_budget(&mut partitions_left, count)?;
                let factor = effective_replication_factor(
                    image,
                    topic.has_fixed_replication_factor,
                    *replication_factor,
                );
                assign_replicas(image, count, factor, &mut loads, random)?
            }
            Placement::Manual(assignments) => {
                take_from_budget(&mut partitions_left, assignments.len())?;
                let replica_lists: Vec<&[NodeId]> = ordered_replica_lists(assignments)?;
                check_assignments(image, &replica_lists, None)?;
                replica_lists.into_iter().map(NodeList::from).collect()
            }
        };

        let id = TopicId::random(random);
        let created = CreatedTopic {
            id,
            name: topic.name.clone(),
            partitions: i32::try_from(replicas.len()).unwrap_or(i32::MAX),
            replication_factor: replicas
                .first()
                .and_then(|list| i16::try_from(list.len()).ok())
                .unwrap_or(i16::MAX),
        };

        let mut records = Vec::with_capacity(1 + replicas.len() + topic.configs.len());
        records.push(MetadataRecord::Topic {
            id,
            name: topic.name.clone(),
            internal: topic.internal,
        });
        if topic.has_fixed_replication_factor {
            records.push(MetadataRecord::FixedFactor { topic: id });
        }
        if matches!(topic.placement, Placement::Manual(_)) {
            records.push(MetadataRecord::Placing {
                topic: id,
                placing: PlacementMode::Manual,
            });
        }

        add_partitions(&mut records, image, id, 0, replicas);
        records.extend(initial_config_records(
            &topic.name,
            topic.internal,
            &topic.configs,
        ));
        Ok((records, created))
    })
}

/// The `SetConfig` records of a new topic. An internal topic always gets the configs that it needs.
pub(super) fn initial_config_records(
    name: &str,
    is_internal: bool,
    requested: &BTreeMap<String, String>,
) -> impl Iterator<Item = MetadataRecord> {
    let mut configs = requested.clone();
    if is_internal && let Some(internal_topic) = InternalTopic::from_name(name) {
        internal_topic.apply_defaults(&mut configs);
    }
    let resource = ConfigResource::Topic(name.to_owned());
    configs
        .into_iter()
        .map(move |(key, value)| MetadataRecord::SetConfig {
            resource: resource.clone(),
            key,
            value,
        })
}

pub(super) fn delete_topic(image: &Image, id: TopicId) -> Decision<String> {
    let topic = image
        .topic_by_id(id)
        .ok_or(ControllerError::UnknownTopicId { id })?;
    internal::check_deletion(image, topic)?;
    Ok((
        vec![MetadataRecord::RemoveTopic { id }],
        topic.name.to_string(),
    ))
}

/// Handles `CreatePartitions`, with one result for each topic. A read-only mirrored topic grows
/// only at its mirror's request.
pub(super) fn create_partitions(
    draft: &mut PendingChanges,
    topics: &[NewPartitions],
    requester: PartitionRequester,
    random: &dyn Random,
) -> Vec<Result<(), ControllerError>> {
    let duplicates = duplicates(topics.iter().map(|topic| topic.name.as_str()));
    let mut partitions_left = PARTITIONS_PER_OPERATION_MAX;
    let mut loads = BrokerLoads::for_placement(draft.image());
    draft.decide_each(topics, |image, request| {
        reject_duplicate(&duplicates, &request.name)?;
        let topic = image
            .topic(&request.name)
            .ok_or_else(|| ControllerError::UnknownTopic { name: request.name.clone() })?;
        if topic.internal {
            // The number of partitions determines the partition that a key is stored in.
            return Err(ControllerError::InvalidPartitions {
                reason: format!(
                    "The number of partitions of the internal topic {} cannot be changed: what is \
                     stored in it would be looked for in other partitions and not be found.",
                    request.name
                ),
            });
        }

        if image.streams().contains_key(&topic.name) {
            let reason = format!("The topic {} holds a stream, which has one partition.", request.name);
            return Err(ControllerError::InvalidPartitions { reason });
        }

        if topic.is_read_only() && matches!(requester, PartitionRequester::User { .. }) {
            let reason = format!(
                "The topic {} is a mirror, and gets its partitions from its source.",
                request.name
            );
            return Err(ControllerError::InvalidPartitions { reason });
        }

        let current_count = topic.partitions.len();
        let total = usize::try_from(request.total).unwrap_or(0);
        if total <= current_count {
            let reason = if total == current_count {
                format!("Topic already has {current_count} partition(s).")
            } else {
                format!(
                    "The topic {} currently has {current_count} partition(s); {} would not be an increase.",
                    request.name, request.total
                )
            };
            return Err(ControllerError::InvalidPartitions { reason });
        }

        let added_count = total - current_count;
        take_from_budget(&mut partitions_left, added_count)?;
        let factor = match topic.placement_mode {
            PlacementMode::ReplicationFactor(replicas) => usize::from(replicas),
            PlacementMode::Automatic | PlacementMode::Manual => topic.replication_factor(0),
        };
        let replicas = match &request.assignments {
            None => {
                let existing_factor = i16::try_from(factor).unwrap_or(i16::MAX);
                let factor = self::effective_replication_factor(image, topic.has_fixed_replication_factor, existing_factor);
                assign_replicas(image, added_count, factor, &mut loads, random)?
            }
            Some(lists) => {
                if lists.len() != added_count {
                    return Err(ControllerError::InvalidReplicaAssignment {
                        reason: format!(
                            "Attempted to add {added_count} additional partition(s), but only {} \
                             assignment(s) were specified.",
                            lists.len()
                        ),
                    });
                }

                let slices: Vec<&[NodeId]> = lists.iter().map(Vec::as_slice).collect();
                check_assignments(image, &slices, Some(factor))?;
                slices.into_iter().map(NodeList::from).collect()
            }
        };

        let first_index = i32::try_from(current_count).unwrap_or(i32::MAX);
        let mut records = Vec::with_capacity(replicas.len());
        add_partitions(&mut records, image, topic.id, first_index, replicas);
        if let PartitionRequester::User { now_ms } = requester {
            let growth = crate::image::topic::PartitionIncrease { partitions_before: current_count, time_ms: now_ms };
            records.push(MetadataRecord::Growth(topic.id, growth));
        }
        if request.assignments.is_some() {
            records.extend(crate::decide::balancing::set_placement_mode(topic, PlacementMode::Manual));
        }
        Ok((records, ()))
    })
}

/// The origin of a request to add partitions.
#[derive(Clone, Copy)]
pub(super) enum PartitionRequester {
    User { now_ms: i64 },
    Mirror,
}

/// Appends the records of new partitions, one for each list in `replicas`, numbered from
/// `first_index`.
fn add_partitions(
    records: &mut Vec<MetadataRecord>,
    image: &Image,
    topic: TopicId,
    first_index: i32,
    replicas: Vec<NodeList>,
) {
    for (partition, partition_replicas) in (first_index..).zip(replicas) {
        records.push(MetadataRecord::partition(
            topic,
            partition,
            &new_partition(image, partition_replicas),
        ));
    }
}

/// The state of a new partition. Its ISR is the live replicas. The first of them leads, unless it
/// is slower, drained or has a bad disk.
fn new_partition(image: &Image, replicas: NodeList) -> PartitionImage {
    let isr: NodeList = replicas
        .iter()
        .copied()
        .filter(|node| image.is_alive(*node))
        .collect();
    PartitionImage {
        election_state: Default::default(),
        remote: None,
        mirror: None,
        leader: isr
            .iter()
            .copied()
            .min_by_key(|node| image.leader_penalty(*node, None)),
        leader_epoch: LeaderEpoch::ZERO,
        partition_epoch: 0,
        replicas,
        isr,
    }
}

/// The replication factor of new partitions. Unless the creator has fixed it, it is capped by the
/// number of brokers, and the controller adds replicas later.
///
/// Up to the default factor, brokers that are down count too. Fewer replicas would lower the
/// default of `min.insync.replicas` to 1.
fn effective_replication_factor(image: &Image, is_fixed: bool, requested: i16) -> i16 {
    // `assign_replicas` rejects a factor that is not positive.
    if is_fixed || requested <= 0 {
        return requested;
    }

    let live_count = image
        .brokers()
        .filter(|broker| image.accepts_replicas(broker.id))
        .count();
    let remaining_count = image
        .brokers()
        .filter(|broker| image.service_state(broker.id) != ServiceState::Leaving)
        .count();
    let capacity = live_count.max(remaining_count.min(REPLICAS_DEFAULT)).max(1);
    let requested = usize::try_from(requested)
        .unwrap_or(0)
        .max(REPLICAS_DEFAULT);
    i16::try_from(requested.min(capacity)).unwrap_or(i16::MAX)
}

fn positive_partition_count(partitions: i32) -> Result<usize, ControllerError> {
    match usize::try_from(partitions) {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(ControllerError::InvalidPartitions {
            reason: "Number of partitions was set to an invalid non-positive value.".to_owned(),
        }),
    }
}

/// Subtracts `count` from the number of partitions that the operation may still create. Fails if
/// too few are `left`.
fn take_from_budget(left: &mut usize, count: usize) -> Result<(), ControllerError> {
    *left = left
        .checked_sub(count)
        .ok_or_else(|| ControllerError::PolicyViolation {
            reason: format!(
                "Excessively large number of partitions per request: at most \
             {PARTITIONS_PER_OPERATION_MAX} are created at once."
            ),
        })?;
    Ok(())
}

/// Returns the replica lists if the partitions are numbered 0, 1, 2 and so on.
fn ordered_replica_lists(
    assignments: &BTreeMap<i32, Vec<NodeId>>,
) -> Result<Vec<&[NodeId]>, ControllerError> {
    let reject = |reason: &str| {
        Err(ControllerError::InvalidReplicaAssignment {
            reason: reason.to_owned(),
        })
    };
    if assignments.is_empty() {
        return reject("The manual partition assignment includes no partitions.");
    }
    if !(0..)
        .zip(assignments.keys())
        .all(|(expected, partition_index)| expected == *partition_index)
    {
        return reject("partitions should be a consecutive 0-based integer sequence");
    }
    Ok(assignments.values().map(Vec::as_slice).collect())
}

/// Checks manual replica lists. Each must have `factor` replicas; if `factor` is `None`, the first
/// list sets it.
pub(super) fn check_assignments(
    image: &Image,
    replica_lists: &[&[NodeId]],
    mut factor: Option<usize>,
) -> Result<(), ControllerError> {
    let reject = |reason: String| Err(ControllerError::InvalidReplicaAssignment { reason });
    for list in replica_lists {
        if list.is_empty() {
            return reject(
                "The manual partition assignment includes an empty replica list.".into(),
            );
        }

        if list.len() > REPLICAS_PER_PARTITION_MAX {
            return reject(format!(
                "The manual partition assignment includes a partition with {} replica(s), more \
                 than {REPLICAS_PER_PARTITION_MAX}.",
                list.len()
            ));
        }

        let mut seen = BTreeSet::new();
        for node in *list {
            if image.broker(*node).is_none() {
                return reject(format!(
                    "The manual partition assignment includes broker {node}, but no such broker \
                     is registered."
                ));
            }
            if !seen.insert(node) {
                return reject(format!(
                    "The manual partition assignment includes the broker {node} more than once."
                ));
            }
        }

        if !list.iter().any(|node| image.is_alive(*node)) {
            return reject(
                "All brokers specified in the manual partition assignment are fenced.".into(),
            );
        }

        let expected = *factor.get_or_insert(list.len());
        if list.len() != expected {
            return reject(format!(
                "The manual partition assignment includes a partition with {} replica(s), but \
                 this is not consistent with previous partitions, which have {expected} \
                 replica(s).",
                list.len()
            ));
        }
    }
    Ok(())
}

/// The names that occur more than once.
fn duplicates<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).collect()
}

fn reject_duplicate(duplicates: &BTreeSet<&str>, name: &str) -> Result<(), ControllerError> {
    if duplicates.contains(name) {
        return Err(ControllerError::InvalidRequest {
            reason: format!("Duplicate topic name {name}."),
        });
    }
    Ok(())
}

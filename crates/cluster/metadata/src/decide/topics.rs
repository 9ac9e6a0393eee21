//! Topics: create, delete, add partitions.

use std::collections::{BTreeMap, BTreeSet};

use env::Random;
use records::LeaderEpoch;

use super::configs::check_config_values;
use super::draft::Draft;
use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::PartitionImage;
use crate::internal::{self, InternalTopic};
use crate::limits::{PARTITIONS_PER_OPERATION_MAX, REPLICAS_DEFAULT, REPLICAS_PER_PARTITION_MAX};
use crate::new_topic::{NewTopic, Placement};
use crate::node_list::NodeList;
use crate::operation::{CreatedTopic, NewPartitions};
use crate::placement::{Loads, spread};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::{Placing, Service};
use crate::topic_name::{check_topic_name, colliding};

type Decision<T> = Result<(Vec<MetadataRecord>, T), Refusal>;

/// Creates topics, with one result for each. With `is_for_queue`, a name may differ from an existing one only in `.` and `_`.
pub(super) fn create(
    draft: &mut Draft,
    topics: &[NewTopic],
    is_for_queue: bool,
    random: &dyn Random,
) -> Vec<Result<CreatedTopic, Refusal>> {
    let duplicates = duplicates(topics.iter().map(|topic| topic.name.as_str()));
    let mut partitions_left = PARTITIONS_PER_OPERATION_MAX;
    let mut loads = Loads::to_place(draft.image());
    draft.each(topics, |image, topic| {
        refuse_duplicate(&duplicates, &topic.name)?;
        check_topic_name(&topic.name)?;
        if image.topic(&topic.name).is_some() {
            return Err(Refusal::TopicExists { name: topic.name.clone() });
        }

        // Groups may differ only in `.` and `_`, and each needs a topic for its dead letters. So may queues.
        let is_dead_letter_topic =
            topic.configs.get("errors.deadletterqueue.group.enable").is_some_and(|it| it == "true");
        if !is_dead_letter_topic
            && !is_for_queue
            && let Some(other) = colliding(image, &topic.name)
        {
            return Err(Refusal::InvalidTopicName {
                name: topic.name.clone(),
                reason: format!("Topic '{}' collides with existing topic: {other}", topic.name),
            });
        }

        check_config_values(&topic.configs)?;
        super::configs::check_delay(topic.internal, &BTreeMap::new(), &topic.configs)?;
        super::tier_settings::check(topic.internal, &BTreeMap::new(), &topic.configs)?;
        let replicas = match &topic.placement {
            Placement::Spread { partitions, replication_factor } => {
                let count = positive(*partitions)?;
                take_from_budget(&mut partitions_left, count)?;
                let factor = factor(image, topic.fixed_factor, *replication_factor);
                spread(image, count, factor, &mut loads, random)?
            }
            Placement::Manual(assignments) => {
                take_from_budget(&mut partitions_left, assignments.len())?;
                let lists: Vec<&[NodeId]> = consecutive(assignments)?;
                check_assignments(image, &lists, None)?;
                lists.into_iter().map(NodeList::from).collect()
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
        if topic.fixed_factor {
            records.push(MetadataRecord::FixedFactor { topic: id });
        }
        if matches!(topic.placement, Placement::Manual(_)) {
            records.push(MetadataRecord::Placing { topic: id, placing: Placing::Pinned });
        }

        add_partitions(&mut records, image, id, 0, replicas);
        records.extend(settings(&topic.name, topic.internal, &topic.configs));
        Ok((records, created))
    })
}

/// The records with the settings of a new topic. An internal one always gets those that it needs.
pub(super) fn settings(
    name: &str,
    is_internal: bool,
    wanted: &BTreeMap<String, String>,
) -> impl Iterator<Item = MetadataRecord> {
    let mut all = wanted.clone();
    if is_internal && let Some(row) = InternalTopic::named(name) {
        row.complete(&mut all);
    }
    let resource = ConfigResource::Topic(name.to_owned());
    all.into_iter().map(move |(key, value)| MetadataRecord::SetConfig {
        resource: resource.clone(),
        key,
        value,
    })
}

pub(super) fn delete(image: &Image, id: TopicId) -> Decision<String> {
    let topic = image.topic_by_id(id).ok_or(Refusal::UnknownTopicId { id })?;
    internal::check_deletion(image, topic)?;
    Ok((vec![MetadataRecord::RemoveTopic { id }], topic.name.to_string()))
}

/// Adds partitions to topics, with one result for each. A read-only mirrored topic grows only with `is_for_mirror`.
pub(super) fn grow(
    draft: &mut Draft,
    topics: &[NewPartitions],
    grower: Grower,
    random: &dyn Random,
) -> Vec<Result<(), Refusal>> {
    let duplicates = duplicates(topics.iter().map(|topic| topic.name.as_str()));
    let mut left = PARTITIONS_PER_OPERATION_MAX;
    let mut loads = Loads::to_place(draft.image());
    draft.each(topics, |image, wanted| {
        refuse_duplicate(&duplicates, &wanted.name)?;
        let topic = image
            .topic(&wanted.name)
            .ok_or_else(|| Refusal::UnknownTopic { name: wanted.name.clone() })?;
        if topic.internal {
            // The number of partitions determines the partition that a key is stored in.
            return Err(Refusal::InvalidPartitions {
                reason: format!(
                    "The number of partitions of the internal topic {} cannot be changed: what is \
                     stored in it would be looked for in other partitions and not be found.",
                    wanted.name
                ),
            });
        }

        if topic.is_read_only() && matches!(grower, Grower::User { .. }) {
            let reason = format!(
                "The topic {} is a mirror, and gets its partitions from its source.",
                wanted.name
            );
            return Err(Refusal::InvalidPartitions { reason });
        }

        let now = topic.partitions.len();
        let total = usize::try_from(wanted.total).unwrap_or(0);
        if total <= now {
            let reason = if total == now {
                format!("Topic already has {now} partition(s).")
            } else {
                format!(
                    "The topic {} currently has {now} partition(s); {} would not be an increase.",
                    wanted.name, wanted.total
                )
            };
            return Err(Refusal::InvalidPartitions { reason });
        }

        let more = total - now;
        take_from_budget(&mut left, more)?;
        let factor = match topic.placing {
            Placing::Factor(wanted) => usize::from(wanted),
            Placing::Free | Placing::Pinned => topic.factor(0),
        };
        let replicas = match &wanted.assignments {
            None => {
                let like_others = i16::try_from(factor).unwrap_or(i16::MAX);
                let factor = self::factor(image, topic.fixed_factor, like_others);
                spread(image, more, factor, &mut loads, random)?
            }
            Some(lists) => {
                if lists.len() != more {
                    return Err(Refusal::InvalidReplicaAssignment {
                        reason: format!(
                            "Attempted to add {more} additional partition(s), but only {} \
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

        let first = i32::try_from(now).unwrap_or(i32::MAX);
        let mut records = Vec::with_capacity(replicas.len());
        add_partitions(&mut records, image, topic.id, first, replicas);
        if let Grower::User { now_ms } = grower {
            let growth = crate::image::topic::Growth { partitions_before: now, time_ms: now_ms };
            records.push(MetadataRecord::Growth(topic.id, growth));
        }
        if wanted.assignments.is_some() {
            records.extend(crate::decide::balancing::place(topic, Placing::Pinned));
        }
        Ok((records, ()))
    })
}

/// The origin of a request to add partitions.
#[derive(Clone, Copy)]
pub(super) enum Grower {
    User { now_ms: i64 },
    Mirror,
}

/// Adds records for consecutive partitions starting at `first`.
fn add_partitions(
    records: &mut Vec<MetadataRecord>,
    image: &Image,
    topic: TopicId,
    first: i32,
    replicas: Vec<NodeList>,
) {
    for (partition, list) in (first..).zip(replicas) {
        records.push(MetadataRecord::partition(topic, partition, &new_partition(image, list)));
    }
}

/// A new partition. Its ISR is the live replicas, and the first of them leads, unless it is reluctant.
fn new_partition(image: &Image, replicas: NodeList) -> PartitionImage {
    let isr: NodeList = replicas.iter().copied().filter(|node| image.is_alive(*node)).collect();
    PartitionImage {
        safety: Default::default(),
        remote: None,
        mirror: None,
        leader: isr.iter().copied().min_by_key(|node| image.reluctance(*node, None)),
        leader_epoch: LeaderEpoch::ZERO,
        partition_epoch: 0,
        replicas,
        isr,
    }
}

/// The number of replicas of new partitions. If the creator did not choose it, it is as many as the cluster has room for, and
/// [`super::tend`] adds replicas later. Brokers that are down count up to the default number, because fewer replicas would lower the
/// default of `min.insync.replicas` to 1.
fn factor(image: &Image, fixed: bool, wanted: i16) -> i16 {
    if fixed || wanted <= 0 {
        return wanted;
    }

    let live = image.brokers().filter(|broker| image.takes_replicas(broker.id)).count();
    let staying = image.brokers().filter(|it| image.service(it.id) != Service::Leaving).count();
    let room = live.max(staying.min(REPLICAS_DEFAULT)).max(1);
    let wanted = usize::try_from(wanted).unwrap_or(0).max(REPLICAS_DEFAULT);
    i16::try_from(wanted.min(room)).unwrap_or(i16::MAX)
}

fn positive(partitions: i32) -> Result<usize, Refusal> {
    match usize::try_from(partitions) {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(Refusal::InvalidPartitions {
            reason: "Number of partitions was set to an invalid non-positive value.".to_owned(),
        }),
    }
}

/// Subtracts `count` from the number of partitions that the operation may still create. Refuses if too few are `left`.
fn take_from_budget(left: &mut usize, count: usize) -> Result<(), Refusal> {
    *left = left.checked_sub(count).ok_or_else(|| Refusal::PolicyViolation {
        reason: format!(
            "Excessively large number of partitions per request: at most \
             {PARTITIONS_PER_OPERATION_MAX} are created at once."
        ),
    })?;
    Ok(())
}

/// Returns the replica lists if the partitions are numbered 0, 1, 2 and so on.
fn consecutive(assignments: &BTreeMap<i32, Vec<NodeId>>) -> Result<Vec<&[NodeId]>, Refusal> {
    let refuse =
        |reason: &str| Err(Refusal::InvalidReplicaAssignment { reason: reason.to_owned() });
    if assignments.is_empty() {
        return refuse("The manual partition assignment includes no partitions.");
    }
    if !(0..).zip(assignments.keys()).all(|(expected, number)| expected == *number) {
        return refuse("partitions should be a consecutive 0-based integer sequence");
    }
    Ok(assignments.values().map(Vec::as_slice).collect())
}

/// Checks manual replica lists. Each must have `factor` replicas; if `factor` is `None`, the first
/// list sets it.
pub(super) fn check_assignments(
    image: &Image,
    lists: &[&[NodeId]],
    mut factor: Option<usize>,
) -> Result<(), Refusal> {
    let refuse = |reason: String| Err(Refusal::InvalidReplicaAssignment { reason });
    for list in lists {
        if list.is_empty() {
            return refuse(
                "The manual partition assignment includes an empty replica list.".into(),
            );
        }

        if list.len() > REPLICAS_PER_PARTITION_MAX {
            return refuse(format!(
                "The manual partition assignment includes a partition with {} replica(s), more \
                 than {REPLICAS_PER_PARTITION_MAX}.",
                list.len()
            ));
        }

        let mut seen = BTreeSet::new();
        for node in *list {
            if image.broker(*node).is_none() {
                return refuse(format!(
                    "The manual partition assignment includes broker {node}, but no such broker \
                     is registered."
                ));
            }
            if !seen.insert(node) {
                return refuse(format!(
                    "The manual partition assignment includes the broker {node} more than once."
                ));
            }
        }

        if !list.iter().any(|node| image.is_alive(*node)) {
            return refuse(
                "All brokers specified in the manual partition assignment are fenced.".into(),
            );
        }

        let expected = *factor.get_or_insert(list.len());
        if list.len() != expected {
            return refuse(format!(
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

fn refuse_duplicate(duplicates: &BTreeSet<&str>, name: &str) -> Result<(), Refusal> {
    if duplicates.contains(name) {
        return Err(Refusal::InvalidRequest { reason: format!("Duplicate topic name {name}.") });
    }
    Ok(())
}

//! Decisions about whole mirrors: their stages, their topics and their ACLs.

use std::collections::BTreeSet;

use access::{Acl, PolicyChange, Resource};
use env::Random;

use super::changes::DecisionContext;
use super::checks::invalid_request;
use super::mirror_steps::{self, mirror_state_record, phase_record};
use super::pending_changes::PendingChanges;
use super::topics;
use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::limits::MIRRORS_MAX;
use crate::mirror_scope::{MirrorScope, literal_acl_for};
use crate::mirrors::{
    Adoption, Mirror, MirrorChange, MirrorOperation, MirrorPhase, MirrorStage, MirroredPartition,
    MirroredTopic, Reversal,
};
use crate::operation::NewPartitions;
use crate::record::MetadataRecord;

/// Decides an operation on the mirrors that copy topics from other clusters, and appends its
/// records to `draft`.
pub(super) fn decide_mirror_operation(
    draft: &mut PendingChanges,
    operation: &MirrorOperation,
    random: &dyn Random,
) -> Result<(), ControllerError> {
    match operation {
        MirrorOperation::Steps(steps) => {
            // Each step moves one mirrored partition to its next phase. A rejected step is skipped,
            // and does not fail the others.
            draft.decide_each_in_context(steps, |view, (target, step)| {
                mirror_steps::apply_step(view, *target, step).map(|records| (records, ()))
            });
        }
        MirrorOperation::Change(name, MirrorChange::AdoptTopic(adoption)) => {
            adopt_topic(draft, name, adoption, random)?;
        }
        MirrorOperation::Change(name, request) => {
            let records = change_mirror(draft.context(), name, request)?;
            draft.append(records);
        }
    }
    Ok(())
}

fn find_mirror<'a>(image: &'a Image, name: &str) -> Result<&'a Mirror, ControllerError> {
    image
        .mirror(name)
        .ok_or_else(|| invalid_request(format!("There is no mirror '{name}'.")))
}

/// Finds a mirror that still follows its source. Fails for a promoted one.
fn find_unpromoted_mirror<'a>(image: &'a Image, name: &str) -> Result<&'a Mirror, ControllerError> {
    match find_mirror(image, name)? {
        Mirror {
            stage: MirrorStage::Opening | MirrorStage::Promoted,
            ..
        } => Err(invalid_request(format!(
            "The mirror '{name}' is promoted, and copies nothing more."
        ))),
        mirror => Ok(mirror),
    }
}

fn mirror_record(name: &str, mirror: Mirror) -> MetadataRecord {
    MetadataRecord::Mirror {
        name: name.to_owned(),
        mirror: Some(Box::new(mirror)),
    }
}

/// The records for a request about the mirror `name`, which copies topics from another cluster. New
/// topics and partitions are decided by `adopt_topic` instead.
///
/// A promotion first seals all partitions, which stops their copying, and then opens them for
/// writes.
fn change_mirror(
    view: DecisionContext<'_>,
    name: &str,
    request: &MirrorChange,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let image = view.image;
    let stage_record = |stage| {
        Ok(mirror_record(
            name,
            Mirror {
                stage,
                ..find_mirror(image, name)?.clone()
            },
        ))
    };
    Ok(match request {
        MirrorChange::Create(mirror, reversals) => create_mirror(view, name, mirror, reversals)?,
        MirrorChange::SetSelection(choice) => {
            let mirror = Mirror {
                choice: choice.clone(),
                ..find_unpromoted_mirror(image, name)?.clone()
            };
            check_no_overlap(image, name, &mirror)?;
            vec![mirror_record(name, mirror)]
        }
        MirrorChange::Resume {
            cluster_id,
            accepts_gaps,
        } => {
            let cluster_id = cluster_id.clone();
            let stage = MirrorStage::Copying;
            let resume_record = mirror_record(
                name,
                Mirror {
                    cluster_id,
                    stage,
                    ..find_unpromoted_mirror(image, name)?.clone()
                },
            );
            let partitions = image
                .mirrored_partitions(name)
                .filter_map(|(target, partition)| match partition.phase {
                    MirrorPhase::Stopped(_) if *accepts_gaps => {
                        Some(phase_record(target, partition, MirrorPhase::Skipping))
                    }
                    MirrorPhase::Stopped(_) | MirrorPhase::Sealed(_) => {
                        Some(phase_record(target, partition, MirrorPhase::Copying))
                    }
                    _ => None,
                });
            partitions.chain([resume_record]).collect()
        }
        MirrorChange::EnterStage(stage) => match (find_mirror(image, name)?.stage, *stage) {
            (current, requested) if current == requested => Vec::new(),
            (
                MirrorStage::Opening | MirrorStage::Promoted,
                MirrorStage::Promoting | MirrorStage::Opening,
            ) => Vec::new(),
            (MirrorStage::Opening, MirrorStage::Promoted)
                if !image
                    .mirrored_partitions(name)
                    .any(|(_, partition)| partition.is_read_only()) =>
            {
                vec![stage_record(MirrorStage::Promoted)?]
            }
            (_, MirrorStage::Paused | MirrorStage::Promoting | MirrorStage::Opening) => {
                find_unpromoted_mirror(image, name)?;
                vec![stage_record(*stage)?]
            }
            _ => {
                return Err(invalid_request(format!(
                    "The mirror '{name}' has changed meanwhile."
                )));
            }
        },
        MirrorChange::OpenForWrites(expected_partitions) => {
            let if_sealed = |(target, partition): (_, &MirroredPartition)| {
                matches!(partition.phase, MirrorPhase::Sealed(_)).then_some(target)
            };
            let is_same = image
                .mirrored_partitions(name)
                .map(if_sealed)
                .eq(expected_partitions.iter().copied().map(Some));
            if !is_same || find_mirror(image, name)?.stage != MirrorStage::Promoting {
                return Err(invalid_request(format!(
                    "The mirror '{name}' has changed meanwhile."
                )));
            }
            vec![stage_record(MirrorStage::Opening)?]
        }
        MirrorChange::Delete => delete_mirror(image, name)?,
        MirrorChange::SetTopicSettings(topic, settings, waiting) => {
            let mirrored_topic = image
                .topic_by_id(*topic)
                .and_then(|topic| topic.mirror.as_deref());
            Vec::from_iter(
                mirrored_topic
                    .filter(|mirrored| mirrored.mirror == name)
                    .map(|mirrored| {
                        let mirror = Some(Box::new(MirroredTopic {
                            settings: settings.clone(),
                            pending_keys: waiting.clone(),
                            ..mirrored.clone()
                        }));
                        MetadataRecord::MirroredTopic {
                            topic: *topic,
                            mirror,
                        }
                    }),
            )
        }
        MirrorChange::SetAcls(requested) => copy_acls(image, name, requested)?,
        MirrorChange::AdoptTopic(_) => Vec::new(),
    })
}

/// The records that create a mirror, and that turn each local topic in `reversals` into a follower
/// of its promoted copy.
fn create_mirror(
    view: DecisionContext<'_>,
    name: &str,
    mirror: &Mirror,
    reversals: &[Reversal],
) -> Result<Vec<MetadataRecord>, ControllerError> {
    if view.image.mirror(name).is_some() {
        return Err(invalid_request(format!(
            "There is a mirror '{name}' already. Change it with 'walser mirror set', or delete it first."
        )));
    }

    if view.image.mirrors().count() >= MIRRORS_MAX {
        return Err(invalid_request(format!(
            "A cluster has at most {MIRRORS_MAX} mirrors."
        )));
    }

    check_no_overlap(view.image, name, mirror)?;
    let mut records = vec![mirror_record(name, mirror.clone())];
    let mut reversed_topics = BTreeSet::new();
    for reversal in reversals
        .iter()
        .filter(|reversal| reversed_topics.insert(reversal.topic))
    {
        records.extend(mirror_steps::reverse_topic(view, name, reversal)?);
    }
    Ok(records)
}

/// Rejects a mirror if another unpromoted one also copies schemas, or also copies the ACLs of the
/// same source cluster. `choice` is what a mirror copies.
///
/// With two such mirrors, promoting one would make the other's schema subjects writable. It would
/// also keep ACLs that the source revokes later.
fn check_no_overlap(image: &Image, name: &str, mirror: &Mirror) -> Result<(), ControllerError> {
    let overlaps = |existing: &Mirror| {
        (mirror.choice.schemas && existing.choice.schemas)
            || (mirror.choice.acls
                && existing.choice.acls
                && mirror.cluster_id == existing.cluster_id)
    };
    match image.mirrors().find(|(other, existing)| {
        *other != name && existing.stage != MirrorStage::Promoted && overlaps(existing)
    }) {
        Some((other, _)) => Err(invalid_request(format!(
            "The mirror '{other}' copies the ACLs or the schemas already, and only one can."
        ))),
        None => Ok(()),
    }
}

/// The records that delete a mirror and leave its topics as ordinary ones. Fails while one of them
/// is still read-only, because it has not been promoted.
fn delete_mirror(image: &Image, name: &str) -> Result<Vec<MetadataRecord>, ControllerError> {
    let mirror = find_mirror(image, name)?;
    if image
        .mirrored_partitions(name)
        .any(|(_, partition)| partition.is_read_only())
    {
        return Err(invalid_request(format!(
            "The mirror '{name}' has read-only topics. Promote it, or delete those topics while it is paused."
        )));
    }

    let partitions = image
        .mirrored_partitions(name)
        .map(|(target, _)| mirror_state_record(target, None));
    let topics = image
        .topics_of_mirror(name)
        .map(|topic| MetadataRecord::MirroredTopic {
            topic: topic.id,
            mirror: None,
        });
    let removal = MetadataRecord::Mirror {
        name: name.to_owned(),
        mirror: None,
    };
    Ok(partitions
        .chain(topics)
        .chain(hand_over_acls(image, name, mirror))
        .chain([removal])
        .collect())
}

/// The records that make the ACLs copied by mirror `name` equal to `source_acls`, narrowed to the
/// mirrored topics. The mirror owns only the ACLs that it added, so it never removes one that
/// existed here before.
fn copy_acls(
    image: &Image,
    name: &str,
    source_acls: &BTreeSet<Acl>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let mirror = find_unpromoted_mirror(image, name)?;
    // Keep the ACLs off local topics, which may have been created since the mirror read the ACLs.
    // The closure names no further ACL as too wide.
    let source_acls =
        MirrorScope::new(image, &mirror.cluster_id).narrow_acls(source_acls, |_| false);
    let records = replace_acls(image, name, mirror, &source_acls);

    // All changes or none, because an ACL that denies may be among them.
    let mut new_policy = (**image.policy()).clone();
    for record in &records {
        if let MetadataRecord::Policy(change) = record {
            new_policy
                .check(change)
                .map_err(|error| invalid_request(format!("Cannot {change}: {error}")))?;
            new_policy.apply(change);
        }
    }
    Ok(records)
}

/// Narrows the ACLs that mirrors have copied from other clusters, so that they do not cover a local
/// topic that `draft` creates. Both changes go into one log entry.
pub(super) fn keep_acls_off_new_topics(draft: &mut PendingChanges) {
    let has_acls = |mirror: &Mirror| {
        !mirror.acls.is_empty()
            && !matches!(mirror.stage, MirrorStage::Opening | MirrorStage::Promoted)
    };
    let creates_topic = |record: &MetadataRecord| matches!(record, MetadataRecord::Topic { .. });
    if !draft.image.mirrors().any(|(_, mirror)| has_acls(mirror))
        || !draft.records.iter().any(creates_topic)
    {
        return;
    }

    let image = draft.image().clone();
    for (name, mirror) in image.mirrors().filter(|(_, mirror)| has_acls(mirror)) {
        // The closure names no further ACL as too wide.
        let narrowed_acls =
            MirrorScope::new(&image, &mirror.cluster_id).narrow_acls(&mirror.acls, |_| false);
        let records = replace_acls(draft.image(), name, mirror, &narrowed_acls);
        draft.append(records);
    }
}

/// The records that preserve the ACLs of a deleted mirror's topics. Another mirror of the same
/// source cluster may have copied those ACLs, and would remove them once the topics are no longer
/// mirrored.
///
/// So each such topic gets literal ACLs that no mirror owns.
fn hand_over_acls(image: &Image, name: &str, deleted: &Mirror) -> Vec<MetadataRecord> {
    let is_sibling = |(other, mirror): &(&str, &Mirror)| {
        *other != name
            && mirror.cluster_id == deleted.cluster_id
            && mirror.stage != MirrorStage::Promoted
    };

    let mut records = Vec::new();
    for (sibling, mirror) in image.mirrors().filter(is_sibling) {
        let mut acls = mirror.acls.clone();
        for topic in image.topics_of_mirror(name) {
            let covering = image.policy().acls().covering(Resource::topic(&topic.name));
            for acl in covering.filter(|acl| mirror.acls.contains(acl)) {
                let literal_acl = literal_acl_for(acl, &topic.name);
                acls.remove(&literal_acl);
                records.push(MetadataRecord::Policy(Box::new(PolicyChange::AddAcl(
                    literal_acl,
                ))));
            }
        }
        if acls != mirror.acls {
            records.push(mirror_record(
                sibling,
                Mirror {
                    acls,
                    ..mirror.clone()
                },
            ));
        }
    }
    records
}

/// The records that replace the ACLs that a mirror has copied with `desired_acls`. An ACL that
/// exists here already does not become the mirror's.
fn replace_acls(
    image: &Image,
    name: &str,
    mirror: &Mirror,
    desired_acls: &BTreeSet<Acl>,
) -> Vec<MetadataRecord> {
    let policy = image.policy();
    let mut mirror_acls = BTreeSet::from_iter(mirror.acls.intersection(desired_acls).cloned());
    let mut changes = Vec::from_iter(
        mirror
            .acls
            .difference(desired_acls)
            .filter(|acl| policy.acls().contains(acl))
            .cloned()
            .map(PolicyChange::RemoveAcl),
    );

    for acl in desired_acls
        .iter()
        .filter(|acl| !policy.acls().contains(acl))
    {
        changes.push(PolicyChange::AddAcl(acl.clone()));
        mirror_acls.insert(acl.clone());
    }

    let mirror_update = (mirror_acls != mirror.acls).then(|| {
        mirror_record(
            name,
            Mirror {
                acls: mirror_acls,
                ..mirror.clone()
            },
        )
    });
    changes
        .into_iter()
        .map(Box::new)
        .map(MetadataRecord::Policy)
        .chain(mirror_update)
        .collect()
}

/// Creates a mirrored topic, or adds the partitions that its source has gained. The new partitions
/// are read-only from the start.
fn adopt_topic(
    draft: &mut PendingChanges,
    name: &str,
    adoption: &Adoption,
    random: &dyn Random,
) -> Result<(), ControllerError> {
    find_unpromoted_mirror(draft.image(), name)?;
    adoption
        .partitions
        .iter()
        .try_for_each(|&(_, epoch)| mirror_steps::epoch_above_source(epoch).map(drop))?;

    let topic = &adoption.topic.name;
    let total = i32::try_from(adoption.partitions.len()).unwrap_or(i32::MAX);
    let (id, old_partition_count) = match draft.image().topic(topic).cloned() {
        None => {
            let new_topics = std::slice::from_ref(&adoption.topic);
            let id =
                topics::create_topics(draft, new_topics, topics::TopicPurpose::Ordinary, random)
                    .remove(0)?
                    .id;
            let mirror = name.to_owned();
            let settings = adoption.settings.clone();
            let mirror = Some(Box::new(MirroredTopic {
                mirror,
                source_id: adoption.source_id,
                settings,
                pending_keys: BTreeSet::new(),
            }));
            draft.append(vec![MetadataRecord::MirroredTopic { topic: id, mirror }]);
            (id, 0)
        }
        Some(existing)
            if existing.mirror.as_ref().is_some_and(|mirrored| {
                mirrored.mirror == name && mirrored.is_copy_of(adoption.source_id)
            }) =>
        {
            let new_partitions = NewPartitions {
                name: topic.clone(),
                total,
                assignments: None,
            };
            topics::create_partitions(
                draft,
                &[new_partitions],
                topics::PartitionRequester::Mirror,
                random,
            )
            .remove(0)?;
            (existing.id, existing.partitions.len())
        }
        Some(_) => {
            return Err(ControllerError::TopicExists {
                name: topic.clone(),
            });
        }
    };

    let view = draft.context();
    let added_partitions = (0..).zip(&adoption.partitions).skip(old_partition_count);
    let records = added_partitions
        .flat_map(|(partition_index, &(start, epoch))| {
            mirror_steps::start_mirroring(view, id, partition_index, start, epoch)
        })
        .collect();
    draft.append(records);
    Ok(())
}

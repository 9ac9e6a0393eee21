//! Decisions about whole mirrors: their stages, their topics and their ACLs.

use std::collections::BTreeSet;

use access::{Acl, Change, Resource};
use env::Random;

use super::changes::View;
use super::checks::invalid;
use super::draft::Draft;
use super::mirror_steps::{self, changed, in_phase};
use super::topics;
use crate::image::Image;
use crate::limits::MIRRORS_MAX;
use crate::mirror_scope::{MirrorScope, literal};
use crate::mirrors::{
    Adoption, Mirror, MirrorChange, MirroredPartition, MirroredTopic, Mirroring, Phase, Reversal,
    Stage,
};
use crate::operation::NewPartitions;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;

/// Decides a change of mirroring, and writes its records to `draft`. Of several partition steps, a refused one is left out.
pub(super) fn decide(
    draft: &mut Draft,
    mirroring: &Mirroring,
    random: &dyn Random,
) -> Result<(), Refusal> {
    match mirroring {
        Mirroring::Steps(steps) => {
            draft.each_in_view(steps, |view, (led, step)| {
                mirror_steps::take(view, *led, step).map(|records| (records, ()))
            });
        }
        Mirroring::Of(name, MirrorChange::Adopt(it)) => adopt(draft, name, it, random)?,
        Mirroring::Of(name, request) => {
            let records = change(draft.view(), name, request)?;
            draft.write(records);
        }
    }
    Ok(())
}

fn find<'a>(image: &'a Image, name: &str) -> Result<&'a Mirror, Refusal> {
    image.mirror(name).ok_or_else(|| invalid(format!("There is no mirror '{name}'.")))
}

/// Finds a mirror that still follows its source. Refuses a promoted one.
fn following<'a>(image: &'a Image, name: &str) -> Result<&'a Mirror, Refusal> {
    match find(image, name)? {
        Mirror { stage: Stage::Opening | Stage::Promoted, .. } => {
            Err(invalid(format!("The mirror '{name}' is promoted, and copies nothing more.")))
        }
        mirror => Ok(mirror),
    }
}

fn record(name: &str, mirror: Mirror) -> MetadataRecord {
    MetadataRecord::Mirror { name: name.to_owned(), mirror: Some(Box::new(mirror)) }
}

/// The records for a request about the mirror `name`. Adoptions are decided by [`adopt`] instead.
fn change(
    view: View<'_>,
    name: &str,
    request: &MirrorChange,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let image = view.image;
    let enter = |stage| Ok(record(name, Mirror { stage, ..find(image, name)?.clone() }));
    Ok(match request {
        MirrorChange::Create(mirror, reversals) => create(view, name, mirror, reversals)?,
        MirrorChange::Choose(choice) => {
            let mirror = Mirror { choice: choice.clone(), ..following(image, name)?.clone() };
            check_no_overlap(image, name, &mirror)?;
            vec![record(name, mirror)]
        }
        MirrorChange::Resume { cluster_id, accepts_gaps } => {
            let cluster_id = cluster_id.clone();
            let stage = Stage::Copying;
            let resumed =
                record(name, Mirror { cluster_id, stage, ..following(image, name)?.clone() });
            let partitions = image.mirrored(name).filter_map(|(led, it)| match it.phase {
                Phase::Stopped(_) if *accepts_gaps => Some(in_phase(led, it, Phase::Skipping)),
                Phase::Stopped(_) | Phase::Sealed(_) => Some(in_phase(led, it, Phase::Copying)),
                _ => None,
            });
            partitions.chain([resumed]).collect()
        }
        MirrorChange::Enter(stage) => match (find(image, name)?.stage, *stage) {
            (now, wanted) if now == wanted => Vec::new(),
            (Stage::Opening | Stage::Promoted, Stage::Promoting | Stage::Opening) => Vec::new(),
            (Stage::Opening, Stage::Promoted)
                if !image.mirrored(name).any(|it| it.1.is_read_only()) =>
            {
                vec![enter(Stage::Promoted)?]
            }
            (_, Stage::Paused | Stage::Promoting | Stage::Opening) => {
                following(image, name)?;
                vec![enter(*stage)?]
            }
            _ => return Err(invalid(format!("The mirror '{name}' has changed meanwhile."))),
        },
        MirrorChange::Release(seen) => {
            let sealed = |(led, it): (_, &MirroredPartition)| {
                matches!(it.phase, Phase::Sealed(_)).then_some(led)
            };
            let is_same = image.mirrored(name).map(sealed).eq(seen.iter().copied().map(Some));
            if !is_same || find(image, name)?.stage != Stage::Promoting {
                return Err(invalid(format!("The mirror '{name}' has changed meanwhile.")));
            }
            vec![enter(Stage::Opening)?]
        }
        MirrorChange::Delete => delete(image, name)?,
        MirrorChange::Settings(topic, settings, waiting) => {
            let known = image.topic_by_id(*topic).and_then(|it| it.mirror.as_deref());
            Vec::from_iter(known.filter(|it| it.mirror == name).map(|it| {
                let mirror = Some(Box::new(MirroredTopic {
                    settings: settings.clone(),
                    waiting: waiting.clone(),
                    ..it.clone()
                }));
                MetadataRecord::MirroredTopic { topic: *topic, mirror }
            }))
        }
        MirrorChange::Rules(wanted) => copy_acls(image, name, wanted)?,
        MirrorChange::Adopt(_) => Vec::new(),
    })
}

/// The records that create a mirror, and that turn each local topic in `reversals` into a follower of its promoted copy.
fn create(
    view: View<'_>,
    name: &str,
    mirror: &Mirror,
    reversals: &[Reversal],
) -> Result<Vec<MetadataRecord>, Refusal> {
    if view.image.mirror(name).is_some() {
        return Err(invalid(format!(
            "There is a mirror '{name}' already. Change it with 'walser mirror set', or delete it first."
        )));
    }

    if view.image.mirrors().count() >= MIRRORS_MAX {
        return Err(invalid(format!("A cluster has at most {MIRRORS_MAX} mirrors.")));
    }

    check_no_overlap(view.image, name, mirror)?;
    let mut records = vec![record(name, mirror.clone())];
    let mut seen = BTreeSet::new();
    for reversal in reversals.iter().filter(|it| seen.insert(it.topic)) {
        records.extend(mirror_steps::reverse(view, name, reversal)?);
    }
    Ok(records)
}

/// Refuses a mirror if another unpromoted one also copies schemas, or ACLs of the same cluster. The promotion of one mirror would
/// unlock the subjects of the other, and retain ACLs that the source revokes.
fn check_no_overlap(image: &Image, name: &str, mirror: &Mirror) -> Result<(), Refusal> {
    let overlaps = |existing: &Mirror| {
        (mirror.choice.schemas && existing.choice.schemas)
            || (mirror.choice.acls
                && existing.choice.acls
                && mirror.cluster_id == existing.cluster_id)
    };
    match image.mirrors().find(|(other, existing)| {
        *other != name && existing.stage != Stage::Promoted && overlaps(existing)
    }) {
        Some((other, _)) => Err(invalid(format!(
            "The mirror '{other}' copies the ACLs or the schemas already, and only one can."
        ))),
        None => Ok(()),
    }
}

/// The records that delete a mirror and leave its topics as ordinary ones. Refuses while one of them is read-only.
fn delete(image: &Image, name: &str) -> Result<Vec<MetadataRecord>, Refusal> {
    let mirror = find(image, name)?;
    if image.mirrored(name).any(|it| it.1.is_read_only()) {
        return Err(invalid(format!(
            "The mirror '{name}' has read-only topics. Promote it, or delete those topics while it is paused."
        )));
    }

    let partitions = image.mirrored(name).map(|(led, _)| changed(led, None));
    let topics = image
        .topics_of_mirror(name)
        .map(|it| MetadataRecord::MirroredTopic { topic: it.id, mirror: None });
    let end = MetadataRecord::Mirror { name: name.to_owned(), mirror: None };
    Ok(partitions.chain(topics).chain(hand_over_acls(image, name, mirror)).chain([end]).collect())
}

/// The records that make the ACLs copied by mirror `name` equal to `wanted`. The mirror owns only the ACLs that it added, so it
/// never removes one that existed here before.
fn copy_acls(
    image: &Image,
    name: &str,
    wanted: &BTreeSet<Acl>,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let mirror = following(image, name)?;
    // The cluster may have got a topic of its own since the mirror has looked.
    let wanted = MirrorScope::new(image, &mirror.cluster_id).confine(wanted, |_| false);
    let records = replace_acls(image, name, mirror, &wanted);

    // All changes or none, because an ACL that denies may be among them.
    let mut next = (**image.policy()).clone();
    for record in &records {
        if let MetadataRecord::Policy(change) = record {
            next.check(change).map_err(|error| invalid(format!("Cannot {change}: {error}")))?;
            next.apply(change);
        }
    }
    Ok(records)
}

/// Narrows the ACLs of mirrors that would cover a topic that `draft` creates, in the same step.
pub(super) fn keep_acls_off_new_topics(draft: &mut Draft) {
    let has_acls = |mirror: &Mirror| {
        !mirror.acls.is_empty() && !matches!(mirror.stage, Stage::Opening | Stage::Promoted)
    };
    let creates_topic = |record: &MetadataRecord| matches!(record, MetadataRecord::Topic { .. });
    if !draft.image.mirrors().any(|(_, mirror)| has_acls(mirror))
        || !draft.records.iter().any(creates_topic)
    {
        return;
    }

    let image = draft.image().clone();
    for (name, mirror) in image.mirrors().filter(|(_, mirror)| has_acls(mirror)) {
        let wanted = MirrorScope::new(&image, &mirror.cluster_id).confine(&mirror.acls, |_| false);
        let records = replace_acls(draft.image(), name, mirror, &wanted);
        draft.write(records);
    }
}

/// The records that make the ACLs for the topics of the mirror `name` this cluster's own, if another
/// mirror of the same source has copied them. That one would remove them once `name` is deleted.
fn hand_over_acls(image: &Image, name: &str, deleted: &Mirror) -> Vec<MetadataRecord> {
    let is_sibling = |(other, mirror): &(&str, &Mirror)| {
        *other != name && mirror.cluster_id == deleted.cluster_id && mirror.stage != Stage::Promoted
    };

    let mut records = Vec::new();
    for (sibling, mirror) in image.mirrors().filter(is_sibling) {
        let mut acls = mirror.acls.clone();
        for topic in image.topics_of_mirror(name) {
            let covering = image.policy().acls().covering(Resource::topic(&topic.name));
            for acl in covering.filter(|acl| mirror.acls.contains(acl)) {
                let part = literal(acl, &topic.name);
                acls.remove(&part);
                records.push(MetadataRecord::Policy(Box::new(Change::AddAcl(part))));
            }
        }
        if acls != mirror.acls {
            records.push(record(sibling, Mirror { acls, ..mirror.clone() }));
        }
    }
    records
}

/// The records that replace the ACLs of a mirror with `wanted`.
fn replace_acls(
    image: &Image,
    name: &str,
    mirror: &Mirror,
    wanted: &BTreeSet<Acl>,
) -> Vec<MetadataRecord> {
    let policy = image.policy();
    let mut owned = BTreeSet::from_iter(mirror.acls.intersection(wanted).cloned());
    let mut changes = Vec::from_iter(
        mirror
            .acls
            .difference(wanted)
            .filter(|it| policy.acls().contains(it))
            .cloned()
            .map(Change::RemoveAcl),
    );

    for acl in wanted.iter().filter(|it| !policy.acls().contains(it)) {
        changes.push(Change::AddAcl(acl.clone()));
        owned.insert(acl.clone());
    }

    let mirror_record =
        (owned != mirror.acls).then(|| record(name, Mirror { acls: owned, ..mirror.clone() }));
    changes.into_iter().map(Box::new).map(MetadataRecord::Policy).chain(mirror_record).collect()
}

/// Creates a mirrored topic, or adds the partitions that its source has gained. The new partitions are read-only from the start.
fn adopt(
    draft: &mut Draft,
    name: &str,
    adoption: &Adoption,
    random: &dyn Random,
) -> Result<(), Refusal> {
    following(draft.image(), name)?;
    adoption.partitions.iter().try_for_each(|&(_, epoch)| mirror_steps::above(epoch).map(drop))?;

    let topic = &adoption.topic.name;
    let total = i32::try_from(adoption.partitions.len()).unwrap_or(i32::MAX);
    let (id, known) = match draft.image().topic(topic).cloned() {
        None => {
            let is_for_queue = false;
            let id =
                topics::create(draft, std::slice::from_ref(&adoption.topic), is_for_queue, random)
                    .remove(0)?
                    .id;
            let mirror = name.to_owned();
            let settings = adoption.settings.clone();
            let mirror = Some(Box::new(MirroredTopic {
                mirror,
                source_id: adoption.source_id,
                settings,
                waiting: BTreeSet::new(),
            }));
            draft.write(vec![MetadataRecord::MirroredTopic { topic: id, mirror }]);
            (id, 0)
        }
        Some(known)
            if known
                .mirror
                .as_ref()
                .is_some_and(|own| own.mirror == name && own.is_of(adoption.source_id)) =>
        {
            let more = NewPartitions { name: topic.clone(), total, assignments: None };
            topics::grow(draft, &[more], topics::Grower::Mirror, random).remove(0)?;
            (known.id, known.partitions.len())
        }
        Some(_) => return Err(Refusal::TopicExists { name: topic.clone() }),
    };

    let view = draft.view();
    let added = (0..).zip(&adoption.partitions).skip(known);
    let records = added
        .flat_map(|(number, &(start, epoch))| mirror_steps::begin(view, id, number, start, epoch))
        .collect();
    draft.write(records);
    Ok(())
}

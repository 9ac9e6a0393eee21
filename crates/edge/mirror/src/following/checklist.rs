//! What a promotion would leave behind. A promotion cannot be taken back, so a person reads this first. It changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use client::{Admin, ClientError, GroupListing, Isolation, OffsetSpec, TopicPartition};
use env::clock::timeout;
use metadata::mirrors::{Choice, Mirror};
use records::Offset;
use serde::{Deserialize, Serialize};
use wire::ErrorCode;

use super::groups;
use super::round::{ErrorAsText, Round, all, offsets};
use crate::limits::CHECKLIST_WAIT;
use crate::mirrors::Mirrors;
use crate::patterns;

/// One line of the checklist.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Check {
    /// Such as `group_not_copied`. Lines of one kind stand together.
    pub kind: String,
    /// Whether consumers could skip or repeat records.
    pub is_warning: bool,
    /// For a person.
    pub text: String,
}

impl Check {
    fn warning(kind: &str, text: String) -> Check {
        Check { kind: kind.to_owned(), is_warning: true, text }
    }

    fn note(kind: &str, text: String) -> Check {
        Check { kind: kind.to_owned(), is_warning: false, text }
    }
}

/// An offset of some of the mirror's partitions.
type Offsets = HashMap<TopicPartition, Offset>;

/// Builds the checklist for a promotion, with the warnings first. If the source cannot be checked, a warning says so.
#[env::boxed]
pub(crate) async fn make(mirrors: &Mirrors, name: &str, mirror: &Mirror) -> Vec<Check> {
    let asking = async {
        let source = mirrors.connect(&mirror.source).await?;
        source.expect(&mirror.cluster_id)?;
        let own = mirrors.own.connect().await.map_err(|error| error.message)?;
        compare(&Round { mirrors, name, mirror, source: &source, own }).await.text()
    };
    let outcome = timeout(CHECKLIST_WAIT, asking).await;
    let mut checks =
        outcome.unwrap_or_else(|| Err("it takes too long".to_owned())).unwrap_or_else(|reason| {
            let copied = if mirror.choice.groups.is_empty() {
                "the mirror copies no group, and "
            } else {
                ""
            };
            vec![Check::warning(
                "unknown",
                format!("{copied}the source's groups and topics cannot be checked: {reason}"),
            )]
        });

    checks
        .sort_by(|one, other| (!one.is_warning, &one.kind).cmp(&(!other.is_warning, &other.kind)));
    checks.push(never_follows(&mirror.choice));
    checks
}

/// The note that lists what a mirror with these settings never copies.
fn never_follows(choice: &Choice) -> Check {
    let acls = if choice.acls { "ACLs on the cluster" } else { "ACLs" };
    let schemas = if choice.schemas { "" } else { "schemas, " };
    let text = format!(
        "these are not copied: users, {acls}, {schemas}quotas, the settings of groups and transactional ids; \
         from Walser also MQTT's sessions and retained messages, AMQP's exchanges and queues, actors and notifications"
    );
    Check::note("never_follows", text)
}

/// Compares both clusters, and returns the checks about deleted records, groups, and topics that are not copied.
async fn compare(round: &Round<'_>) -> Result<Vec<Check>, ClientError> {
    let image = round.image();
    let mut places = Vec::new();
    for topic in image.topics_of_mirror(round.name) {
        places.extend(
            topic.mirrored().map(|(led, _)| TopicPartition::new(topic.name.clone(), led.partition)),
        );
    }

    let mut checks = deleted_records(round, &places).await;
    checks.extend(of_groups(round, &places).await?);
    for topic in round.source.cluster.topics().await? {
        let is_copied = image.topic(&topic.name).is_some_and(|ours| ours.mirror.is_some());
        if !is_copied && !topic.is_internal && !topic.name.starts_with("__") {
            checks.push(Check::note(
                "topic_left_out",
                format!("the topic {} is not copied", topic.name),
            ));
        }
    }

    // That request needs the same permission as a whole list of groups.
    let refusal = round.theirs().acls().await.err().and_then(|error| error.code());
    if refusal == Some(ErrorCode::ClusterAuthorizationFailed) {
        let text = "the source lists only the groups that the mirror's user may describe; \
                    grant that user describe on the cluster to see all";
        checks.push(Check::warning("group_not_visible", text.to_owned()));
    }
    Ok(checks)
}

/// A note for each topic whose copy still has offsets that the source has deleted.
async fn deleted_records(round: &Round<'_>, places: &[TopicPartition]) -> Vec<Check> {
    let at =
        |cluster, spec| offsets(cluster, places.iter().cloned(), spec, Isolation::ReadUncommitted);
    let their_starts = at(&round.source.cluster, OffsetSpec::Earliest).await;
    let our_starts = at(&round.own, OffsetSpec::Earliest).await;
    let our_ends = at(&round.own, OffsetSpec::Latest).await;

    let mut counts = BTreeMap::<&str, i64>::new();
    for place in places {
        if let Some(theirs) = their_starts.get(place)
            && let Some(start) = our_starts.get(place)
            && let Some(end) = our_ends.get(place)
            && let count @ 1.. = *theirs.min(end) - *start
        {
            *counts.entry(&place.topic).or_default() += count;
        }
    }

    let note = |(topic, count)| {
        let text = format!(
            "the copy of {topic} has {count} offsets that the source has deleted; after the promotion, 'walser topic trim' deletes them"
        );
        Check::note("records_deleted", text)
    };
    counts.into_iter().map(note).collect()
}

/// What the checks of all groups share.
struct Groups<'a> {
    round: &'a Round<'a>,
    topics: BTreeSet<Arc<str>>,
    source_ends: Offsets,
}

/// Checks each group of the source, and finds the mirrored groups that have offsets only here.
async fn of_groups(
    round: &Round<'_>,
    places: &[TopicPartition],
) -> Result<Vec<Check>, ClientError> {
    let groups = Groups {
        round,
        topics: places.iter().map(|place| place.topic.clone()).collect(),
        source_ends: offsets(
            &round.source.cluster,
            places.iter().cloned(),
            OffsetSpec::Latest,
            Isolation::ReadUncommitted,
        )
        .await,
    };
    let theirs = round.theirs().list_groups_of(true).await?;
    let mut ours = Admin::new(&round.own).list_groups().await?;
    let listed = BTreeSet::from_iter(theirs.iter().map(|group| &group.id));
    ours.retain(|group| {
        patterns::has_group(&round.mirror.choice, &group.id) && !listed.contains(&group.id)
    });

    let mut checks = Vec::new();
    let outcomes = all(Vec::from_iter(theirs.iter().map(|group| groups.at_source(group)))).await;
    for (group, outcome) in theirs.iter().zip(outcomes) {
        checks.extend(outcome.unwrap_or_else(|error| vec![unreadable(&group.id, &error)]));
    }

    let outcomes = all(Vec::from_iter(
        ours.iter().map(|group| groups.positions(Admin::new(&round.own), group)),
    ))
    .await;
    for (group, positions) in ours.iter().zip(outcomes) {
        if !positions?.is_empty() {
            checks.push(only_here(&group.id));
        }
    }
    Ok(checks)
}

/// The warning for a group whose offsets or members could not be read.
fn unreadable(group: &str, error: &ClientError) -> Check {
    match error.code() {
        Some(ErrorCode::GroupAuthorizationFailed) => Check::warning(
            "group_not_visible",
            format!(
                "the group {group} is not copied, because the mirror's user may not describe it"
            ),
        ),
        _ => Check::warning("unknown", format!("the group {group} cannot be checked: {error}")),
    }
}

fn only_here(group: &str) -> Check {
    let text = format!(
        "the group {group} has offsets here, and none at the source; if it was deleted there, 'walser group delete' does the same"
    );
    Check::note("group_deleted", text)
}

impl Groups<'_> {
    /// The offsets of a group in the mirror's topics.
    async fn positions(&self, admin: Admin, group: &GroupListing) -> Result<Offsets, ClientError> {
        let committed = groups::offsets_of(&admin, &group.id, group.is_share()).await?;
        let copied = committed.into_iter().filter(|it| self.topics.contains(&it.place.topic));
        Ok(copied.map(|it| (it.place, it.offset)).collect())
    }

    /// Checks one group of the source: whether it still has members there, and whether its offsets are missing or behind here.
    async fn at_source(&self, group: &GroupListing) -> Result<Vec<Check>, ClientError> {
        let id = &group.id;
        let theirs = self.positions(self.round.theirs(), group).await?;
        let ours = self.positions(Admin::new(&self.round.own), group).await?;
        let mut checks = Vec::new();

        if self.is_active(group, !theirs.is_empty()).await? {
            let text = format!(
                "the group {id} still has members at the source, and their later commits will not follow; stop them"
            );
            checks.push(Check::warning("group_active", text));
        }

        if patterns::has_group(&self.round.mirror.choice, id) {
            if theirs.is_empty() && !ours.is_empty() {
                checks.push(only_here(id));
            }
        } else if theirs
            .iter()
            .any(|(place, offset)| ours.get(place).is_none_or(|own| own < offset))
        {
            let lag = |(place, offset): (_, &Offset)| {
                self.source_ends.get(place).map_or(0, |end| (*end - *offset).max(0))
            };
            let effect = if ours.is_empty() {
                format!("may skip its backlog of {}", theirs.iter().map(lag).sum::<i64>())
            } else {
                "has other offsets here".to_owned()
            };
            let text = format!("the group {id} is not copied, and {effect}; {}", self.advice(id));
            checks.push(Check::warning("group_not_copied", text));
        }
        Ok(checks)
    }

    /// How to make a group follow. `set` replaces the patterns, so the advice repeats the present ones.
    fn advice(&self, id: &str) -> String {
        let present = &self.round.mirror.choice.groups;
        if patterns::matches(present, id) {
            return "take it out of --exclude-groups first".to_owned();
        }

        let all = Vec::from_iter(present.iter().map(String::as_str).chain([id])).join(",");
        let quoted = all.replace('\'', r"'\''");
        format!("first run: walser mirror set {} --groups '{quoted}'", self.round.name)
    }

    /// Whether a group has members at the source that read the mirror's topics.
    async fn is_active(
        &self,
        group: &GroupListing,
        has_offsets: bool,
    ) -> Result<bool, ClientError> {
        if group.state.as_ref().is_some_and(|state| state.eq_ignore_ascii_case("empty")) {
            return Ok(false);
        }

        let members = match self.round.theirs().describe_group(&group.id).await {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => return Ok(false),
            described => described?.members,
        };
        let mut assigned = members.iter().flat_map(|member| &member.partitions);
        Ok((has_offsets && !members.is_empty())
            || assigned.any(|place| self.topics.contains(&place.topic)))
    }
}

//! What a promotion would leave behind. A promotion cannot be taken back, so a person reads this
//! first. It changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use client::{Admin, ClientError, GroupListing, Isolation, OffsetSpec, TopicPartition};
use env::clock::timeout;
use metadata::mirrors::{Choice, Mirror};
use records::Offset;
use serde::{Deserialize, Serialize};
use wire::ErrorCode;

use super::groups;
use super::sync_context::{ErrorAsText, SyncContext, list_offsets_once, run_concurrently};
use crate::limits::CHECKLIST_WAIT;
use crate::mirrors::MirrorService;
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
        Check {
            kind: kind.to_owned(),
            is_warning: true,
            text,
        }
    }

    fn info(kind: &str, text: String) -> Check {
        Check {
            kind: kind.to_owned(),
            is_warning: false,
            text,
        }
    }
}

/// An offset of some of the mirror's partitions.
type Offsets = HashMap<TopicPartition, Offset>;

/// Builds the checklist that an operator reads before promoting a mirror: what would be left behind
/// at the source, with the warnings first. If the source cannot be checked, a warning says so.
#[env::boxed]
pub(crate) async fn build_checklist(
    mirrors: &MirrorService,
    name: &str,
    mirror: &Mirror,
) -> Vec<Check> {
    let comparing = async {
        let source = mirrors.connect_source(&mirror.source).await?;
        source.ensure_cluster_id(&mirror.cluster_id)?;
        let local = mirrors
            .local_clients
            .connect()
            .await
            .map_err(|error| error.message)?;
        compare_clusters(&SyncContext {
            mirrors,
            mirror_name: name,
            mirror,
            source: &source,
            local_cluster: local,
        })
        .await
        .err_to_string()
    };
    let outcome = timeout(CHECKLIST_WAIT, comparing).await;
    let mut checks = outcome
        .unwrap_or_else(|| Err("it takes too long".to_owned()))
        .unwrap_or_else(|reason| {
            let no_groups_hint = if mirror.choice.groups.is_empty() {
                "the mirror copies no group, and "
            } else {
                ""
            };
            vec![Check::warning(
                "unknown",
                format!(
                    "{no_groups_hint}the source's groups and topics cannot be checked: {reason}"
                ),
            )]
        });

    checks.sort_by(|left, right| {
        let warnings_first = right.is_warning.cmp(&left.is_warning);
        warnings_first.then_with(|| left.kind.cmp(&right.kind))
    });
    checks.push(never_copied_check(&mirror.choice));
    checks
}

/// The checklist entry that lists what a mirror with these options never copies.
fn never_copied_check(choice: &Choice) -> Check {
    let acls = if choice.acls {
        "ACLs on the cluster"
    } else {
        "ACLs"
    };
    let schemas = if choice.schemas { "" } else { "schemas, " };
    let text = format!(
        "these are not copied: users, {acls}, {schemas}quotas, the settings of groups and transactional ids; \
         from Walser also MQTT's sessions and retained messages, AMQP's exchanges and queues, actors and notifications"
    );
    Check::info("never_follows", text)
}

/// Compares the source cluster with this one, for the checklist that an operator reads before
/// promoting a mirror. Returns entries about records that the source has deleted, about consumer
/// groups, and about topics that are not copied.
async fn compare_clusters(sync: &SyncContext<'_>) -> Result<Vec<Check>, ClientError> {
    let image = sync.image();
    let mut partitions = Vec::new();
    for topic in image.topics_of_mirror(sync.mirror_name) {
        partitions.extend(
            topic
                .mirrored_partitions()
                .map(|(id, _)| TopicPartition::new(topic.name.clone(), id.partition)),
        );
    }

    let mut checks = check_deleted_records(sync, &partitions).await;
    checks.extend(check_groups(sync, &partitions).await?);
    for topic in sync.source.cluster.topics().await? {
        let is_copied = image
            .topic(&topic.name)
            .is_some_and(|local| local.mirror.is_some());
        if !is_copied && !topic.is_internal && !topic.name.starts_with("__") {
            checks.push(Check::info(
                "topic_left_out",
                format!("the topic {} is not copied", topic.name),
            ));
        }
    }

    // Describing ACLs needs the same permission as listing all groups, so its error shows whether
    // the list was complete.
    let error_code = sync
        .source_admin()
        .list_acls()
        .await
        .err()
        .and_then(|error| error.code());
    if error_code == Some(ErrorCode::ClusterAuthorizationFailed) {
        let text = "the source lists only the groups that the mirror's user may describe; \
                    grant that user describe on the cluster to see all";
        checks.push(Check::warning("group_not_visible", text.to_owned()));
    }
    Ok(checks)
}

/// Builds an entry of the promotion checklist for each mirrored topic that still has offsets which
/// the source cluster has deleted.
async fn check_deleted_records(
    sync: &SyncContext<'_>,
    partitions: &[TopicPartition],
) -> Vec<Check> {
    let list_offsets = |cluster, spec| {
        list_offsets_once(
            cluster,
            partitions.iter().cloned(),
            spec,
            Isolation::ReadUncommitted,
        )
    };
    let source_starts = list_offsets(&sync.source.cluster, OffsetSpec::Earliest).await;
    let local_starts = list_offsets(&sync.local_cluster, OffsetSpec::Earliest).await;
    let local_ends = list_offsets(&sync.local_cluster, OffsetSpec::Latest).await;

    let mut counts = BTreeMap::<&str, i64>::new();
    for partition in partitions {
        if let Some(source_start) = source_starts.get(partition)
            && let Some(start) = local_starts.get(partition)
            && let Some(end) = local_ends.get(partition)
            && let count @ 1.. = *source_start.min(end) - *start
        {
            *counts.entry(&partition.topic).or_default() += count;
        }
    }

    let to_check = |(topic, count)| {
        let text = format!(
            "the copy of {topic} has {count} offsets that the source has deleted; after the promotion, 'walser topic trim' deletes them"
        );
        Check::info("records_deleted", text)
    };
    counts.into_iter().map(to_check).collect()
}

/// What the checks of all groups share.
struct GroupChecker<'a> {
    sync: &'a SyncContext<'a>,
    topics: BTreeSet<Arc<str>>,
    source_ends: Offsets,
}

/// The entries about groups in the checklist before a promotion: checks each group of the source,
/// and finds the selected groups that have offsets only in this cluster.
async fn check_groups(
    sync: &SyncContext<'_>,
    partitions: &[TopicPartition],
) -> Result<Vec<Check>, ClientError> {
    let checker = GroupChecker {
        sync,
        topics: partitions
            .iter()
            .map(|partition| partition.topic.clone())
            .collect(),
        source_ends: list_offsets_once(
            &sync.source.cluster,
            partitions.iter().cloned(),
            OffsetSpec::Latest,
            Isolation::ReadUncommitted,
        )
        .await,
    };
    // A broker of the source that cannot be reached is an error, because its groups would be
    // missing.
    let source_groups = sync.source_admin().list_groups_on_brokers(true).await?;
    let mut local_only_groups = Admin::new(&sync.local_cluster).list_groups().await?;
    let source_ids = BTreeSet::from_iter(source_groups.iter().map(|group| &group.id));
    local_only_groups.retain(|group| {
        patterns::selects_group(&sync.mirror.choice, &group.id) && !source_ids.contains(&group.id)
    });

    let mut checks = Vec::new();
    let outcomes = run_concurrently(Vec::from_iter(
        source_groups
            .iter()
            .map(|group| checker.check_source_group(group)),
    ))
    .await;
    for (group, outcome) in source_groups.iter().zip(outcomes) {
        checks.extend(
            outcome.unwrap_or_else(|error| vec![unreadable_group_check(&group.id, &error)]),
        );
    }

    let outcomes =
        run_concurrently(Vec::from_iter(local_only_groups.iter().map(|group| {
            checker.mirrored_offsets(Admin::new(&sync.local_cluster), group)
        })))
        .await;
    for (group, positions) in local_only_groups.iter().zip(outcomes) {
        if !positions?.is_empty() {
            checks.push(local_only_group_check(&group.id));
        }
    }
    Ok(checks)
}

/// The warning for a group whose offsets or members could not be read.
fn unreadable_group_check(group: &str, error: &ClientError) -> Check {
    match error.code() {
        Some(ErrorCode::GroupAuthorizationFailed) => Check::warning(
            "group_not_visible",
            format!(
                "the group {group} is not copied, because the mirror's user may not describe it"
            ),
        ),
        _ => Check::warning(
            "unknown",
            format!("the group {group} cannot be checked: {error}"),
        ),
    }
}

fn local_only_group_check(group: &str) -> Check {
    let text = format!(
        "the group {group} has offsets here, and none at the source; if it was deleted there, 'walser group delete' does the same"
    );
    Check::info("group_deleted", text)
}

impl GroupChecker<'_> {
    /// The offsets of a group in the mirror's topics.
    async fn mirrored_offsets(
        &self,
        admin: Admin,
        group: &GroupListing,
    ) -> Result<Offsets, ClientError> {
        let committed = groups::fetch_group_offsets(&admin, &group.id, group.is_share()).await?;
        let copied = committed
            .into_iter()
            .filter(|committed| self.topics.contains(&committed.topic_partition.topic));
        Ok(copied
            .map(|committed| (committed.topic_partition, committed.offset))
            .collect())
    }

    /// Checks one group of the source before a promotion: whether it still has members there, and
    /// whether its offsets are missing or behind in this cluster.
    async fn check_source_group(&self, group: &GroupListing) -> Result<Vec<Check>, ClientError> {
        let id = &group.id;
        let source_offsets = self
            .mirrored_offsets(self.sync.source_admin(), group)
            .await?;
        let local_offsets = self
            .mirrored_offsets(Admin::new(&self.sync.local_cluster), group)
            .await?;
        let mut checks = Vec::new();

        if self.is_active(group, &source_offsets).await? {
            let text = format!(
                "the group {id} still has members at the source, and their later commits will not follow; stop them"
            );
            checks.push(Check::warning("group_active", text));
        }

        if patterns::selects_group(&self.sync.mirror.choice, id) {
            if source_offsets.is_empty() && !local_offsets.is_empty() {
                checks.push(local_only_group_check(id));
            }
        } else if source_offsets.iter().any(|(partition, offset)| {
            local_offsets
                .get(partition)
                .is_none_or(|local| local < offset)
        }) {
            let lag = |(partition, offset): (_, &Offset)| {
                self.source_ends
                    .get(partition)
                    .map_or(0, |end| (*end - *offset).max(0))
            };
            let effect = if local_offsets.is_empty() {
                format!(
                    "may skip its backlog of {}",
                    source_offsets.iter().map(lag).sum::<i64>()
                )
            } else {
                "has other offsets here".to_owned()
            };
            let text = format!(
                "the group {id} is not copied, and {effect}; {}",
                self.how_to_include(id)
            );
            checks.push(Check::warning("group_not_copied", text));
        }
        Ok(checks)
    }

    /// Tells the operator how to have the offsets of group `id` copied. `walser mirror set`
    /// replaces the patterns, so the advice repeats the present ones.
    fn how_to_include(&self, id: &str) -> String {
        let present = &self.sync.mirror.choice.groups;
        if patterns::matches(present, id) {
            return "take it out of --exclude-groups first".to_owned();
        }

        let pattern_list = Vec::from_iter(present.iter().map(String::as_str).chain([id])).join(",");
        let quoted = pattern_list.replace('\'', r"'\''");
        format!(
            "first run: walser mirror set {} --groups '{quoted}'",
            self.sync.mirror_name
        )
    }

    /// Whether a group has members at the source that read the mirror's topics. `source_offsets`
    /// are its offsets in those topics.
    async fn is_active(
        &self,
        group: &GroupListing,
        source_offsets: &Offsets,
    ) -> Result<bool, ClientError> {
        if group
            .state
            .as_ref()
            .is_some_and(|state| state.eq_ignore_ascii_case("empty"))
        {
            return Ok(false);
        }

        let members = match self.sync.source_admin().describe_group(&group.id).await {
            Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => return Ok(false),
            described => described?.members,
        };
        let mut assigned = members.iter().flat_map(|member| &member.partitions);
        Ok((!source_offsets.is_empty() && !members.is_empty())
            || assigned.any(|partition| self.topics.contains(&partition.topic)))
    }
}

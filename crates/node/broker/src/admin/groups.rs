//! The operations on groups and their offsets. This node has to be the group's coordinator.
//!
//! A dry run checks only the permissions, because a coordinator cannot validate a request without
//! applying it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use access::{Action, RETRY_PREFIX, Resource};
use drivers::groups::{
    DeleteOffsets, FetchOffsets, GroupError, GroupReply, GroupRequest, ShareTopic, TopicResult,
};
use metadata::TopicId;
use records::delivery::{QueueId, QueueState};
use replicas::SubmitMode;
use security::ValueChange;

use super::operation::{Administration, ChangePlan, SingleOperation, done_except, value_change};

/// How long a plan waits for a group's offsets. They serve only the audit log, so the operation
/// goes on without them.
pub const OLD_OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);

/// A group's offsets by topic and partition. For a share group, these are the start offsets.
pub type GroupOffsets = BTreeMap<(String, i32), i64>;

/// Deletes a group without members, with its offsets and settings.
#[derive(Clone, Debug)]
pub struct DeleteGroup(pub String);

/// Sets offsets of a group without members.
///
/// The coordinator applies it only to share groups. A consumer group is reset with an ordinary
/// commit, so the gateway uses just the permissions and the description for that.
#[derive(Clone, Debug)]
pub struct ResetOffsets {
    /// The group's name.
    pub group: String,
    /// The new offsets.
    pub offsets: GroupOffsets,
}

/// Deletes the progress of a share group without members in some topics. Returns those in which it
/// had any.
#[derive(Clone, Debug)]
pub struct DeleteShareOffsets {
    /// The group's name.
    pub group: String,
    /// The names of the topics.
    pub topics: BTreeSet<String>,
}

impl DeleteGroup {
    /// Describes the deletion for the audit log, with the offsets in `old` if they are known.
    #[must_use]
    pub fn describe(&self, old: Option<GroupOffsets>) -> ChangePlan {
        let changes = removed_offsets(old, |_, _| true);
        ChangePlan::new("DeleteGroups", Resource::group(&self.0), changes)
    }
}

impl SingleOperation for DeleteGroup {
    type Output = ();
    type Error = GroupError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Delete, Resource::group(&self.0))]
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let old = current_offsets(admin, &self.0).await;
        self.describe(old)
    }

    async fn apply(self, admin: &Administration, mode: &SubmitMode) -> Result<(), GroupError> {
        if matches!(mode, SubmitMode::ValidateOnly) {
            return Ok(());
        }
        admin.drivers.delete_group(self.0, mode).await
    }
}

impl ResetOffsets {
    /// Describes the reset for the audit log. `old` has the group's offsets if they are known.
    #[must_use]
    pub fn describe(&self, old: Option<&GroupOffsets>) -> ChangePlan {
        let changes = self.offsets.iter().map(|(topic_partition, new)| {
            let old = match old {
                Some(offsets) => offsets.get(topic_partition).map(i64::to_string),
                None => Some("unknown".to_owned()),
            };
            value_change(offset_name(topic_partition), old, Some(new.to_string()))
        });
        ChangePlan::new(
            "ResetOffsets",
            Resource::group(&self.group),
            changes.collect(),
        )
    }
}

impl SingleOperation for ResetOffsets {
    type Output = ();
    type Error = GroupError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        let mut topics = BTreeSet::from_iter(self.offsets.keys().map(|(topic, _)| topic));
        // The permission on the group covers its retry topic.
        topics.retain(|topic| topic.strip_prefix(RETRY_PREFIX) != Some(&self.group));
        group_and_topics(Action::Read, &self.group, topics)
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let old = current_offsets(admin, &self.group).await;
        self.describe(old.as_ref())
    }

    async fn apply(self, admin: &Administration, mode: &SubmitMode) -> Result<(), GroupError> {
        if matches!(mode, SubmitMode::ValidateOnly) {
            return Ok(());
        }
        let image = admin.replicas.node.image();
        let mut states = Vec::new();
        for ((topic, partition), offset) in self.offsets {
            // The topic was deleted just now. The client learns that when it retries.
            let topic = image
                .topic(&topic)
                .ok_or(GroupError::CoordinatorNotAvailable)?;
            let topic = topic.id.0.into_bytes();
            let state = QueueState::empty(QueueId { topic, partition });
            states.push(state.with_encoded_start_offset(offset));
        }
        admin
            .drivers
            .queues
            .reset_queues(&self.group, &states)
            .await
    }
}

impl SingleOperation for DeleteOffsets {
    type Output = Vec<TopicResult>;
    type Error = GroupError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        let topics = self.topics.iter().map(|requested| &requested.topic);
        group_and_topics(Action::Delete, &self.group_id, topics)
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let old = current_offsets(admin, &self.group_id).await;
        let mut requested = BTreeSet::new();
        for topic in &self.topics {
            requested.extend(topic.partitions.iter().map(|index| (&*topic.topic, *index)));
        }
        let changes = removed_offsets(old, |topic, index| requested.contains(&(topic, index)));
        ChangePlan::new("OffsetDelete", Resource::group(&self.group_id), changes)
    }

    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<Vec<TopicResult>, GroupError> {
        if matches!(mode, SubmitMode::ValidateOnly) {
            return Ok(Vec::new());
        }
        let groups = &admin.drivers.groups;
        match groups.request(GroupRequest::DeleteOffsets(self)).await {
            GroupReply::DeleteOffsets(outcome) => outcome,
            other => unreachable!("a deletion of offsets was answered with {other:?}"),
        }
    }

    fn audit_result(topics: &Vec<TopicResult>) -> Option<String> {
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let rejected = partitions.filter(|partition| partition.error.is_some());
        Some(done_except(rejected.count()))
    }
}

impl SingleOperation for DeleteShareOffsets {
    type Output = Vec<ShareTopic>;
    type Error = GroupError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        group_and_topics(Action::Delete, &self.group, &self.topics)
    }

    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let old = current_offsets(admin, &self.group).await;
        let changes = removed_offsets(old, |topic, _| self.topics.contains(topic));
        ChangePlan::new(
            "DeleteShareGroupOffsets",
            Resource::group(&self.group),
            changes,
        )
    }

    async fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Result<Vec<ShareTopic>, GroupError> {
        if matches!(mode, SubmitMode::ValidateOnly) {
            return Ok(Vec::new());
        }
        let is_selected = |topic: &str| self.topics.contains(topic);
        admin
            .drivers
            .queues
            .delete_queues(&self.group, is_selected)
            .await
    }
}

/// The permissions for `action` on a group, and for reading each of its `topics`.
fn group_and_topics<'a>(
    action: Action,
    group: &'a str,
    topics: impl IntoIterator<Item = &'a String>,
) -> Vec<(Action, Resource<'a>)> {
    let mut permissions = vec![(action, Resource::group(group))];
    permissions.extend(
        topics
            .into_iter()
            .map(|topic| (Action::Read, Resource::topic(topic))),
    );
    permissions
}

/// Reads the offsets of a consumer group or a share group. `None` if that fails or takes too long.
async fn current_offsets(admin: &Administration, group: &str) -> Option<GroupOffsets> {
    let reading = async {
        let committed = committed_offsets(admin, group).await?;
        if committed.is_empty() {
            share_start_offsets(admin, group).await
        } else {
            Some(committed)
        }
    };
    env::clock::timeout(OLD_OFFSETS_TIMEOUT, Box::pin(reading)).await?
}

async fn committed_offsets(admin: &Administration, group: &str) -> Option<GroupOffsets> {
    let request = GroupRequest::FetchOffsets(FetchOffsets {
        group_id: group.to_owned(),
        topics: None,
        require_stable: false,
        member: None,
    });
    let topics = match admin.drivers.groups.request(request).await {
        GroupReply::FetchOffsets(Ok(topics)) => topics,
        GroupReply::FetchOffsets(Err(GroupError::GroupIdNotFound)) => Vec::new(),
        _ => return None,
    };

    let mut offsets = GroupOffsets::new();
    for topic in topics {
        for partition in topic.partitions {
            if let Some(committed) = partition.offset {
                offsets.insert(
                    (topic.topic.clone(), partition.partition),
                    committed.offset.0,
                );
            }
        }
    }
    Some(offsets)
}

async fn share_start_offsets(admin: &Administration, group: &str) -> Option<GroupOffsets> {
    let states = admin.drivers.queues.describe_queues(group, None).await;
    let image = admin.replicas.node.image();
    let offsets = states.ok()?.into_iter().filter_map(|(state, _lag)| {
        let topic = image.topic_by_id(TopicId(uuid::Uuid::from_bytes(state.id.topic)))?;
        Some(((topic.name.to_string(), state.id.partition), state.start?.0))
    });
    Some(offsets.collect())
}

/// Describes that the offsets of the selected topics and partitions are deleted.
fn removed_offsets(
    old: Option<GroupOffsets>,
    is_selected: impl Fn(&str, i32) -> bool,
) -> Vec<ValueChange> {
    let offsets = old.into_iter().flatten();
    offsets
        .filter(|((topic, partition), _)| is_selected(topic, *partition))
        .map(|(topic_partition, old)| value_change(offset_name(&topic_partition), Some(old), None))
        .collect()
}

fn offset_name((topic, partition): &(String, i32)) -> String {
    format!("offset of {topic}-{partition}")
}

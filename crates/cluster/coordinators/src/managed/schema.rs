//! The records of managed groups in `__consumer_offsets`, in Kafka's schemas. All values have
//! version 0.
//!
//! Kafka also stores a hash of the subscribed topics, and the topics that match a regular
//! expression (key 16). Both can be computed from the metadata, so the hash is written as 0 and key
//! 16 is skipped.

use super::codec::{Field, NO_TAGS, TaggedField, get, put};
use super::error::DetailedGroupError;
use super::kind::GroupType;
use super::member::{
    AssignmentUnit, AssignmentUnits, ClassicMetadata, CurrentAssignment, MemberProfile, UnitEpochs,
    UnitSource, sorted_names,
};
use super::share_topics::ShareTopic;
use super::topology::Topology;
use crate::config::GroupConfig;
use crate::error::GroupError;
use crate::schema::stored::{MalformedRecord, put_string, read, read_string};
use std::sync::Arc;
use wire::Reader;

/// What a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordType {
    Epoch,
    TargetEpoch,
    /// The topics of a share group, or the topology of a streams group. For a consumer group only
    /// Kafka 4.0 wrote it.
    Topics,
    Profile,
    Target,
    Progress,
}

impl RecordType {
    /// The records of a group and of a member, in the order in which they are created.
    pub(super) const OF_GROUP: [Self; 3] = [Self::Epoch, Self::TargetEpoch, Self::Topics];
    pub(super) const OF_MEMBER: [Self; 3] = [Self::Profile, Self::Target, Self::Progress];

    /// The number with which Kafka begins the key of this record in `__consumer_offsets`. It
    /// differs by group type. `Profile` is a member's metadata, `Target` its target assignment, and
    /// `Progress` its current assignment.
    fn key_version(self, group_type: GroupType) -> i16 {
        let (consumer, share, streams) = match self {
            Self::Epoch => (3, 11, 17),
            Self::TargetEpoch => (6, 12, 20),
            Self::Topics => (4, 15, 23),
            Self::Profile => (5, 10, 19),
            Self::Target => (7, 13, 21),
            Self::Progress => (8, 14, 22),
        };
        match group_type {
            GroupType::Consumer => consumer,
            GroupType::Share => share,
            GroupType::Streams => streams,
        }
    }
}

pub(crate) struct RecordKey<'a> {
    pub(crate) group_type: GroupType,
    pub(super) record_type: RecordType,
    pub(crate) group: &'a str,
    /// Empty in the records of the group itself.
    pub(super) member: &'a str,
}

impl<'a> RecordKey<'a> {
    /// Decodes the key of a record of a consumer, share or streams group. `None` for the keys of
    /// other records.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Option<Self>, MalformedRecord> {
        let mut reader = Reader::from_slice(bytes);
        let key_version: i16 = read(&mut reader)?;
        let record_types = RecordType::OF_MEMBER
            .into_iter()
            .chain(RecordType::OF_GROUP);
        let mut candidates = record_types.flat_map(|candidate| {
            [GroupType::Consumer, GroupType::Share, GroupType::Streams]
                .map(|group_type| (group_type, candidate))
        });
        let Some((group_type, record_type)) = candidates
            .find(|(group_type, record_type)| record_type.key_version(*group_type) == key_version)
        else {
            return Ok(None);
        };

        let group = read_string(&mut reader)?;
        let member = if RecordType::OF_MEMBER.contains(&record_type) {
            read_string(&mut reader)?
        } else {
            ""
        };
        Ok(Some(Self {
            group_type,
            record_type,
            group,
            member,
        }))
    }

    /// Encodes the key of a record in `__consumer_offsets`: the number of its type, the group id
    /// and, in a record about a member, the member id.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self
            .record_type
            .key_version(self.group_type)
            .to_be_bytes()
            .to_vec();
        put_string(&mut out, self.group);
        if RecordType::OF_MEMBER.contains(&self.record_type) {
            put_string(&mut out, self.member);
        }
        out
    }
}

/// Rejects a record value of `bytes` that might not fit into one batch. A third of the batch is
/// reserved for the records before it. `description` names the value in the error message.
pub(super) fn check_record_size(
    config: &GroupConfig,
    description: &str,
    bytes: usize,
) -> Result<(), DetailedGroupError> {
    let bytes_max = config.records_bytes_max / 3 * 2;
    if bytes <= bytes_max {
        return Ok(());
    }
    let message = format!("{description} takes {bytes} bytes; the limit is {bytes_max}");
    Err(GroupError::InvalidRequest.with_message(message))
}

/// An upper bound for the size of the current-assignment record of a member with these units. A
/// source may be in two lists.
pub(super) fn assignment_size_bound(units: &AssignmentUnits) -> usize {
    let id_sizes = AssignmentUnit::group_by_source(units)
        .into_iter()
        .map(|(source, _)| source.subtopology().map_or(16, |source| source.len()));
    32 + 8 * units.len() + id_sizes.map(|id_size| 2 * (id_size + 12)).sum::<usize>()
}

/// A value: the version, then what `fill` appends.
pub(super) fn encode_value(fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = vec![0, 0];
    fill(&mut out);
    out
}

/// A reader for the fields of a value.
pub(super) fn value_reader(value: &[u8]) -> Result<Reader<'_>, MalformedRecord> {
    let mut reader = Reader::from_slice(value);
    match read::<i16>(&mut reader)? {
        0 => Ok(reader),
        version => Err(MalformedRecord::UnknownVersion(version)),
    }
}

/// Encodes the record value with a member's metadata and subscription. Its fields depend on the
/// kind of group.
pub(super) fn encode_profile(group_type: GroupType, profile: &MemberProfile) -> Vec<u8> {
    let MemberProfile {
        subscription,
        process,
        rebalance_timeout_ms,
        ..
    } = profile;
    encode_value(|out| {
        if group_type != GroupType::Share {
            profile.instance_id.put(out);
        }
        put!(out; profile.rack_id, profile.client_id, profile.client_host);
        match group_type {
            GroupType::Consumer => {
                put!(out; subscription.names, subscription.regex, rebalance_timeout_ms);
                // The 1 says that the structure is not null.
                put!(out; profile.assignor, TaggedField::<_>(profile.classic.clone().map(|classic| (1_u8, classic))));
            }
            GroupType::Share => put!(out; subscription.names, NO_TAGS),
            GroupType::Streams => {
                put!(out; rebalance_timeout_ms, process.topology_epoch, process.id);
                put!(out; process.endpoint, process.tags, NO_TAGS);
            }
        }
    })
}

/// Decodes the record value with a member's metadata and subscription. Its fields depend on the
/// type of group.
pub(super) fn decode_profile(
    group_type: GroupType,
    reader: &mut Reader<'_>,
) -> Result<MemberProfile, MalformedRecord> {
    let instance_id = if group_type == GroupType::Share {
        None
    } else {
        get(reader)?
    };
    let (rack_id, client_id, client_host) = get(reader)?;
    let mut profile = MemberProfile {
        instance_id,
        rack_id,
        client_id,
        client_host,
        ..MemberProfile::default()
    };
    if group_type == GroupType::Streams {
        let process = &mut profile.process;
        profile.rebalance_timeout_ms = get(reader)?;
        (
            process.topology_epoch,
            process.id,
            process.endpoint,
            process.tags,
        ) = get(reader)?;
    } else {
        profile.subscription.names = sorted_names(get::<Vec<_>>(reader)?);
    }

    if group_type == GroupType::Consumer {
        profile.subscription.regex =
            get::<Option<Arc<str>>>(reader)?.filter(|regex| !regex.is_empty());
        (profile.rebalance_timeout_ms, profile.assignor) = get(reader)?;
        profile.classic = get::<TaggedField<(u8, ClassicMetadata)>>(reader)?
            .0
            .map(|(_, classic)| classic);
    }
    Ok(profile)
}

/// Topics or subtopologies, each with partitions and perhaps their epochs.
type PartitionLists<Id> = Vec<(Id, Vec<i32>, TaggedField<Vec<i32>>)>;

/// Encodes an assignment: one list of partitions by topic, or for a streams group the lists of
/// active, standby and warm-up tasks. `unit_epochs` has the epoch in which each of `units` was
/// assigned, in the same order; a target assignment has none.
fn put_units<'a>(
    out: &mut Vec<u8>,
    group_type: GroupType,
    units: impl Iterator<Item = &'a AssignmentUnit>,
    unit_epochs: Option<&UnitEpochs>,
) {
    let mut topics = PartitionLists::new();
    let mut active = PartitionLists::new();
    let mut standby = PartitionLists::new();
    let mut epochs = unit_epochs.map(|unit_epochs| unit_epochs.values().copied());
    for (source, partitions) in AssignmentUnit::group_by_source(units) {
        let epochs = epochs
            .as_mut()
            .map(|epochs| epochs.take(partitions.len()).collect());
        let epochs: TaggedField<_> =
            TaggedField(epochs.filter(|_| group_type.commits_offsets_for(source)));
        match source.clone() {
            UnitSource::Topic(id) => topics.push((id, partitions, epochs)),
            UnitSource::Active(id) => active.push((id, partitions, epochs)),
            UnitSource::Standby(id) => standby.push((id, partitions, epochs)),
        }
    }

    match group_type {
        GroupType::Consumer | GroupType::Share => topics.put(out),
        // This coordinator assigns no warm-up tasks.
        GroupType::Streams => put!(out; active, standby, PartitionLists::<Arc<str>>::new()),
    }
}

/// Decodes an assignment: partitions by topic, or for a streams group the active, standby and
/// warm-up tasks. Returns each unit with the epoch in which it was assigned, which is
/// `default_epoch` if none is stored. Warm-up tasks become standby tasks.
fn get_units(
    reader: &mut Reader<'_>,
    group_type: GroupType,
    default_epoch: i32,
) -> Result<UnitEpochs, MalformedRecord> {
    let mut unit_epochs = UnitEpochs::new();
    let mut add = |source: UnitSource, partitions: Vec<i32>, epochs: TaggedField<Vec<i32>>| {
        // Only partitions and tasks whose offsets are committed have an assignment epoch. The
        // others get 0.
        let default_epochs = std::iter::repeat(if group_type.commits_offsets_for(&source) {
            default_epoch.max(0)
        } else {
            0
        });
        unit_epochs.extend(
            source
                .units(partitions)
                .zip(epochs.0.into_iter().flatten().chain(default_epochs)),
        );
    };

    if group_type == GroupType::Streams {
        for role in [UnitSource::Active, UnitSource::Standby, UnitSource::Standby] {
            for (id, partitions, epochs) in get::<PartitionLists<_>>(reader)? {
                add(role(id), partitions, epochs);
            }
        }
    } else {
        for (id, partitions, epochs) in get::<PartitionLists<_>>(reader)? {
            add(UnitSource::Topic(id), partitions, epochs);
        }
    }
    Ok(unit_epochs)
}

pub(super) fn encode_target(kind: GroupType, target: &AssignmentUnits) -> Vec<u8> {
    encode_value(|out| {
        put_units(out, kind, target.iter(), None);
        NO_TAGS.put(out);
    })
}

pub(super) fn decode_target(
    kind: GroupType,
    reader: &mut Reader<'_>,
) -> Result<AssignmentUnits, MalformedRecord> {
    Ok(get_units(reader, kind, 0)?.into_keys().collect())
}

/// The numbers of the states stable, revoking and waiting.
fn member_state_codes(group_type: GroupType) -> [i8; 3] {
    if group_type == GroupType::Streams {
        [1, 2, 3]
    } else {
        [0, 1, 2]
    }
}

/// Encodes the record value with a member's current assignment: its epochs, its state, and what it
/// owns or has to revoke.
pub(super) fn encode_current_assignment(
    group_type: GroupType,
    assignment: &CurrentAssignment,
) -> Vec<u8> {
    let [stable, revoking, waiting] = member_state_codes(group_type);
    let state = match (
        assignment.revoking.is_empty(),
        assignment.has_unreleased_units,
    ) {
        (false, _) => revoking,
        (true, true) => waiting,
        (true, false) => stable,
    };
    encode_value(|out| {
        put!(out; assignment.epoch, assignment.previous_epoch, state);
        put_units(
            out,
            group_type,
            assignment.assigned.keys(),
            Some(&assignment.assigned),
        );
        if group_type != GroupType::Share {
            put_units(
                out,
                group_type,
                assignment.revoking.keys(),
                Some(&assignment.revoking),
            );
        }
        NO_TAGS.put(out);
    })
}

/// Decodes the record value with a member's current assignment. A share group stores nothing to
/// revoke.
pub(super) fn decode_current_assignment(
    group_type: GroupType,
    reader: &mut Reader<'_>,
) -> Result<CurrentAssignment, MalformedRecord> {
    let (epoch, previous_epoch, state): (i32, i32, i8) = get(reader)?;
    let assigned = get_units(reader, group_type, epoch)?;
    let revoking = if group_type == GroupType::Share {
        UnitEpochs::new()
    } else {
        get_units(reader, group_type, epoch)?
    };
    let [stable, ..] = member_state_codes(group_type);
    // A member that is neither stable nor revoking waits for other members to release partitions or
    // tasks.
    let has_unreleased_units = state != stable && revoking.is_empty();
    Ok(CurrentAssignment {
        epoch,
        previous_epoch,
        assigned,
        revoking,
        has_unreleased_units,
    })
}

pub(super) fn encode_topology(topology: &Topology) -> Vec<u8> {
    encode_value(|out| topology.put(out))
}

/// The tagged field is our own, and Kafka skips it: [`ShareTopic::state_recovery_epoch`].
type UsedTopics = Vec<([u8; 16], Arc<str>, Vec<i32>, TaggedField<i32, 100>)>;

/// Encodes Kafka's record of the topics that a share group has used. All are written as
/// initialized, and none as initializing or deleting.
///
/// A tagged field has the leader epoch of the last unclean election of the group's state partition
/// before it used the topic. It is left out if there was none.
pub(super) fn encode_share_topics<'a>(topics: impl Iterator<Item = &'a ShareTopic>) -> Vec<u8> {
    let recovery = |topic: &ShareTopic| {
        TaggedField(Some(topic.state_recovery_epoch.0).filter(|epoch| *epoch > 0))
    };
    let topics: UsedTopics = topics
        .map(|topic| {
            (
                topic.id,
                topic.name.clone(),
                (0..topic.partitions).collect(),
                recovery(topic),
            )
        })
        .collect();
    encode_value(|out| put!(out; UsedTopics::new(), topics, UsedTopics::new(), NO_TAGS))
}

/// Decodes Kafka's record of the topics that a share group has used. A topic that is gaining
/// partitions appears twice, the larger entry last.
///
/// The tagged field has the leader epoch of the last unclean election of the group's state
/// partition before it used the topic, or zero if absent.
pub(super) fn decode_share_topics(
    reader: &mut Reader<'_>,
) -> Result<Vec<ShareTopic>, MalformedRecord> {
    let (initializing, initialized): (UsedTopics, UsedTopics) = get(reader)?;
    let topics = initialized
        .into_iter()
        .chain(initializing)
        .map(|(id, name, partitions, tag)| {
            let state_recovery = records::LeaderEpoch(tag.0.unwrap_or(0));
            let last_partition = partitions.into_iter().max().unwrap_or(-1);
            // No record can list more partitions, so a higher index means that this one is damaged.
            let is_plausible = last_partition < crate::limits::SHARE_PARTITIONS_MAX;
            is_plausible
                .then(|| ShareTopic {
                    id,
                    name,
                    partitions: last_partition + 1,
                    state_recovery_epoch: state_recovery,
                })
                .ok_or(MalformedRecord::OutOfRange)
        });
    topics.collect()
}

//! The records of managed groups in `__consumer_offsets`, in Kafka's schemas. All values have version 0.
//!
//! Kafka also stores a hash of the subscribed topics, and the topics that match a regular expression (key
//! 16). Both can be computed from the metadata, so the hash is written as 0 and key 16 is skipped.

use super::codec::{END, Field, Tag, get, put};
use super::kind::Kind;
use super::member::{Classic, HeldUnits, Profile, Progress, Source, Unit, Units, sorted_names};
use super::refused::Refused;
use super::share_topics::ShareTopic;
use super::topology::Topology;
use crate::config::GroupConfig;
use crate::error::GroupError;
use crate::schema::cursor::{Malformed, Reader, put_string};
use std::sync::Arc;

/// What a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Epoch,
    TargetEpoch,
    /// The topics of a share group, or the topology of a streams group. For a consumer group only Kafka 4.0
    /// wrote it.
    Topics,
    Profile,
    Target,
    Progress,
}

impl Part {
    /// The records of a group and of a member, in the order in which they are created.
    pub(super) const OF_GROUP: [Self; 3] = [Self::Epoch, Self::TargetEpoch, Self::Topics];
    pub(super) const OF_MEMBER: [Self; 3] = [Self::Profile, Self::Target, Self::Progress];

    /// The number with which the key begins.
    fn number(self, kind: Kind) -> i16 {
        let (consumer, share, streams) = match self {
            Self::Epoch => (3, 11, 17),
            Self::TargetEpoch => (6, 12, 20),
            Self::Topics => (4, 15, 23),
            Self::Profile => (5, 10, 19),
            Self::Target => (7, 13, 21),
            Self::Progress => (8, 14, 22),
        };
        match kind {
            Kind::Consumer => consumer,
            Kind::Share => share,
            Kind::Streams => streams,
        }
    }
}

pub(crate) struct RecordKey<'a> {
    pub(crate) kind: Kind,
    pub(super) part: Part,
    pub(crate) group: &'a str,
    /// Empty in the records of the group itself.
    pub(super) member: &'a str,
}

impl<'a> RecordKey<'a> {
    /// `None` for the keys of other records.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Option<Self>, Malformed> {
        let mut reader = Reader::new(bytes);
        let number = reader.i16()?;
        let parts = Part::OF_MEMBER.into_iter().chain(Part::OF_GROUP);
        let mut all =
            parts.flat_map(|p| [Kind::Consumer, Kind::Share, Kind::Streams].map(|k| (k, p)));
        let Some((kind, part)) = all.find(|(kind, part)| part.number(*kind) == number) else {
            return Ok(None);
        };

        let group = reader.string()?;
        let member = if Part::OF_MEMBER.contains(&part) { reader.string()? } else { "" };
        Ok(Some(Self { kind, part, group, member }))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.part.number(self.kind).to_be_bytes().to_vec();
        put_string(&mut out, self.group);
        if Part::OF_MEMBER.contains(&self.part) {
            put_string(&mut out, self.member);
        }
        out
    }
}

/// Refuses a record value of `bytes` that might not fit into one batch. A third of the batch is reserved for the records before
/// it.
pub(super) fn check_size(config: &GroupConfig, what: &str, bytes: usize) -> Result<(), Refused> {
    let bytes_max = config.records_bytes_max / 3 * 2;
    if bytes <= bytes_max {
        return Ok(());
    }
    let message = format!("{what} takes {bytes} bytes; the limit is {bytes_max}");
    Err(GroupError::InvalidRequest.because(message))
}

/// An upper bound for the progress record of a member with these units. A source may be in two lists.
pub(super) fn size_bound(units: &Units) -> usize {
    let names =
        Unit::by_source(units).into_iter().map(|(s, _)| s.subtopology().map_or(16, |s| s.len()));
    32 + 8 * units.len() + names.map(|name| 2 * (name + 12)).sum::<usize>()
}

/// A value: the version, then what `fill` appends.
pub(super) fn value(fill: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = vec![0, 0];
    fill(&mut out);
    out
}

/// A reader for the fields of a value.
pub(super) fn open(value: &[u8]) -> Result<Reader<'_>, Malformed> {
    let mut reader = Reader::new(value);
    match reader.i16()? {
        0 => Ok(reader),
        version => Err(Malformed::UnknownVersion(version)),
    }
}

/// Encodes the record value with a member's metadata and subscription. Its fields depend on the kind of group.
pub(super) fn encode_profile(kind: Kind, profile: &Profile) -> Vec<u8> {
    let Profile { subscription, process, rebalance_timeout_ms, .. } = profile;
    value(|out| {
        if kind != Kind::Share {
            profile.instance_id.put(out);
        }
        put!(out; profile.rack_id, profile.client_id, profile.client_host);
        match kind {
            Kind::Consumer => {
                put!(out; subscription.names, subscription.regex, rebalance_timeout_ms);
                // The 1 says that the structure is not null.
                put!(out; profile.assignor, Tag::<_>(profile.classic.clone().map(|c| (1_u8, c))));
            }
            Kind::Share => put!(out; subscription.names, END),
            Kind::Streams => {
                put!(out; rebalance_timeout_ms, process.topology_epoch, process.id);
                put!(out; process.endpoint, process.tags, END);
            }
        }
    })
}

/// Reads what [`encode_profile`] wrote.
pub(super) fn decode_profile(kind: Kind, reader: &mut Reader<'_>) -> Result<Profile, Malformed> {
    let instance_id = if kind == Kind::Share { None } else { get(reader)? };
    let (rack_id, client_id, client_host) = get(reader)?;
    let mut profile =
        Profile { instance_id, rack_id, client_id, client_host, ..Profile::default() };
    if kind == Kind::Streams {
        let process = &mut profile.process;
        profile.rebalance_timeout_ms = get(reader)?;
        (process.topology_epoch, process.id, process.endpoint, process.tags) = get(reader)?;
    } else {
        profile.subscription.names = sorted_names(get::<Vec<_>>(reader)?);
    }

    if kind == Kind::Consumer {
        profile.subscription.regex = get::<Option<Arc<str>>>(reader)?.filter(|r| !r.is_empty());
        (profile.rebalance_timeout_ms, profile.assignor) = get(reader)?;
        profile.classic = get::<Tag<(u8, Classic)>>(reader)?.0.map(|(_, classic)| classic);
    }
    Ok(profile)
}

/// Topics or subtopologies, each with partitions and perhaps their epochs.
type Lists<Id> = Vec<(Id, Vec<i32>, Tag<Vec<i32>>)>;

/// Appends one list of partitions, or the lists of active, standby and warm-up tasks.
fn put_units<'a>(
    out: &mut Vec<u8>,
    kind: Kind,
    units: impl Iterator<Item = &'a Unit>,
    held: Option<&HeldUnits>,
) {
    let mut topics = Lists::new();
    let mut active = Lists::new();
    let mut standby = Lists::new();
    let mut epochs = held.map(|held| held.values().copied());
    for (source, partitions) in Unit::by_source(units) {
        let epochs = epochs.as_mut().map(|epochs| epochs.take(partitions.len()).collect());
        let epochs: Tag<_> = Tag(epochs.filter(|_| kind.commits(source)));
        match source.clone() {
            Source::Topic(id) => topics.push((id, partitions, epochs)),
            Source::Active(id) => active.push((id, partitions, epochs)),
            Source::Standby(id) => standby.push((id, partitions, epochs)),
        }
    }

    match kind {
        Kind::Consumer | Kind::Share => topics.put(out),
        Kind::Streams => put!(out; active, standby, Lists::<Arc<str>>::new()),
    }
}

/// Decodes what [`put_units`] wrote. Units without an epoch of their own get `epoch`. Warm-up tasks become standby tasks.
fn get_units(reader: &mut Reader<'_>, kind: Kind, epoch: i32) -> Result<HeldUnits, Malformed> {
    let mut held = HeldUnits::new();
    let mut add = |source: Source, partitions: Vec<i32>, epochs: Tag<Vec<i32>>| {
        let otherwise = std::iter::repeat(if kind.commits(&source) { epoch.max(0) } else { 0 });
        held.extend(source.units(partitions).zip(epochs.0.into_iter().flatten().chain(otherwise)));
    };

    if kind == Kind::Streams {
        for role in [Source::Active, Source::Standby, Source::Standby] {
            for (id, partitions, epochs) in get::<Lists<_>>(reader)? {
                add(role(id), partitions, epochs);
            }
        }
    } else {
        for (id, partitions, epochs) in get::<Lists<_>>(reader)? {
            add(Source::Topic(id), partitions, epochs);
        }
    }
    Ok(held)
}

pub(super) fn encode_target(kind: Kind, target: &Units) -> Vec<u8> {
    value(|out| {
        put_units(out, kind, target.iter(), None);
        END.put(out);
    })
}

pub(super) fn decode_target(kind: Kind, reader: &mut Reader<'_>) -> Result<Units, Malformed> {
    Ok(get_units(reader, kind, 0)?.into_keys().collect())
}

/// The numbers of the states stable, revoking and waiting.
fn states(kind: Kind) -> [i8; 3] {
    if kind == Kind::Streams { [1, 2, 3] } else { [0, 1, 2] }
}

/// Encodes the record value with a member's current assignment: its epochs, its state, and what it owns or has to give back.
pub(super) fn encode_progress(kind: Kind, progress: &Progress) -> Vec<u8> {
    let [stable, revoking, waiting] = states(kind);
    let state = match (progress.revoking.is_empty(), progress.is_waiting) {
        (false, _) => revoking,
        (true, true) => waiting,
        (true, false) => stable,
    };
    value(|out| {
        put!(out; progress.epoch, progress.previous_epoch, state);
        put_units(out, kind, progress.assigned.keys(), Some(&progress.assigned));
        if kind != Kind::Share {
            put_units(out, kind, progress.revoking.keys(), Some(&progress.revoking));
        }
        END.put(out);
    })
}

pub(super) fn decode_progress(kind: Kind, reader: &mut Reader<'_>) -> Result<Progress, Malformed> {
    let (epoch, previous_epoch, state): (i32, i32, i8) = get(reader)?;
    let assigned = get_units(reader, kind, epoch)?;
    let revoking =
        if kind == Kind::Share { HeldUnits::new() } else { get_units(reader, kind, epoch)? };
    let [stable, ..] = states(kind);
    let is_waiting = state != stable && revoking.is_empty();
    Ok(Progress { epoch, previous_epoch, assigned, revoking, is_waiting })
}

pub(super) fn encode_topology(topology: &Topology) -> Vec<u8> {
    value(|out| topology.put(out))
}

/// The tagged field is our own, and Kafka skips it: [`ShareTopic::state_recovery`].
type UsedTopics = Vec<([u8; 16], Arc<str>, Vec<i32>, Tag<i32, 100>)>;

/// Writes all topics as initialized, and none as initializing or deleting.
pub(super) fn encode_used<'a>(topics: impl Iterator<Item = &'a ShareTopic>) -> Vec<u8> {
    let recovery = |topic: &ShareTopic| Tag(Some(topic.state_recovery.0).filter(|it| *it > 0));
    let topics: UsedTopics =
        topics.map(|t| (t.id, t.name.clone(), (0..t.partitions).collect(), recovery(t))).collect();
    value(|out| put!(out; UsedTopics::new(), topics, UsedTopics::new(), END))
}

/// Decodes the topics that a share group has used. A topic that is gaining partitions appears twice, the larger entry last.
pub(super) fn decode_used(reader: &mut Reader<'_>) -> Result<Vec<ShareTopic>, Malformed> {
    let (initializing, initialized): (UsedTopics, UsedTopics) = get(reader)?;
    let topics = initialized.into_iter().chain(initializing).map(|(id, name, numbers, tag)| {
        let state_recovery = records::LeaderEpoch(tag.0.unwrap_or(0));
        let last = numbers.into_iter().max().unwrap_or(-1);
        let is_sane = last < crate::limits::SHARE_PARTITIONS_MAX;
        is_sane
            .then(|| ShareTopic { id, name, partitions: last + 1, state_recovery })
            .ok_or(Malformed::OutOfRange)
    });
    topics.collect()
}

//! Where reading starts and goes on. A cursor is text such as `TOPIC_ID/0:15,1:7`, so any node can
//! continue from it. Earlier releases left out the topic's id, and so may a person.
//!
//! The cursor of a stream also has a leader epoch for each partition that was ever recovered, as in
//! `0:15@4`.

use std::collections::BTreeMap;

use broker::mirrors::MirrorPhase;
use broker::{TopicId, TopicImage};

use super::record::Time;
use crate::error::{Code, Result, invalid, no_such};
use crate::limits::PARTITIONS_MAX;
use gateway::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, Offsets};

/// Where reading starts: the parameter `from`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartPosition {
    /// What ListOffsets finds for this timestamp.
    Timestamp(i64),
    Offset(i64),
}

impl StartPosition {
    /// Parses `start`, `end`, `newest`, an offset, a date or `@MILLISECONDS`. The default is the
    /// end. `name` is the parameter, for errors.
    pub fn parse(name: &str, text: Option<&str>) -> Result<StartPosition> {
        let text = match text {
            None | Some("newest" | "end") => return Ok(StartPosition::Timestamp(LATEST_TIMESTAMP)),
            Some("start") => return Ok(StartPosition::Timestamp(EARLIEST_TIMESTAMP)),
            Some(text) => text,
        };
        if let Some(offset) = parse_unsigned(text) {
            return Ok(StartPosition::Offset(offset));
        }

        // A date begins with `YYYY-`.
        let is_date = text.get(4..5) == Some("-");
        match text.strip_prefix('@').or(is_date.then_some(text)) {
            Some(time) => Time::Text(time.to_owned())
                .to_millis()
                .map(StartPosition::Timestamp),
            None => Err(invalid(format!(
                "'{name}' must be start, end, an offset, a date, or @ and a time in milliseconds."
            ))),
        }
    }
}

/// Parses a decimal number without a sign.
fn parse_unsigned(text: &str) -> Option<i64> {
    if text.starts_with(['+', '-']) {
        None
    } else {
        text.parse().ok()
    }
}

/// Makes a cursor of a topic's positions.
pub(crate) fn with_topic_id(topic: TopicId, positions: &str) -> String {
    format!("{}/{positions}", topic.0.simple())
}

/// Splits a cursor into the topic's id, if it has one, and the positions.
fn split_topic_id(text: &str) -> (Option<TopicId>, &str) {
    let split = text
        .split_once('/')
        .and_then(|(id, rest)| Some((id.parse().ok()?, rest)));
    split.map_or((None, text), |(id, positions)| {
        (Some(TopicId(id)), positions)
    })
}

/// The positions in the cursor of a search. Fails if the search began in another topic.
pub(crate) fn positions_for_topic(topic: TopicId, text: &str) -> Result<&str> {
    match split_topic_id(text) {
        (Some(id), _) if id != topic => Err(Code::Conflict.with_message(
            "The cursor is of another topic, or the topic was recreated. Begin without a cursor.",
        )),
        (_, positions) => Ok(positions),
    }
}

/// Parses positions such as `0:15,1:7` into an offset for each partition.
pub(crate) fn parse_positions(text: &str) -> Result<Offsets> {
    let pairs = text.split(',').map(|pair| {
        let (partition, offset) = pair.split_once(':')?;
        Some((partition.parse().ok()?, parse_unsigned(offset)?))
    });
    pairs
        .collect::<Option<_>>()
        .ok_or_else(|| invalid("A cursor has the form PARTITION:OFFSET,PARTITION:OFFSET."))
}

/// Formats partitions and offsets as positions such as `0:15,1:7`. `None` if there is no partition.
pub(crate) fn format_positions(offsets: impl IntoIterator<Item = (i32, i64)>) -> Option<String> {
    let pairs: Vec<_> = offsets
        .into_iter()
        .map(|(partition, offset)| format!("{partition}:{offset}"))
        .collect();
    (!pairs.is_empty()).then(|| pairs.join(","))
}

/// The leader epoch of each position, as far as it is known.
pub(crate) type LeaderEpochs = BTreeMap<i32, i32>;

/// Whether a topic has the name of a deleted one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicName {
    New,
    Reused,
}

/// Parses the id of a stream's event into the offsets and leader epochs at which the stream
/// resumes. An id from a deleted topic of the same name gives no positions, so that the stream
/// reads all partitions from their start.
pub(crate) fn resume_after(
    event_id: &str,
    topic: &TopicImage,
    name_history: TopicName,
) -> Result<(Offsets, LeaderEpochs)> {
    let (id, positions) = split_topic_id(event_id);
    let (mut offsets, epochs) = parse_positions_with_epochs(positions)?;
    let source_id = topic
        .mirror
        .as_ref()
        .map(|mirror| TopicId(mirror.source_id));
    match id {
        Some(id) if id == topic.id => Ok((offsets, epochs)),
        // The id is from the source cluster that this topic mirrors. A mirror has the offsets of
        // its source up to its promotion, but its own leader epochs.
        Some(id) if Some(id) == source_id => {
            for (partition_index, offset) in &mut offsets {
                let mirror = topic
                    .partition(*partition_index)
                    .and_then(|image| image.mirror.as_deref());
                // The mirror was promoted, and the copied records end at `promotion.end`.
                if let Some(MirrorPhase::Open(promotion)) = mirror.map(|mirror| &mirror.phase) {
                    *offset = promotion.end.min(*offset);
                }
            }
            Ok((offsets, LeaderEpochs::new()))
        }
        // Earlier releases left out the topic's id only in the first topic with a name.
        None if name_history == TopicName::New => Ok((offsets, epochs)),
        Some(_) | None => Ok(Default::default()),
    }
}

/// Parses the positions of a stream, such as `0:15@4,1:7`, into offsets and, where there is an `@`,
/// leader epochs.
fn parse_positions_with_epochs(text: &str) -> Result<(Offsets, LeaderEpochs)> {
    let mut offsets = Offsets::new();
    let mut epochs = LeaderEpochs::new();
    for part in text.split(',') {
        let with_epoch = part
            .split_once('@')
            .and_then(|(pair, epoch)| Some((pair, epoch.parse().ok()?)));
        let pair = parse_positions(with_epoch.map_or(part, |(pair, _)| pair))?;
        epochs.extend(pair.keys().copied().zip(with_epoch.map(|(_, epoch)| epoch)));
        offsets.extend(pair);
    }
    Ok((offsets, epochs))
}

/// Formats the positions of a stream, such as `0:15@4,1:7`. Only a leader epoch above 0 is written.
/// `None` if there is no partition.
pub(crate) fn format_positions_with_epochs(
    offsets: &Offsets,
    epochs: &LeaderEpochs,
) -> Option<String> {
    let part = |(partition, offset)| match epochs.get(partition) {
        Some(epoch @ 1..) => format!("{partition}:{offset}@{epoch}"),
        _ => format!("{partition}:{offset}"),
    };
    (!offsets.is_empty()).then(|| Vec::from_iter(offsets.iter().map(part)).join(","))
}

/// The indexes of all partitions of a topic, or just `only`. Fails if that one does not exist.
pub(crate) fn partition_indexes(topic: &TopicImage, only: Option<i32>) -> Result<Vec<i32>> {
    match only {
        Some(index) => topic
            .partition(index)
            .map(|_| vec![index])
            .ok_or_else(|| no_such("partition", index)),
        None => Ok((0..).take(topic.partitions.len()).collect()),
    }
}

pub(crate) fn check_partition_count(partitions: usize) -> Result<()> {
    match partitions {
        ..=PARTITIONS_MAX => Ok(()),
        _ => Err(invalid(format!(
            "One request reads at most {PARTITIONS_MAX} partitions. Name a partition."
        ))),
    }
}

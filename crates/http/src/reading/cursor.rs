//! Where reading starts and goes on. A cursor is text such as `TOPIC_ID/0:15,1:7`, so any node can
//! continue from it. Earlier releases left out the topic's id, and so may a person.
//!
//! The cursor of a stream also has a leader epoch for each partition that was ever recovered, as in
//! `0:15@4`.

use std::collections::BTreeMap;

use broker::mirrors::Phase;
use broker::{TopicId, TopicImage};

use super::record::Time;
use crate::error::{Code, Result, invalid, no_such};
use crate::limits::PARTITIONS_MAX;
use gateway::{END, Offsets, START};

/// The parameter `from`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// What ListOffsets finds for this timestamp.
    Lookup(i64),
    Offset(i64),
}

impl Origin {
    /// Parses `start`, `end`, `newest`, an offset, a date or `@MILLISECONDS`. The default is the end. `name` is the parameter, for
    /// errors.
    pub fn parse(name: &str, text: Option<&str>) -> Result<Origin> {
        let text = match text {
            None | Some("newest" | "end") => return Ok(Origin::Lookup(END)),
            Some("start") => return Ok(Origin::Lookup(START)),
            Some(text) => text,
        };
        if let Some(offset) = natural(text) {
            return Ok(Origin::Offset(offset));
        }

        let is_date = text.get(4..5) == Some("-");
        match text.strip_prefix('@').or(is_date.then_some(text)) {
            Some(time) => Time::Text(time.to_owned()).ms().map(Origin::Lookup),
            None => Err(invalid(format!(
                "'{name}' must be start, end, an offset, a date, or @ and a time in milliseconds."
            ))),
        }
    }
}

/// Parses a decimal number without a sign.
fn natural(text: &str) -> Option<i64> {
    if text.starts_with(['+', '-']) { None } else { text.parse().ok() }
}

/// Makes a cursor of a topic's positions.
pub(crate) fn with_topic_id(topic: TopicId, positions: &str) -> String {
    format!("{}/{positions}", topic.0.simple())
}

/// Splits a cursor into the topic's id, if it has one, and the positions.
fn split_topic_id(text: &str) -> (Option<TopicId>, &str) {
    let split = text.split_once('/').and_then(|(id, rest)| Some((id.parse().ok()?, rest)));
    split.map_or((None, text), |(id, positions)| (Some(TopicId(id)), positions))
}

/// The positions in the cursor of a search. Fails if the search began in another topic.
pub(crate) fn positions_in(topic: TopicId, text: &str) -> Result<&str> {
    match split_topic_id(text) {
        (Some(id), _) if id != topic => Err(Code::Conflict.says(
            "The cursor is of another topic, or the topic was recreated. Begin without a cursor.",
        )),
        (_, positions) => Ok(positions),
    }
}

/// Parses positions such as `0:15,1:7` into an offset for each partition.
pub(crate) fn parse(text: &str) -> Result<Offsets> {
    let pairs = text.split(',').map(|pair| {
        let (partition, offset) = pair.split_once(':')?;
        Some((partition.parse().ok()?, natural(offset)?))
    });
    pairs
        .collect::<Option<_>>()
        .ok_or_else(|| invalid("A cursor has the form PARTITION:OFFSET,PARTITION:OFFSET."))
}

/// Formats partitions and offsets as positions such as `0:15,1:7`. `None` if there is no partition.
pub(crate) fn format(offsets: impl IntoIterator<Item = (i32, i64)>) -> Option<String> {
    let pairs: Vec<_> =
        offsets.into_iter().map(|(partition, offset)| format!("{partition}:{offset}")).collect();
    (!pairs.is_empty()).then(|| pairs.join(","))
}

/// The leader epoch of each position, as far as it is known.
pub(crate) type Epochs = BTreeMap<i32, i32>;

/// Whether a topic has the name of a deleted one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicName {
    New,
    Reused,
}

/// Where a stream resumes after an event id. The id of an earlier topic gives no positions, so that
/// the stream reads all partitions from their start.
pub(crate) fn resume_after(
    event_id: &str,
    topic: &TopicImage,
    name: TopicName,
) -> Result<(Offsets, Epochs)> {
    let (id, positions) = split_topic_id(event_id);
    let (mut offsets, epochs) = parse_dated(positions)?;
    let source_id = topic.mirror.as_ref().map(|mirror| TopicId(mirror.source_id));
    match id {
        Some(id) if id == topic.id => Ok((offsets, epochs)),
        // A mirror has the offsets of its source up to its promotion, but its own leader epochs.
        Some(id) if Some(id) == source_id => {
            for (number, offset) in &mut offsets {
                let mirror = topic.partition(*number).and_then(|image| image.mirror.as_deref());
                if let Some(Phase::Open(seal)) = mirror.map(|mirror| &mirror.phase) {
                    *offset = seal.end.min(*offset);
                }
            }
            Ok((offsets, Epochs::new()))
        }
        // Earlier releases left out the topic's id only in the first topic with a name.
        None if name == TopicName::New => Ok((offsets, epochs)),
        Some(_) | None => Ok(Default::default()),
    }
}

/// Parses the positions of a stream into offsets and leader epochs.
fn parse_dated(text: &str) -> Result<(Offsets, Epochs)> {
    let mut offsets = Offsets::new();
    let mut epochs = Epochs::new();
    for part in text.split(',') {
        let dated =
            part.split_once('@').and_then(|(pair, epoch)| Some((pair, epoch.parse().ok()?)));
        let pair = parse(dated.map_or(part, |it| it.0))?;
        epochs.extend(pair.keys().copied().zip(dated.map(|it| it.1)));
        offsets.extend(pair);
    }
    Ok((offsets, epochs))
}

/// The inverse of [`parse_dated`].
pub(crate) fn format_dated(offsets: &Offsets, epochs: &Epochs) -> Option<String> {
    let part = |(partition, offset)| match epochs.get(partition) {
        Some(epoch @ 1..) => format!("{partition}:{offset}@{epoch}"),
        _ => format!("{partition}:{offset}"),
    };
    (!offsets.is_empty()).then(|| Vec::from_iter(offsets.iter().map(part)).join(","))
}

/// The numbers of all partitions of a topic, or just `only`. Fails if that one does not exist.
pub(crate) fn partitions(topic: &TopicImage, only: Option<i32>) -> Result<Vec<i32>> {
    match only {
        Some(number) => topic
            .partition(number)
            .map(|_| vec![number])
            .ok_or_else(|| no_such("partition", number)),
        None => Ok((0..).take(topic.partitions.len()).collect()),
    }
}

pub(crate) fn check_count(partitions: usize) -> Result<()> {
    match partitions {
        ..=PARTITIONS_MAX => Ok(()),
        _ => Err(invalid(format!(
            "One request reads at most {PARTITIONS_MAX} partitions. Name a partition."
        ))),
    }
}

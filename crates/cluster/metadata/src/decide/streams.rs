//! Creates and updates the streams of JetStream.

use env::Random;

use super::checks::invalid_request;
use super::configs::alter_config;
use super::pending_changes::PendingChanges;
use super::placement_commands::set_replication_factor;
use super::topics::{TopicPurpose, create_topics};
use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::limits::STREAMS_MAX;
use crate::operation::{ConfigAlteration, ConfigChange, ConfigEdit};
use crate::record::MetadataRecord;
use crate::streams::{FIXED_SETTINGS, StreamChange, StreamDeclaration};

/// Creates a stream with its topic, or updates one. It appends nothing if it fails.
pub(super) fn declare_stream(
    draft: &mut PendingChanges,
    change: &StreamChange,
    random: &dyn Random,
) -> Result<(), ControllerError> {
    check_subjects(draft.image(), change)?;
    let (topic, created_ms) = match &change.replaces {
        Some(previous) => {
            update_topic(draft, change, previous)?;
            (previous.topic, previous.created_ms)
        }
        None => (create_topic(draft, change, random)?, change.now_ms),
    };

    draft.append(vec![MetadataRecord::Stream(Box::new(StreamDeclaration {
        topic,
        subjects: change.subjects.clone(),
        config: change.config.clone(),
        created_ms,
    }))]);
    Ok(())
}

fn check_subjects(image: &Image, change: &StreamChange) -> Result<(), ControllerError> {
    for subject in &change.subjects {
        if let Some(other) = image.stream_overlapping(subject, &change.topic.name) {
            return Err(invalid_request(format!(
                "The subject {subject} overlaps the stream {other}."
            )));
        }
        let mut patterns = image.services().iter().map(|(pattern, _)| pattern);
        if let Some(pattern) = patterns.find(|pattern| subjects::overlap(pattern, subject)) {
            return Err(invalid_request(format!(
                "The subject {subject} overlaps the service {pattern}."
            )));
        }
    }
    Ok(())
}

fn create_topic(
    draft: &mut PendingChanges,
    change: &StreamChange,
    random: &dyn Random,
) -> Result<crate::ids::TopicId, ControllerError> {
    if draft.image().streams().len() >= STREAMS_MAX {
        return Err(ControllerError::PolicyViolation {
            reason: format!("A cluster has at most {STREAMS_MAX} streams."),
        });
    }

    let mut topic = change.topic.clone();
    topic
        .configs
        .extend(FIXED_SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut results = create_topics(draft, &[topic], TopicPurpose::Ordinary, random);
    Ok(results.remove(0)?.id)
}

fn update_topic(
    draft: &mut PendingChanges,
    change: &StreamChange,
    previous: &StreamDeclaration,
) -> Result<(), ControllerError> {
    let name = &change.topic.name;
    let context = draft.context();
    let current = context.image.streams().get(name.as_str());
    if current.is_none_or(|current| **current != *previous) {
        return Err(invalid_request(format!(
            "Another request has changed the stream {name} meanwhile."
        )));
    }

    let edits = change.topic.configs.iter();
    let edits = edits.map(|(key, value)| (key.clone(), ConfigEdit::Set(value.clone())));
    let alteration = ConfigAlteration {
        resource: ConfigResource::Topic(name.clone()),
        change: ConfigChange::Incremental(edits.collect()),
    };
    let (mut records, _) = alter_config(context.image, &alteration)?;
    if let Some(factor) = change.new_replication_factor {
        records.extend(set_replication_factor(context, name, factor)?);
    }
    draft.append(records);
    Ok(())
}

/// Rejects a service that would take subjects of a stream, or store its events in a stream's topic.
pub(super) fn check_service(
    image: &Image,
    pattern: &str,
    mode: &subjects::service::Mode,
) -> Result<(), String> {
    if let Some(stream) = image.stream_overlapping(pattern, "") {
        return Err(format!("The pattern overlaps the stream {stream}."));
    }
    match mode {
        subjects::service::Mode::Bound(topic) if image.streams().contains_key(topic) => {
            Err(format!("The topic {topic} holds a stream."))
        }
        _ => Ok(()),
    }
}

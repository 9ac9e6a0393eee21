//! The messages of a file by position, and the indexes with which a payload names one.
//!
//! A payload starts with a count and that many indexes, all as zigzag varints. A count of 0 means
//! the first message.

use std::collections::HashMap;

use prost_reflect::{ExtensionDescriptor, FileDescriptor, MessageDescriptor};

use super::literal::excerpt;
use super::wire::{Reader, put_varint, unzigzag, zigzag};
use crate::limits::DEPTH_MAX;
use crate::outcomes::ValidationError;

#[derive(Debug, Default)]
pub(super) struct MessageIndex {
    /// Each message comes before those inside it, so the indexes are sorted. The position here is
    /// the table's number. Map entries are left out, but they count in the indexes of their
    /// neighbours.
    entries: Vec<(Vec<i64>, MessageDescriptor)>,
    /// By the message that they extend and their number. The library would search a list for each
    /// field of a payload.
    extensions: HashMap<String, HashMap<u32, ExtensionDescriptor>>,
}

impl MessageIndex {
    /// Indexes the messages of a Protobuf file by position, and all visible extensions by the
    /// message that they extend and their number.
    pub(super) fn for_file(file: &FileDescriptor) -> MessageIndex {
        let mut messages = MessageIndex::default();
        messages.add(&[], file.messages().collect());
        for extension in file.parent_pool().all_extensions() {
            let extended = extension.containing_message().full_name().to_owned();
            messages
                .extensions
                .entry(extended)
                .or_default()
                .insert(extension.number(), extension);
        }
        messages
    }

    fn add(&mut self, outer: &[i64], children: Vec<MessageDescriptor>) {
        for (index, message) in (0..)
            .zip(children)
            .filter(|(_, child)| !child.is_map_entry())
        {
            let indexes = [outer, &[index]].concat();
            self.entries.push((indexes.clone(), message.clone()));
            self.add(&indexes, message.child_messages().collect());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &MessageDescriptor> {
        self.entries.iter().map(|(_, message)| message)
    }

    pub(super) fn get(&self, table: usize) -> Option<&MessageDescriptor> {
        self.entries.get(table).map(|(_, message)| message)
    }

    pub(super) fn extension(
        &self,
        message: &MessageDescriptor,
        number: u32,
    ) -> Option<&ExtensionDescriptor> {
        self.extensions.get(message.full_name())?.get(&number)
    }

    /// Whether both files have the same messages at the same indexes.
    pub(super) fn has_same_indexes(&self, other: &MessageIndex) -> bool {
        self.entries.len() == other.entries.len()
            && self.entries.iter().zip(&other.entries).all(
                |((indexes, message), (other_indexes, other_message))| {
                    indexes == other_indexes && message.full_name() == other_message.full_name()
                },
            )
    }

    /// Finds the Protobuf message type that a payload names with Confluent's message indexes.
    /// Returns the type's position among all messages of the file, the type, and the bytes after
    /// the indexes.
    pub(super) fn split_payload<'a>(
        &self,
        payload: &'a [u8],
    ) -> Result<(usize, &MessageDescriptor, &'a [u8]), ValidationError> {
        // kafkajs's client writes the first message without indexes, so fall back to that. Such a
        // payload is empty or starts with a field's tag, and every tag is at least 8.
        let may_lack_indexes = payload.first().is_none_or(|byte| *byte >= 8);
        self.split_at_indexes(payload).or_else(|error| {
            self.get(0)
                .filter(|_| may_lack_indexes)
                .map(|first| (0, first, payload))
                .ok_or(error)
        })
    }

    /// Reads Confluent's message indexes from the start of a Protobuf payload. Returns the named
    /// type's position among all messages of the file, the type, and the bytes after the indexes.
    /// Fails for a payload without indexes.
    pub(super) fn split_at_indexes<'a>(
        &self,
        payload: &'a [u8],
    ) -> Result<(usize, &MessageDescriptor, &'a [u8]), ValidationError> {
        let malformed =
            || ValidationError::at_path("", "the payload does not start with message indexes");
        let mut reader = Reader(payload);
        let mut next_varint = || reader.read_varint().map(unzigzag).map_err(|_| malformed());
        let indexes = match usize::try_from(next_varint()?) {
            // A count of 0 is short for the first message.
            Ok(0) => vec![0],
            Ok(count @ ..=DEPTH_MAX) => (0..count)
                .map(|_| next_varint())
                .collect::<Result<_, _>>()?,
            _ => return Err(malformed()),
        };
        let position = self
            .entries
            .binary_search_by(|(entry_indexes, _)| entry_indexes.cmp(&indexes))
            .ok();
        let split = position.and_then(|position| Some((position, self.get(position)?, reader.0)));
        split.ok_or_else(|| {
            ValidationError::at_path(
                "",
                format_args!("the schema has no message at the indexes {indexes:?}"),
            )
        })
    }

    /// Finds the message with this name, with or without its package, or else the first. Also
    /// returns Confluent's encoded message indexes, with which its payloads start.
    pub(super) fn find_by_name(
        &self,
        name: Option<&str>,
    ) -> Result<(&MessageDescriptor, Vec<u8>), ValidationError> {
        let entry = match name.map(|name| name.trim_start_matches('.')) {
            None => self.entries.first(),
            Some(name) => (self
                .entries
                .iter()
                .find(|(_, message)| message.full_name() == name))
            .or_else(|| {
                self.entries
                    .iter()
                    .find(|(_, message)| local_name(message) == name)
            }),
        };

        let Some((indexes, message)) = entry else {
            let names: Vec<_> = self.iter().take(10).map(local_name).collect();
            let problem = match name.filter(|_| !names.is_empty()) {
                Some(name) => format!(
                    "the schema has no message {}, but has {}",
                    excerpt(name),
                    names.join(", ")
                ),
                None => "the schema has no message".to_owned(),
            };
            return Err(ValidationError::at_path("", problem));
        };

        // The first message is written as a count of 0. The count is a zigzag varint, so it is
        // doubled.
        let indexes = if indexes == &[0] {
            &[]
        } else {
            indexes.as_slice()
        };
        let mut out = Vec::new();
        put_varint(2 * indexes.len() as u64, &mut out);
        indexes
            .iter()
            .for_each(|index| put_varint(zigzag(*index), &mut out));
        Ok((message, out))
    }
}

/// The name without the package.
pub(super) fn local_name(message: &MessageDescriptor) -> &str {
    let name = message.full_name();
    name.strip_prefix(message.package_name())
        .unwrap_or(name)
        .trim_start_matches('.')
}

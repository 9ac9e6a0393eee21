//! The messages of a file by position, and the indexes with which a payload names one.
//!
//! A payload starts with a count and that many indexes, all as zigzag varints. A count of 0 means the first message.

use std::collections::HashMap;

use prost_reflect::{ExtensionDescriptor, FileDescriptor, MessageDescriptor};

use super::literal::shown;
use super::wire::{Reader, put_varint, unzigzag, zigzag};
use crate::limits::DEPTH_MAX;
use crate::outcomes::Misfit;

#[derive(Debug, Default)]
pub(super) struct Messages {
    /// Each message comes before those inside it, so the indexes are sorted. The position here is the table's number.
    /// Map entries are left out, but they count in the indexes of their neighbours.
    all: Vec<(Vec<i64>, MessageDescriptor)>,
    /// By the message that they extend and their number. The library would search a list for each field of a payload.
    extensions: HashMap<String, HashMap<u32, ExtensionDescriptor>>,
}

impl Messages {
    pub(super) fn of(file: &FileDescriptor) -> Messages {
        let mut messages = Messages::default();
        messages.add(&[], file.messages().collect());
        for it in file.parent_pool().all_extensions() {
            let extended = it.containing_message().full_name().to_owned();
            messages.extensions.entry(extended).or_default().insert(it.number(), it);
        }
        messages
    }

    fn add(&mut self, outer: &[i64], children: Vec<MessageDescriptor>) {
        for (index, message) in (0..).zip(children).filter(|it| !it.1.is_map_entry()) {
            let indexes = [outer, &[index]].concat();
            self.all.push((indexes.clone(), message.clone()));
            self.add(&indexes, message.child_messages().collect());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &MessageDescriptor> {
        self.all.iter().map(|it| &it.1)
    }

    pub(super) fn get(&self, table: usize) -> Option<&MessageDescriptor> {
        self.all.get(table).map(|it| &it.1)
    }

    pub(super) fn extension(
        &self,
        message: &MessageDescriptor,
        number: u32,
    ) -> Option<&ExtensionDescriptor> {
        self.extensions.get(message.full_name())?.get(&number)
    }

    /// Whether both files have the same messages at the same indexes.
    pub(super) fn has_positions_of(&self, other: &Messages) -> bool {
        self.all.len() == other.all.len()
            && self
                .all
                .iter()
                .zip(&other.all)
                .all(|(a, b)| a.0 == b.0 && a.1.full_name() == b.1.full_name())
    }

    /// Finds the message that a payload names. Returns its table's number, the message, and the bytes after the indexes.
    pub(super) fn split<'a>(
        &self,
        payload: &'a [u8],
    ) -> Result<(usize, &MessageDescriptor, &'a [u8]), Misfit> {
        // kafkajs's client writes the first message without indexes. A field's tag reads as four indexes or more.
        let has_tag = payload.first().is_none_or(|it| *it >= 8);
        self.split_at_indexes(payload).or_else(|misfit| {
            self.get(0).filter(|_| has_tag).map(|first| (0, first, payload)).ok_or(misfit)
        })
    }

    /// Like [`Messages::split`], but fails for a payload without indexes.
    pub(super) fn split_at_indexes<'a>(
        &self,
        payload: &'a [u8],
    ) -> Result<(usize, &MessageDescriptor, &'a [u8]), Misfit> {
        let malformed = || Misfit::at("", "the payload does not start with message indexes");
        let mut reader = Reader(payload);
        let mut next = || reader.varint().map(unzigzag).map_err(|_| malformed());
        let indexes = match usize::try_from(next()?) {
            Ok(0) => vec![0],
            Ok(count @ ..=DEPTH_MAX) => (0..count).map(|_| next()).collect::<Result<_, _>>()?,
            _ => return Err(malformed()),
        };
        let table = self.all.binary_search_by(|it| it.0.cmp(&indexes)).ok();
        let found = table.and_then(|table| Some((table, self.get(table)?, reader.0)));
        found.ok_or_else(|| {
            Misfit::at("", format_args!("the schema has no message at the indexes {indexes:?}"))
        })
    }

    /// The message with this name, with or without its package, or else the first. Also returns its encoded indexes.
    pub(super) fn choose(
        &self,
        name: Option<&str>,
    ) -> Result<(&MessageDescriptor, Vec<u8>), Misfit> {
        let found = match name.map(|it| it.trim_start_matches('.')) {
            None => self.all.first(),
            Some(name) => (self.all.iter().find(|it| it.1.full_name() == name))
                .or_else(|| self.all.iter().find(|it| local_name(&it.1) == name)),
        };

        let Some((indexes, message)) = found else {
            let names: Vec<_> = self.iter().take(10).map(local_name).collect();
            let problem = match name.filter(|_| !names.is_empty()) {
                Some(name) => format!(
                    "the schema has no message {}, but has {}",
                    shown(name),
                    names.join(", ")
                ),
                None => "the schema has no message".to_owned(),
            };
            return Err(Misfit::at("", problem));
        };

        let indexes = if indexes == &[0] { &[] } else { indexes.as_slice() };
        let mut out = Vec::new();
        put_varint(2 * indexes.len() as u64, &mut out);
        indexes.iter().for_each(|it| put_varint(zigzag(*it), &mut out));
        Ok((message, out))
    }
}

/// The name without the package.
pub(super) fn local_name(message: &MessageDescriptor) -> &str {
    let name = message.full_name();
    name.strip_prefix(message.package_name()).unwrap_or(name).trim_start_matches('.')
}

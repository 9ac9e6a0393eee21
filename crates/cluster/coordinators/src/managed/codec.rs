//! Maps the types of managed groups to Kafka's flexible encoding. `schema` builds the records
//! from it.

use super::member::{ClassicMetadata, Endpoint};
use super::topology::{Copartition, InternalTopic, Subtopology, Topology};
use crate::group::protocol::Protocol;
use crate::schema::stored::{FLEXIBLE, MalformedRecord};
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::Reader;
use wire::value::{decode_array_len, decode_nullable_str};

/// A value in a record.
pub(super) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord>;
}

/// Appends fields.
macro_rules! put {
    ($out:expr; $($field:expr),+ $(,)?) => {{ $($field.put($out);)+ }};
}
pub(super) use put;

pub(super) fn get<T: Field>(reader: &mut Reader<'_>) -> Result<T, MalformedRecord> {
    T::get(reader)
}

fn put_size(out: &mut Vec<u8>, size: usize) {
    wire::Sink::put_uvarint(out, u32::try_from(size).unwrap_or(u32::MAX));
}

/// The tagged fields that end a structure. Only one tag is kept, whose number is below 128.
pub(super) struct TaggedField<T, const NUMBER: u8 = 0>(pub(super) Option<T>);

/// Ends a structure without tagged fields.
pub(super) const NO_TAGS: TaggedField<()> = TaggedField(None);

impl<T: Field, const NUMBER: u8> Field for TaggedField<T, NUMBER> {
    /// Writes the tagged fields of a flexible structure: none, or the one with the tag `NUMBER`.
    fn put(&self, out: &mut Vec<u8>) {
        let Some(value) = &self.0 else {
            return out.push(0);
        };
        let mut bytes = Vec::new();
        value.put(&mut bytes);
        // The number of tagged fields, and the tag.
        out.extend([1, NUMBER]);
        put_size(out, bytes.len());
        out.extend(bytes);
    }

    /// Reads the tagged fields of a flexible structure, and keeps only the one with the tag
    /// `NUMBER`.
    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        let mut bytes = None;
        reader.tagged(|tag, field| {
            if tag == u32::from(NUMBER) {
                bytes = Some(field.take(field.remaining())?);
            }
            Ok(false)
        })?;
        match bytes {
            // A single zero is null.
            None | Some([0]) => Ok(Self(None)),
            Some(bytes) => Ok(Self(Some(get(&mut Reader::from_slice(bytes))?))),
        }
    }
}

impl Field for () {
    fn put(&self, _: &mut Vec<u8>) {}

    fn get(_: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        Ok(())
    }
}

macro_rules! numbers {
    ($($number:ty),+) => {$(
        impl Field for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }

            fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
                Ok(Self::from_be_bytes(reader.read_array()?))
            }
        }
    )+};
}
numbers!(u8, i8, u16, i16, i32, i64);

impl Field for [u8; 16] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        Ok(reader.read_array()?)
    }
}

impl Field for Arc<str> {
    fn put(&self, out: &mut Vec<u8>) {
        put_size(out, self.len() + 1);
        out.extend(self.as_bytes());
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        get::<Option<Self>>(reader)?.ok_or(MalformedRecord::InvalidLength)
    }
}

impl Field for Option<Arc<str>> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Some(text) => text.put(out),
            None => out.push(0),
        }
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        Ok(decode_nullable_str(reader, FLEXIBLE)?.map(Arc::from))
    }
}

macro_rules! lists {
    ($($list:ty),+) => {$(
        impl<T: Field> Field for $list {
            fn put(&self, out: &mut Vec<u8>) {
                put_size(out, self.len() + 1);
                self.iter().for_each(|item| item.put(out));
            }

            fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
                // Nothing is allocated by the count. If it is wrong, decoding reaches the end of
                // the bytes.
                let count = decode_array_len(reader, FLEXIBLE)?;
                (0..count).map(|_| get::<T>(reader)).collect()
            }
        }
    )+};
}
lists!(Vec<T>, Arc<[T]>);

macro_rules! tuples {
    ($(($($place:tt $part:ident),+))+) => {$(
        impl<$($part: Field),+> Field for ($($part,)+) {
            fn put(&self, out: &mut Vec<u8>) {
                put!(out; $(self.$place),+);
            }

            fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
                Ok(($(get::<$part>(reader)?,)+))
            }
        }
    )+};
}
tuples!((0 A, 1 B) (0 A, 1 B, 2 C) (0 A, 1 B, 2 C, 3 D));

impl Field for BTreeMap<Arc<str>, Arc<str>> {
    fn put(&self, out: &mut Vec<u8>) {
        put_size(out, self.len() + 1);
        self.iter()
            .for_each(|(key, value)| put!(out; key, value, NO_TAGS));
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        let pairs: Vec<(Arc<str>, Arc<str>, TaggedField<()>)> = get(reader)?;
        Ok(pairs
            .into_iter()
            .map(|(key, value, _)| (key, value))
            .collect())
    }
}

impl Field for Option<Endpoint> {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Some(endpoint) => put!(out; 1_i8, endpoint),
            None => (-1_i8).put(out),
        }
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
        (get::<i8>(reader)? >= 0).then(|| get(reader)).transpose()
    }
}

macro_rules! structures {
    ($($name:ident { $($field:ident),+ })+) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                put!(out; $(self.$field),+, NO_TAGS);
            }

            fn get(reader: &mut Reader<'_>) -> Result<Self, MalformedRecord> {
                let value = Self { $($field: get(reader)?),+ };
                get::<TaggedField<()>>(reader).map(|_| value)
            }
        }
    )+};
}
structures! {
    ClassicMetadata { session_timeout_ms, protocols }
    Protocol { name, metadata }
    Endpoint { host, port }
    Topology { epoch, subtopologies }
    Subtopology {
        id, sources, source_regexes, changelogs, repartition_sinks, repartition_sources, copartitions
    }
    InternalTopic { name, partitions, replication_factor, configs }
    Copartition { sources, source_regexes, repartition_sources }
}

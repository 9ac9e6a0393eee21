//! The records of `__consumer_offsets`, in Kafka's schemas. The JSON resources of Kafka's
//! `kafka-group-coordinator` jar define them.
//!
//! | record | reads | writes, as Kafka 4.3 |
//! |---|---|---|
//! | offset | key 0 and 1, value 0 to 4 | key 1, value 4; value 1 if the commit sets its own expiry time |
//! | group | key 2, value 0 to 4 | key 2, value 3 |
//!
//! Keys above 2 are reported as unknown. [`crate::managed`] decodes those of its groups.

pub(crate) mod group_metadata;
pub(crate) mod offset_commit;
pub(crate) mod stored;
pub(crate) mod subscription;

pub use group_metadata::{GroupMetadata, MemberMetadata, group_key};
pub use offset_commit::{OffsetKey, decode_offset, encode_offset, offset_key};
pub use stored::MalformedRecord;
pub use subscription::subscribed_topics;

use stored::{read, read_string};
use wire::Reader;

/// A decoded key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Key {
    /// A committed offset (versions 0 and 1).
    Offset(OffsetKey),
    /// A group (version 2).
    Group(String),
    /// Another record, with the version of its key.
    Unknown(i16),
}

/// Decodes the key of a record in `__consumer_offsets`.
///
/// # Errors
/// The key has a known version and is malformed.
pub fn decode_key(bytes: &[u8]) -> Result<Key, MalformedRecord> {
    let mut reader = Reader::from_slice(bytes);
    match read::<i16>(&mut reader)? {
        0 | 1 => Ok(Key::Offset(OffsetKey {
            group: read_string(&mut reader)?.to_owned(),
            topic: read_string(&mut reader)?.to_owned(),
            partition: read(&mut reader)?,
        })),
        2 => Ok(Key::Group(read_string(&mut reader)?.to_owned())),
        version => Ok(Key::Unknown(version)),
    }
}

#[cfg(test)]
mod tests;

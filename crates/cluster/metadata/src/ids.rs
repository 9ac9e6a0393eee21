//! Node ids and topic ids.
//!
//! A topic id is displayed as in Kafka: its 16 bytes in URL-safe base64 without padding, which
//! gives 22 characters.

use std::fmt;
use std::str::FromStr;

use env::Random;
pub use link::NodeId;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Identifies a topic. A topic that is deleted and created again under the same name gets a new id.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct TopicId(pub Uuid);

/// The text is not a topic id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid id: expected 22 characters of URL-safe base64")]
pub struct IdError(String);

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

impl TopicId {
    /// Draws a random id. Skips Kafka's reserved ids (0 and 1) and ids whose text starts with `-`,
    /// because a command line would take them for a flag.
    #[must_use]
    pub fn random(random: &dyn Random) -> TopicId {
        loop {
            let id = uuid::Builder::from_random_bytes(random.id()).into_uuid();
            // The first six bits give the first character, and 62 encodes '-'.
            if id.as_u128() > 1 && id.as_u128() >> 122 != 62 {
                return TopicId(id);
            }
        }
    }
}

/// Formats 16 bytes the way Kafka does for topic, cluster and incarnation ids.
#[must_use]
pub(crate) fn base64url(id: Uuid) -> String {
    // 128 bits are 21 groups of six, plus two bits that are padded with four zeros.
    let mut text = String::with_capacity(22);
    let bits = id.as_u128();
    for position in 0..22_u32 {
        let sextet = match 122_u32.checked_sub(6 * position) {
            Some(shift) => bits >> shift,
            None => bits << 4,
        };
        let index = usize::try_from(sextet & 63).unwrap_or(0);
        text.push(ALPHABET.get(index).copied().map_or('A', char::from));
    }
    text
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&base64url(self.0))
    }
}

impl FromStr for TopicId {
    type Err = IdError;

    /// Parses the 22 characters of URL-safe base64 in which Kafka shows a topic id.
    fn from_str(text: &str) -> Result<TopicId, IdError> {
        let invalid = || IdError(text.chars().take(40).collect());
        if text.len() != 22 {
            return Err(invalid());
        }

        let mut bits: u128 = 0;
        for (position, byte) in text.bytes().enumerate() {
            let sextet = ALPHABET
                .iter()
                .position(|symbol| *symbol == byte)
                .ok_or_else(invalid)? as u128;
            if position < 21 {
                bits = (bits << 6) | sextet;
            // The last character holds two bits, and its four bits of padding must be zero.
            } else if sextet & 15 == 0 {
                bits = (bits << 2) | (sextet >> 4);
            } else {
                return Err(invalid());
            }
        }
        Ok(TopicId(Uuid::from_u128(bits)))
    }
}

#[cfg(test)]
mod tests;

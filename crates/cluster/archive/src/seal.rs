//! The trailer in the last eight bytes of each object: its kind, and the CRC-32C of everything before the checksum. The object's name
//! repeats the checksum.

use bucket::BucketError;
use bytes::Bytes;
use records::crc::crc32c;

/// What an object holds, and the version of its format.
pub type Kind = [u8; 4];

pub(crate) const BATCHES: Kind = *b"WLB1";
pub(crate) const LIST: Kind = *b"WLM1";
pub(crate) const SEAL_BYTES: usize = 8;

/// Appends the trailer. Returns the object, and its checksum in the form that goes into its name.
#[must_use]
pub fn seal(mut content: Vec<u8>, kind: Kind) -> (Bytes, String) {
    content.extend(kind);
    let crc = crc32c(&content);
    content.extend(crc.to_be_bytes());
    (content.into(), format!("{crc:08x}"))
}

/// Checks the kind and the checksum of an object, also against the checksum in `name`. Returns the content without the trailer.
pub fn open(name: &str, stored: &Bytes, kind: Kind) -> Result<Bytes, BucketError> {
    let checked = stored.split_last_chunk().and_then(|(sealed, crc)| {
        let crc = u32::from_be_bytes(*crc);
        let name_has_crc = name.rsplit_once('.')?.0.ends_with(&format!("-{crc:08x}"));
        let content = sealed.strip_suffix(&kind)?;
        (name_has_crc && crc32c(sealed) == crc).then_some(content)
    });
    checked.map(|it| stored.slice_ref(it)).ok_or_else(|| BucketError::Damaged(name.to_owned()))
}

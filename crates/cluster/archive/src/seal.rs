//! The trailer in the last eight bytes of each object: its kind, and the CRC-32C of everything
//! before the checksum. The object's name repeats the checksum.

use bucket::BucketError;
use bytes::Bytes;
use records::crc::crc32c;

/// What an object holds, and the version of its format.
pub type ObjectKind = [u8; 4];

pub(crate) const BATCHES_KIND: ObjectKind = *b"WLB1";
pub(crate) const MANIFEST_KIND: ObjectKind = *b"WLM1";
pub(crate) const TRAILER_BYTES: usize = 8;

/// Appends the trailer. Returns the object, and its checksum in the form that goes into its name.
#[must_use]
pub fn append_trailer(mut content: Vec<u8>, kind: ObjectKind) -> (Bytes, String) {
    content.extend(kind);
    let crc = crc32c(&content);
    content.extend(crc.to_be_bytes());
    (content.into(), format!("{crc:08x}"))
}

/// Verifies the trailer of an object from the bucket: its kind, and a CRC-32C that has to match
/// both the bytes and the object's `name`. Returns the content without the trailer.
pub fn verify_and_strip(
    name: &str,
    stored: &Bytes,
    kind: ObjectKind,
) -> Result<Bytes, BucketError> {
    let verified = stored.split_last_chunk().and_then(|(checksummed, crc)| {
        let crc = u32::from_be_bytes(*crc);
        let name_has_crc = name.rsplit_once('.')?.0.ends_with(&format!("-{crc:08x}"));
        let content = checksummed.strip_suffix(&kind)?;
        (name_has_crc && crc32c(checksummed) == crc).then_some(content)
    });
    verified
        .map(|content| stored.slice_ref(content))
        .ok_or_else(|| BucketError::Damaged(name.to_owned()))
}

//! Writes a value after its length.

/// Appends what `write` produces, after a four-byte length. [`records::Cursor::length_prefixed`]
/// reads it.
pub(crate) fn put_sized(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    bytes.extend([0; 4]);
    write(bytes);
    let len = u32::try_from(bytes.len() - start - 4).unwrap_or(u32::MAX);
    if let Some(prefix) = bytes.get_mut(start..start + 4) {
        prefix.copy_from_slice(&len.to_be_bytes());
    }
}

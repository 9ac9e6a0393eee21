//! Frames, and the descriptors of what they carry.

use fields::{Malformed, Reader};
use listeners::OutputBuffer;

use super::types::Value;

pub(super) const OPEN: u64 = 0x10;
pub(super) const BEGIN: u64 = 0x11;
pub(super) const ATTACH: u64 = 0x12;
pub(super) const FLOW: u64 = 0x13;
pub(super) const TRANSFER: u64 = 0x14;
pub(super) const DISPOSITION: u64 = 0x15;
pub(super) const DETACH: u64 = 0x16;
pub(super) const END: u64 = 0x17;
pub(super) const CLOSE: u64 = 0x18;
pub(super) const ERROR: u64 = 0x1d;
pub(super) const ACCEPTED: u64 = 0x24;
pub(super) const REJECTED: u64 = 0x25;
pub(super) const RELEASED: u64 = 0x26;
pub(super) const MODIFIED: u64 = 0x27;
pub(super) const SOURCE: u64 = 0x28;
pub(super) const TARGET: u64 = 0x29;
pub(super) const COORDINATOR: u64 = 0x30;
pub(super) const DECLARE: u64 = 0x31;
pub(super) const DISCHARGE: u64 = 0x32;
pub(super) const DECLARED: u64 = 0x33;
pub(super) const TRANSACTIONAL: u64 = 0x34;
pub(super) const SASL_MECHANISMS: u64 = 0x40;
pub(super) const SASL_INIT: u64 = 0x41;
pub(super) const SASL_OUTCOME: u64 = 0x44;

pub(super) const HEARTBEAT: &[u8] = &[0, 0, 0, 8, 2, 0, 0, 0];

/// The length of the first frame, once its beginning is there.
#[must_use]
pub fn frame_len(bytes: &[u8]) -> Option<usize> {
    Reader(bytes).u32().ok()?.try_into().ok()
}

/// Splits a whole frame into its channel and its body. The body of a heartbeat is empty.
pub fn split_frame(bytes: &[u8]) -> Result<(u16, &[u8]), Malformed> {
    let mut reader = Reader(bytes);
    let _size = reader.u32()?;
    let header_words = reader.u8()?;
    let _kind = reader.u8()?;
    let channel = reader.u16()?;
    // Skips the extended header. Its size is in words of four bytes, and includes the two that are
    // read.
    reader.bytes(
        4 * usize::from(
            header_words
                .checked_sub(2)
                .ok_or(Malformed("a frame's body begins in its header"))?,
        ),
    )?;
    Ok((channel, reader.0))
}

/// Writes an AMQP 1.0 frame with `performative`. The caller appends a payload of `payload_len`
/// bytes, which the frame's size includes.
pub(super) fn put_frame(
    output: &mut OutputBuffer,
    channel: u16,
    performative: &Value<'_>,
    payload_len: usize,
) {
    let out = output.tail();
    let [high, low] = channel.to_be_bytes();
    let start = out.len();
    let is_sasl = performative.descriptor_code() >= Some(SASL_MECHANISMS);
    // The size, which is filled in below; the header's length in words; the frame type; the
    // channel.
    out.extend([0, 0, 0, 0, 2, u8::from(is_sasl), high, low]);
    performative.write(out);
    let size = u32::try_from(out.len() - start + payload_len).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&size.to_be_bytes());
}

pub(crate) const HEADER: [u8; 8] = *b"AMQP\0\x01\0\0";

pub(crate) const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\0\0";

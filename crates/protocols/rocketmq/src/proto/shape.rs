//! Counts the messages, properties and keys of a send before it is decoded: two bytes of a request
//! can take 600 in memory.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

const MESSAGES: u32 = 1;
const SYSTEM_PROPERTIES: u32 = 3;

/// The number of messages. `None` if the request is malformed, or has more than `fields_max` fields
/// in all.
pub(crate) fn count_messages(request: &[u8], mut fields_max: usize) -> Option<usize> {
    count_fields(request, &[MESSAGES, SYSTEM_PROPERTIES], &mut fields_max)
}

/// Counts the top-level fields of an encoded protobuf message. These, and the nested fields along
/// the tags in `path`, are subtracted from `fields_left`. `None` if the bytes are malformed or have
/// more fields than that.
fn count_fields(mut bytes: &[u8], path: &[u32], fields_left: &mut usize) -> Option<usize> {
    let mut count = 0;
    while !bytes.is_empty() {
        count += 1;
        *fields_left = fields_left.checked_sub(1)?;
        match (decode_key(&mut bytes).ok()?, path.split_first()) {
            ((tag, WireType::LengthDelimited), Some((nested_tag, path))) if tag == *nested_tag => {
                let len = decode_varint(&mut bytes).ok()?.try_into().ok()?;
                count_fields(bytes.split_off(..len)?, path, fields_left)?;
            }
            ((tag, wire_type), _) => {
                skip_field(wire_type, tag, &mut bytes, DecodeContext::default()).ok()?;
            }
        }
    }
    Some(count)
}

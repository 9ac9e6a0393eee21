//! Protobuf's wire format, without a schema. Reading borrows, and never recurses.

use crate::limits::DEPTH_MAX;
use crate::outcomes::ValidationError;

/// The value of one field on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WireValue<'a> {
    Varint(u64),
    Fixed64(u64),
    Bytes(&'a [u8]),
    /// The fields between a group's two tags.
    Group(&'a [u8]),
    Fixed32(u32),
}

const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;

/// The bytes that are still to read.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

fn truncated_error() -> ValidationError {
    ValidationError::at_path("", "the data ends inside a value")
}

impl<'a> Reader<'a> {
    pub(super) fn read_varint(&mut self) -> Result<u64, ValidationError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.read_array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(ValidationError::at_path(
            "",
            "a varint has more than 10 bytes",
        ))
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], ValidationError> {
        let (head, rest) = self.0.split_first_chunk().ok_or_else(truncated_error)?;
        self.0 = rest;
        Ok(*head)
    }

    /// The next field with its number, or `None` at the end.
    pub(super) fn read_field(&mut self) -> Result<Option<(u32, WireValue<'a>)>, ValidationError> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let (number, wire_type) = self.read_tag()?;
        let raw = if wire_type == GROUP_START {
            self.read_group(number)?
        } else {
            self.read_value(wire_type)?
        };
        Ok(Some((number, raw)))
    }

    fn read_tag(&mut self) -> Result<(u32, u64), ValidationError> {
        let tag = self.read_varint()?;
        match u32::try_from(tag).map(|tag| tag >> 3) {
            Ok(number @ 1..) => Ok((number, tag & 7)),
            _ => Err(ValidationError::at_path(
                "",
                format_args!("{} is no field number", tag >> 3),
            )),
        }
    }

    /// Reads one value with this Protobuf wire type. Groups are not read here.
    pub(super) fn read_value(&mut self, wire_type: u64) -> Result<WireValue<'a>, ValidationError> {
        Ok(match wire_type {
            0 => WireValue::Varint(self.read_varint()?),
            1 => WireValue::Fixed64(u64::from_le_bytes(self.read_array()?)),
            2 => {
                let length = usize::try_from(self.read_varint()?).map_err(|_| truncated_error())?;
                let (head, rest) = self
                    .0
                    .split_at_checked(length)
                    .ok_or_else(truncated_error)?;
                self.0 = rest;
                WireValue::Bytes(head)
            }
            5 => WireValue::Fixed32(u32::from_le_bytes(self.read_array()?)),
            _ => {
                return Err(ValidationError::at_path(
                    "",
                    format_args!("no value starts with wire type {wire_type}"),
                ));
            }
        })
    }

    /// Reads up to the end tag of the group `number`, whose start tag was just read, and returns
    /// the bytes between the tags.
    fn read_group(&mut self, number: u32) -> Result<WireValue<'a>, ValidationError> {
        let body = self.0;
        let mut open_groups = vec![number];
        loop {
            let length = body.len() - self.0.len();
            match self.read_tag()? {
                (_, GROUP_START) if open_groups.len() == DEPTH_MAX => return Err(too_deep_error()),
                (number, GROUP_START) => open_groups.push(number),
                (number, GROUP_END) => {
                    if open_groups.pop() != Some(number) {
                        return Err(ValidationError::at_path(
                            "",
                            "a group ends with another number than it starts",
                        ));
                    }
                    if open_groups.is_empty() {
                        return body
                            .get(..length)
                            .map(WireValue::Group)
                            .ok_or_else(truncated_error);
                    }
                }
                (_, wire_type) => _ = self.read_value(wire_type)?,
            }
        }
    }
}

pub(super) fn too_deep_error() -> ValidationError {
    ValidationError::at_path("", format_args!("messages nest more than {DEPTH_MAX} deep"))
}

/// Iterates over the fields of bytes that were decoded before, and so are known to be valid.
pub(super) fn fields(bytes: &[u8]) -> impl Iterator<Item = (u32, WireValue<'_>)> {
    let mut reader = Reader(bytes);
    std::iter::from_fn(move || reader.read_field().ok().flatten())
}

/// The encoded messages in the field `field_number` of a valid encoded message.
pub(super) fn embedded_messages(bytes: &[u8], field_number: u32) -> impl Iterator<Item = &[u8]> {
    fields(bytes).filter_map(move |field| match field {
        (number, WireValue::Bytes(child)) if number == field_number => Some(child),
        _ => None,
    })
}

pub(super) fn put_varint(value: u64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(value, out);
}

impl WireValue<'_> {
    pub(super) fn wire_type(self) -> u64 {
        match self {
            WireValue::Varint(_) => 0,
            WireValue::Fixed64(_) => 1,
            WireValue::Bytes(_) => 2,
            WireValue::Group(_) => GROUP_START,
            WireValue::Fixed32(_) => 5,
        }
    }

    pub(super) fn put(self, number: u32, out: &mut Vec<u8>) {
        put_varint(u64::from(number) << 3 | self.wire_type(), out);
        self.put_untagged(out);
        if let WireValue::Group(_) = self {
            put_varint(u64::from(number) << 3 | GROUP_END, out);
        }
    }

    pub(super) fn put_untagged(self, out: &mut Vec<u8>) {
        match self {
            WireValue::Varint(value) => put_varint(value, out),
            WireValue::Fixed64(value) => out.extend(value.to_le_bytes()),
            WireValue::Bytes(bytes) => {
                put_varint(bytes.len() as u64, out);
                out.extend(bytes);
            }
            WireValue::Group(bytes) => out.extend(bytes),
            WireValue::Fixed32(value) => out.extend(value.to_le_bytes()),
        }
    }
}

pub(super) fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

pub(super) fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

//! Protobuf's wire format, without a schema. Reading borrows, and never recurses.

use crate::limits::DEPTH_MAX;
use crate::outcomes::Misfit;

/// The value of one field on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Raw<'a> {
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

fn cut_off() -> Misfit {
    Misfit::at("", "the data ends inside a value")
}

impl<'a> Reader<'a> {
    pub(super) fn varint(&mut self) -> Result<u64, Misfit> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(Misfit::at("", "a varint has more than 10 bytes"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Misfit> {
        let (head, rest) = self.0.split_first_chunk().ok_or_else(cut_off)?;
        self.0 = rest;
        Ok(*head)
    }

    /// The next field with its number, or `None` at the end.
    pub(super) fn field(&mut self) -> Result<Option<(u32, Raw<'a>)>, Misfit> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let (number, wire_type) = self.tag()?;
        let raw =
            if wire_type == GROUP_START { self.group(number)? } else { self.value(wire_type)? };
        Ok(Some((number, raw)))
    }

    fn tag(&mut self) -> Result<(u32, u64), Misfit> {
        let tag = self.varint()?;
        match u32::try_from(tag).map(|it| it >> 3) {
            Ok(number @ 1..) => Ok((number, tag & 7)),
            _ => Err(Misfit::at("", format_args!("{} is no field number", tag >> 3))),
        }
    }

    /// Reads one value with this Protobuf wire type. Groups are not read here.
    pub(super) fn value(&mut self, wire_type: u64) -> Result<Raw<'a>, Misfit> {
        Ok(match wire_type {
            0 => Raw::Varint(self.varint()?),
            1 => Raw::Fixed64(u64::from_le_bytes(self.array()?)),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| cut_off())?;
                let (head, rest) = self.0.split_at_checked(length).ok_or_else(cut_off)?;
                self.0 = rest;
                Raw::Bytes(head)
            }
            5 => Raw::Fixed32(u32::from_le_bytes(self.array()?)),
            _ => {
                return Err(Misfit::at(
                    "",
                    format_args!("no value starts with wire type {wire_type}"),
                ));
            }
        })
    }

    /// Reads up to the end tag of the group `number`, whose start tag was just read, and returns the bytes between the tags.
    fn group(&mut self, number: u32) -> Result<Raw<'a>, Misfit> {
        let all = self.0;
        let mut open = vec![number];
        loop {
            let length = all.len() - self.0.len();
            match self.tag()? {
                (_, GROUP_START) if open.len() == DEPTH_MAX => return Err(too_deep()),
                (number, GROUP_START) => open.push(number),
                (number, GROUP_END) => {
                    if open.pop() != Some(number) {
                        return Err(Misfit::at(
                            "",
                            "a group ends with another number than it starts",
                        ));
                    }
                    if open.is_empty() {
                        return all.get(..length).map(Raw::Group).ok_or_else(cut_off);
                    }
                }
                (_, wire_type) => _ = self.value(wire_type)?,
            }
        }
    }
}

pub(super) fn too_deep() -> Misfit {
    Misfit::at("", format_args!("messages nest more than {DEPTH_MAX} deep"))
}

/// Iterates over the fields of bytes that were decoded before, and so are known to be valid.
pub(super) fn fields(bytes: &[u8]) -> impl Iterator<Item = (u32, Raw<'_>)> {
    let mut reader = Reader(bytes);
    std::iter::from_fn(move || reader.field().ok().flatten())
}

/// The encoded messages in the field number `wanted` of such bytes.
pub(super) fn children(bytes: &[u8], wanted: u32) -> impl Iterator<Item = &[u8]> {
    fields(bytes).filter_map(move |field| match field {
        (number, Raw::Bytes(child)) if number == wanted => Some(child),
        _ => None,
    })
}

pub(super) fn put_varint(value: u64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(value, out);
}

impl Raw<'_> {
    pub(super) fn wire_type(self) -> u64 {
        match self {
            Raw::Varint(_) => 0,
            Raw::Fixed64(_) => 1,
            Raw::Bytes(_) => 2,
            Raw::Group(_) => GROUP_START,
            Raw::Fixed32(_) => 5,
        }
    }

    pub(super) fn put(self, number: u32, out: &mut Vec<u8>) {
        put_varint(u64::from(number) << 3 | self.wire_type(), out);
        self.put_untagged(out);
        if let Raw::Group(_) = self {
            put_varint(u64::from(number) << 3 | GROUP_END, out);
        }
    }

    pub(super) fn put_untagged(self, out: &mut Vec<u8>) {
        match self {
            Raw::Varint(value) => put_varint(value, out),
            Raw::Fixed64(value) => out.extend(value.to_le_bytes()),
            Raw::Bytes(bytes) => {
                put_varint(bytes.len() as u64, out);
                out.extend(bytes);
            }
            Raw::Group(bytes) => out.extend(bytes),
            Raw::Fixed32(value) => out.extend(value.to_le_bytes()),
        }
    }
}

pub(super) fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

pub(super) fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

//! The variable-length integers of record batches. Each byte holds seven bits, lowest bits first,
//! and all but the last have the top bit set. Signed numbers are zigzag-encoded.
//!
//! Reading functions take a slice and advance it. They return `None` if the bytes end early or the
//! number is too large, and leave the slice in an unspecified place.

/// Most bytes that [`read_i32`] reads.
pub const MAX_LEN_I32: usize = 5;
/// Most bytes that [`read_i64`] reads.
pub const MAX_LEN_I64: usize = 10;

/// Reads a zigzag-encoded 32-bit number.
pub fn read_i32(bytes: &mut &[u8]) -> Option<i32> {
    let raw = read_u32(bytes)?;
    Some((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
}

/// Reads a zigzag-encoded 64-bit number.
pub fn read_i64(bytes: &mut &[u8]) -> Option<i64> {
    let raw = read_u64(bytes)?;
    Some((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
}

/// Reads an unsigned 32-bit number.
pub fn read_u32(bytes: &mut &[u8]) -> Option<u32> {
    let raw = read_bounded(bytes, MAX_LEN_I32)?;
    u32::try_from(raw).ok()
}

/// Reads an unsigned 64-bit number.
pub fn read_u64(bytes: &mut &[u8]) -> Option<u64> {
    read_bounded(bytes, MAX_LEN_I64)
}

/// Reads an unsigned varint of at most `len_max` bytes, and advances `bytes`. `None` if it is
/// truncated or too long.
fn read_bounded(bytes: &mut &[u8], len_max: usize) -> Option<u64> {
    let mut number = 0_u64;
    for index in 0..len_max {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let bits = u64::from(byte & 0x7f);
        let shift = 7 * u32::try_from(index).ok()?;

        // The tenth byte has room for only one bit.
        if shift == 63 && bits > 1 {
            return None;
        }

        number |= bits << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// Appends a zigzag-encoded 32-bit number.
pub fn write_i32(out: &mut Vec<u8>, number: i32) {
    write_u64(out, u64::from(zigzag_i32(number)));
}

/// Appends a zigzag-encoded 64-bit number.
pub fn write_i64(out: &mut Vec<u8>, number: i64) {
    write_u64(out, zigzag_i64(number));
}

/// Appends an unsigned varint: seven bits per byte, lowest first, with the top bit set on all but
/// the last.
pub fn write_u64(out: &mut Vec<u8>, mut number: u64) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            out.push(low & 0x7f);
            return;
        }
        out.push(low | 0x80);
    }
}

/// The number of bytes that [`write_i32`] appends for `number`.
#[must_use]
pub fn len_i32(number: i32) -> usize {
    len_u64(u64::from(zigzag_i32(number)))
}

/// The number of bytes that [`write_i64`] appends for `number`.
#[must_use]
pub fn len_i64(number: i64) -> usize {
    len_u64(zigzag_i64(number))
}

fn len_u64(number: u64) -> usize {
    let bits = 64 - (number | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

fn zigzag_i32(number: i32) -> u32 {
    ((number << 1) ^ (number >> 31)).cast_unsigned()
}

fn zigzag_i64(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

#[cfg(test)]
mod tests;

//! The type system of AMQP 1.0. Strings and bytes are views over their frame, and a list has no
//! more items than its frame has bytes.

use fields::{Malformed, Reader};

/// The deepest nesting of values. It is limited because reading a value recurses.
const DEPTH_MAX: usize = 24;
/// Descriptors that are sent by name, with their numbers.
const DESCRIPTORS: &str = "open:list=10 begin:list=11 attach:list=12 flow:list=13 transfer:list=14 disposition:list=15 detach:list=16 \
    end:list=17 close:list=18 error:list=1d received:list=23 accepted:list=24 rejected:list=25 released:list=26 modified:list=27 \
    source:list=28 target:list=29 coordinator:list=30 declare:list=31 discharge:list=32 transactional-state:list=34 sasl-init:list=41 \
    header:list=70 delivery-annotations:map=71 message-annotations:map=72 properties:list=73 application-properties:map=74 \
    data:binary=75 amqp-sequence:list=76 amqp-value:*=77 footer:map=78";
/// The descriptors of Apache's filters.
pub(super) const NO_LOCAL: u64 = 0x468c_0000_0003;
pub(super) const SELECTOR: u64 = 0x468c_0000_0004;

/// A value.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value<'a> {
    /// Also stands for decimals, which nothing here looks at.
    #[default]
    Null,
    /// True or false.
    Bool(bool),
    /// A number without a sign, and its width in bytes.
    Unsigned(u64, u8),
    /// A number with a sign, and its width in bytes.
    Signed(i64, u8),
    /// A fraction of 32 bits.
    Float(f32),
    /// A fraction of 64 bits.
    Double(f64),
    /// Milliseconds since 1970.
    Time(i64),
    /// A UUID.
    Uuid(u128),
    /// Bytes.
    Binary(&'a [u8]),
    /// A string.
    Text(&'a str),
    /// A name.
    Symbol(&'a str),
    /// A list.
    List(Vec<Value<'a>>),
    /// Keys and values in turn.
    Map(Vec<Value<'a>>),
    /// Values of one type. Only symbols and strings are written.
    Array(Vec<Value<'a>>),
    /// A value with the number of its descriptor. An unknown name has the highest number.
    Described(u64, Box<Value<'a>>),
}

static NULL: Value<'static> = Value::Null;

fn decode_utf8(bytes: &[u8]) -> Result<&str, Malformed> {
    str::from_utf8(bytes).map_err(|_| Malformed("a string is not UTF-8"))
}

/// Reads the bytes of an AMQP 1.0 value whose type `code` has been read. The code's upper four bits
/// say how many there are: none, a fixed width, or a length of one or four bytes.
fn read_content<'a>(reader: &mut Reader<'a>, code: u8) -> Result<&'a [u8], Malformed> {
    match code >> 4 {
        0x4 => Ok(&[]),
        class @ 0x5..=0x9 => reader.bytes(1 << (class - 5)),
        0xa | 0xc | 0xe => reader.short_string(),
        0xb | 0xd | 0xf => reader.long_string(),
        _ => Err(Malformed("a value has an unknown type")),
    }
}

/// Reads the descriptor that an AMQP 1.0 described value begins with, as a number. A symbolic
/// descriptor is translated, and an unknown one gives `u64::MAX`.
pub(super) fn read_descriptor(reader: &mut Reader<'_>) -> Result<u64, Malformed> {
    // A zero byte, and then an unsigned long or a symbol.
    let (0, code @ (0x44 | 0x53 | 0x80 | 0xa3 | 0xb3)) = (reader.u8()?, reader.u8()?) else {
        return Err(Malformed("a descriptor is missing"));
    };
    Ok(match Value::read_with_code(reader, code, 0)? {
        Value::Symbol("apache.org:no-local-filter:list") => NO_LOCAL,
        Value::Symbol("apache.org:selector-filter:string") => SELECTOR,
        Value::Symbol(name) => {
            let hex_code = DESCRIPTORS.split_whitespace().find_map(|entry| {
                entry
                    .strip_prefix(name.strip_prefix("amqp:")?)?
                    .strip_prefix('=')
            });
            hex_code
                .and_then(|hex| u64::from_str_radix(hex, 16).ok())
                .unwrap_or(u64::MAX)
        }
        number => number.number().unwrap_or(u64::MAX),
    })
}

/// Skips a value without parsing it. Returns its type code, which is 0 for a described value, and
/// its content.
pub(super) fn skip_value<'a>(reader: &mut Reader<'a>) -> Result<(u8, &'a [u8]), Malformed> {
    let mut is_described = false;
    while reader.0.first() == Some(&0) {
        read_descriptor(reader)?;
        is_described = true;
    }
    let code = reader.u8()?;
    Ok((
        if is_described { 0 } else { code },
        read_content(reader, code)?,
    ))
}

impl<'a> Value<'a> {
    /// Reads one value.
    pub fn read(reader: &mut Reader<'a>) -> Result<Value<'a>, Malformed> {
        Value::read_nested(reader, DEPTH_MAX)
    }

    /// Reads one value, with its descriptor if it begins with a zero byte. `depth` is the nesting
    /// that is still allowed.
    fn read_nested(reader: &mut Reader<'a>, depth: usize) -> Result<Value<'a>, Malformed> {
        let depth = depth
            .checked_sub(1)
            .ok_or(Malformed("a value is nested too deeply"))?;
        match reader.0.first() {
            Some(0) => Ok(Value::Described(
                read_descriptor(reader)?,
                Box::new(Value::read_nested(reader, depth)?),
            )),
            _ => reader
                .u8()
                .and_then(|code| Value::read_with_code(reader, code, depth)),
        }
    }

    /// Reads an AMQP 1.0 value whose type `code` has been read already. `depth` is the nesting that
    /// is still allowed.
    fn read_with_code(
        reader: &mut Reader<'a>,
        code: u8,
        depth: usize,
    ) -> Result<Value<'a>, Malformed> {
        let bytes = read_content(reader, code)?;
        let unsigned = || {
            bytes
                .iter()
                .fold(0_u64, |number, byte| (number << 8) | u64::from(*byte))
        };
        // The two shifts extend the sign.
        let signed =
            || (unsigned() << (64 - 8 * bytes.len())).cast_signed() >> (64 - 8 * bytes.len());
        Ok(match code {
            0x40 | 0x74 | 0x84 | 0x94 => Value::Null,
            0x41 | 0x42 | 0x56 => Value::Bool(code == 0x41 || unsigned() != 0),
            0x50 => Value::Unsigned(unsigned(), 1),
            0x60 => Value::Unsigned(unsigned(), 2),
            0x43 | 0x52 | 0x70 | 0x73 => Value::Unsigned(unsigned(), 4),
            0x44 | 0x53 | 0x80 => Value::Unsigned(unsigned(), 8),
            0x51 => Value::Signed(signed(), 1),
            0x61 => Value::Signed(signed(), 2),
            0x54 | 0x71 => Value::Signed(signed(), 4),
            0x55 | 0x81 => Value::Signed(signed(), 8),
            0x72 => Value::Float(f32::from_be_bytes(Reader(bytes).array()?)),
            0x82 => Value::Double(f64::from_bits(unsigned())),
            0x83 => Value::Time(signed()),
            0x98 => Value::Uuid(u128::from_be_bytes(Reader(bytes).array()?)),
            0xa0 | 0xb0 => Value::Binary(bytes),
            0xa1 | 0xb1 => Value::Text(decode_utf8(bytes)?),
            0xa3 | 0xb3 => Value::Symbol(decode_utf8(bytes)?),
            0x45 => Value::List(Vec::new()),
            0xc0 | 0xd0 => Value::List(Value::read_items(bytes, code, depth)?),
            0xc1 | 0xd1 => Value::Map(Value::read_items(bytes, code, depth)?),
            0xe0 | 0xf0 => Value::Array(Value::read_items(bytes, code, depth)?),
            _ => return Err(Malformed("a value has an unknown type")),
        })
    }

    /// Reads the items of an AMQP 1.0 list, map or array from its content. `code` is its type code:
    /// bit 0x10 means a count of four bytes, and codes from 0xe0 on are arrays.
    fn read_items(bytes: &'a [u8], code: u8, depth: usize) -> Result<Vec<Value<'a>>, Malformed> {
        let reader = &mut Reader(bytes);
        let depth = depth
            .checked_sub(1)
            .ok_or(Malformed("a value is nested too deeply"))?;
        let count = if code & 0x10 == 0 {
            reader.u8()?.into()
        } else {
            reader.u32()?
        };
        if usize::try_from(count)
            .ok()
            .is_none_or(|count| count > reader.0.len())
        {
            return Err(Malformed("a list has more items than bytes"));
        }

        if code < 0xe0 || count == 0 {
            let items = (0..count)
                .map(|_| Value::read_nested(reader, depth))
                .collect::<Result<_, _>>()?;
            // An empty array still names a type.
            let is_fully_read = code >= 0xe0 || reader.0.is_empty();
            return is_fully_read
                .then_some(items)
                .ok_or(Malformed("a list has bytes after its last item"));
        }

        // An array names the type of its items only once.
        while reader.0.first() == Some(&0) {
            read_descriptor(reader)?;
        }

        let code = reader.u8()?;
        (0..count)
            .map(|_| Value::read_with_code(reader, code, depth))
            .collect()
    }

    /// Appends the value in the encoding of AMQP 1.0.
    pub fn write(&self, out: &mut Vec<u8>) {
        // Codes from 0xa0 on have a length: of one byte, or of four if the code is 0x10 higher.
        let mut put = |code: u8, bytes: &[u8]| {
            match u8::try_from(bytes.len()) {
                _ if code < 0xa0 => out.push(code),
                Ok(len) => out.extend([code, len]),
                Err(_) => out.extend(
                    [code + 0x10]
                        .into_iter()
                        .chain(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes()),
                ),
            }
            out.extend_from_slice(bytes);
        };
        // The type code of an unsigned integer with this width. The signed type has the next code.
        let unsigned_code =
            |width: u8| 0x50 + 0x10 * u8::try_from(width.trailing_zeros()).unwrap_or(0);
        match self {
            Value::Null => put(0x40, &[]),
            Value::Bool(flag) => put(if *flag { 0x41 } else { 0x42 }, &[]),
            // A small `uint` or `ulong` has a form with one byte.
            Value::Unsigned(integer @ ..=0xff, width @ (4 | 8)) => {
                put(0x51 + width / 4, &integer.to_be_bytes()[7..]);
            }
            Value::Unsigned(integer, width) => {
                put(
                    unsigned_code(*width),
                    &integer.to_be_bytes()[8 - usize::from(*width)..],
                );
            }
            Value::Signed(integer, width) => {
                put(
                    unsigned_code(*width) + 1,
                    &integer.to_be_bytes()[8 - usize::from(*width)..],
                );
            }
            Value::Float(float) => put(0x72, &float.to_be_bytes()),
            Value::Double(double) => put(0x82, &double.to_be_bytes()),
            Value::Time(ms) => put(0x83, &ms.to_be_bytes()),
            Value::Uuid(uuid) => put(0x98, &uuid.to_be_bytes()),
            Value::Binary(bytes) => put(0xa0, bytes),
            Value::Text(text) => put(0xa1, text.as_bytes()),
            Value::Symbol(symbol) => put(0xa3, symbol.as_bytes()),
            Value::List(items) if items.is_empty() => put(0x45, &[]),
            Value::List(items) => {
                put_compound(out, 0xd0, items.len(), |out| {
                    items.iter().for_each(|item| item.write(out));
                });
            }
            Value::Map(items) => {
                put_compound(out, 0xd1, items.len(), |out| {
                    items.iter().for_each(|item| item.write(out));
                });
            }
            Value::Array(items) => put_compound(out, 0xf0, items.len(), |out| {
                out.push(if matches!(items.first(), Some(Value::Text(_))) {
                    0xb1
                } else {
                    0xb3
                });
                items.iter().for_each(|item| {
                    fields::put_long_string(out, item.text().unwrap_or_default().as_bytes());
                });
            }),
            Value::Described(code, value) => {
                out.push(0);
                Value::Unsigned(*code, 8).write(out);
                value.write(out);
            }
        }
    }

    /// A described list. Nulls at its end are left out.
    pub(super) fn composite(code: u64, fields: impl Into<Vec<Value<'a>>>) -> Value<'a> {
        let mut fields = fields.into();
        while fields.pop_if(|field| *field == Value::Null).is_some() {}
        Value::Described(code, Box::new(Value::List(fields)))
    }

    pub(super) fn uint(number: u32) -> Value<'a> {
        Value::Unsigned(number.into(), 4)
    }

    pub(super) fn symbols(names: &[&'a str]) -> Value<'a> {
        Value::Array(names.iter().copied().map(Value::Symbol).collect())
    }

    /// The number of its descriptor.
    pub(super) fn descriptor_code(&self) -> Option<u64> {
        if let Value::Described(code, _) = self {
            Some(*code)
        } else {
            None
        }
    }

    /// The value without its descriptor.
    pub(super) fn without_descriptor(&self) -> &Value<'a> {
        if let Value::Described(_, value) = self {
            value
        } else {
            self
        }
    }

    /// The field of a list at this index. It is null if the list ends earlier.
    pub(super) fn field(&self, index: usize) -> &Value<'a> {
        if let Value::List(items) = self.without_descriptor() {
            items.get(index).unwrap_or(&NULL)
        } else {
            &NULL
        }
    }

    /// The entries of a map.
    pub(super) fn entries(&self) -> impl Iterator<Item = &[Value<'a>; 2]> {
        if let Value::Map(items) = self.without_descriptor() {
            items.as_chunks().0
        } else {
            &[]
        }
        .iter()
    }

    /// The value of a key in a map.
    pub(super) fn get(&self, key: &str) -> &Value<'a> {
        self.entries()
            .find(|[name, _]| name.text() == Some(key))
            .map_or(&NULL, |[_, value]| value)
    }

    /// Whether an array has a symbol. One symbol may stand for an array.
    pub(super) fn contains_symbol(&self, name: &str) -> bool {
        if let Value::Array(items) = self {
            items.iter().any(|item| item.contains_symbol(name))
        } else {
            self.text() == Some(name)
        }
    }

    pub(super) fn is_true(&self) -> bool {
        *self == Value::Bool(true)
    }

    pub(super) fn text(&self) -> Option<&'a str> {
        if let Value::Text(text) | Value::Symbol(text) = self {
            Some(text)
        } else {
            None
        }
    }

    pub(super) fn binary(&self) -> Option<&'a [u8]> {
        if let Value::Binary(bytes) = self {
            Some(bytes)
        } else {
            None
        }
    }

    /// Returns an integer of any width, or a timestamp, if it fits in `T`.
    pub(super) fn number<T: TryFrom<u64> + TryFrom<i64>>(&self) -> Option<T> {
        match *self {
            Value::Unsigned(number, _) => number.try_into().ok(),
            Value::Signed(number, _) | Value::Time(number) => number.try_into().ok(),
            _ => None,
        }
    }
}

/// Writes an AMQP 1.0 list, map or array with the type `code` and `count` items, which `fill`
/// appends. Its size is filled in afterwards.
pub(super) fn put_compound(
    out: &mut Vec<u8>,
    code: u8,
    count: usize,
    fill: impl FnOnce(&mut Vec<u8>),
) {
    let to_u32_bytes = |number: usize| u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes();
    out.extend([code, 0, 0, 0, 0]);
    let start = out.len();
    out.extend(to_u32_bytes(count));
    fill(out);
    let size = to_u32_bytes(out.len() - start);
    out[start - 4..start].copy_from_slice(&size);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_cannot_hide_bytes_behind_its_items() {
        assert!(Value::read(&mut Reader(&[0xc1, 3, 2, 0x40, 0x40])).is_ok());
        assert!(Value::read(&mut Reader(&[0xc1, 5, 2, 0x40, 0x40, 0x5c, 1])).is_err());
    }

    #[test]
    fn what_is_written_is_read_again() {
        let long = "x".repeat(300);
        let numbers = [1, 2, 4, 8]
            .into_iter()
            .flat_map(|width| [Value::Unsigned(200, width), Value::Signed(-3, width)]);
        let others = [
            Value::uint(70_000),
            Value::Time(-1),
            Value::Uuid(7),
            Value::Text(&long),
            Value::symbols(&["a", "b"]),
            Value::Bool(false),
        ];

        let value = Value::composite(SELECTOR, Vec::from_iter(numbers.chain(others)));
        let mut bytes = Vec::new();
        value.write(&mut bytes);
        assert_eq!(Value::read(&mut Reader(&bytes)), Ok(value));
    }

    #[test]
    fn short_forms_and_named_descriptors_are_read() {
        let value = Value::read(&mut Reader(
            b"\0\xa3\x0eamqp:flow:list\xc0\x0a\x03\x43\x54\xff\xe0\x04\x01\xa3\x01a",
        ))
        .unwrap();
        assert_eq!(
            value,
            Value::composite(
                0x13,
                [Value::uint(0), Value::Signed(-1, 4), Value::symbols(&["a"])]
            )
        );
    }

    #[test]
    fn a_count_or_a_depth_takes_no_memory_by_itself() {
        assert!(Value::read(&mut Reader(b"\xf0\0\0\0\x05\xff\xff\xff\xff\x40")).is_err());
        assert!(Value::read(&mut Reader(&b"\0\x44".repeat(100_000))).is_err());
    }
}

//! Tables of named values, and arrays.

use std::borrow::Cow;

use crate::reader::{Malformed, Reader, put_long, put_short};

/// The deepest nesting of tables and arrays. It is limited because the check recurses.
const DEPTH_MAX: usize = 32;

/// One value.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// No value.
    Void,
    /// True or false.
    Bool(bool),
    /// A whole number, and the AMQP type letter for its width. [`Value::long`] makes the widest.
    Integer(i64, u8),
    /// A floating-point number of 32 bits.
    Float(f32),
    /// A floating-point number of 64 bits.
    Double(f64),
    /// The number of decimal places, and the digits.
    Decimal(u8, u32),
    /// Seconds since 1970.
    Time(u64),
    /// A string. It need not be UTF-8.
    Text(&'a [u8]),
    /// Bytes.
    Bytes(&'a [u8]),
    /// Values.
    Array(Array<'a>),
    /// Named values.
    Table(Table<'a>),
}

/// Named values, in order. Names may repeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Table<'a>(&'a [u8]);

/// Values, in order.
#[derive(Clone, Copy, Debug, Default)]
pub struct Array<'a>(&'a [u8]);

/// A table or an array that is being written.
#[derive(Clone, Debug, Default)]
pub struct TableBuilder(Vec<u8>);

impl<'a> Value<'a> {
    /// A number of 64 bits.
    #[must_use]
    pub fn long(number: i64) -> Value<'a> {
        Value::Integer(number, b'l')
    }

    /// A string.
    #[must_use]
    pub fn text(text: &'a str) -> Value<'a> {
        Value::Text(text.as_bytes())
    }

    /// The number, whatever its width.
    #[must_use]
    pub fn as_integer(self) -> Option<i64> {
        if let Value::Integer(number, _) = self { Some(number) } else { None }
    }

    /// The string, if it is UTF-8.
    #[must_use]
    pub fn as_text(self) -> Option<&'a str> {
        if let Value::Text(text) = self { str::from_utf8(text).ok() } else { None }
    }

    /// The values of an array. Any other value has none.
    #[must_use]
    pub fn items(self) -> Array<'a> {
        if let Value::Array(array) = self { array } else { Array::default() }
    }

    /// The value as bytes, for a protocol whose headers have no types. Numbers and booleans become text. `None` for an array, a table
    /// or void.
    #[must_use]
    pub fn plain(self) -> Option<Cow<'a, [u8]>> {
        let text = match self {
            Value::Text(bytes) | Value::Bytes(bytes) => return Some(bytes.into()),
            Value::Void | Value::Array(_) | Value::Table(_) => return None,
            Value::Bool(it) => it.to_string(),
            Value::Integer(it, _) => it.to_string(),
            Value::Float(it) => it.to_string(),
            Value::Double(it) => it.to_string(),
            Value::Decimal(places, it) => (f64::from(it) / 10_f64.powi(places.into())).to_string(),
            Value::Time(it) => it.to_string(),
        };
        Some(text.into_bytes().into())
    }

    /// RabbitMQ's name for its type.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self {
            Value::Void => "void",
            Value::Bool(_) => "bool",
            Value::Integer(_, b'b') => "byte",
            Value::Integer(_, b'B') => "unsignedbyte",
            Value::Integer(_, b's') => "short",
            Value::Integer(_, b'u') => "unsignedshort",
            Value::Integer(_, b'I') => "signedint",
            Value::Integer(_, b'i') => "unsignedint",
            Value::Integer(..) => "long",
            Value::Float(_) => "float",
            Value::Double(_) => "double",
            Value::Decimal(..) => "decimal",
            Value::Time(_) => "timestamp",
            Value::Text(_) => "longstr",
            Value::Bytes(_) => "binary",
            Value::Array(_) => "array",
            Value::Table(_) => "table",
        }
    }

    /// Reads a type letter and its value. Does not check the content of arrays and tables.
    fn read(reader: &mut Reader<'a>) -> Result<Value<'a>, Malformed> {
        let letter = reader.u8()?;
        let integer = |number: i64| Value::Integer(number, letter);
        Ok(match letter {
            b'V' => Value::Void,
            b't' => Value::Bool(reader.u8()? != 0),
            b'b' => integer(reader.u8()?.cast_signed().into()),
            b'B' => integer(reader.u8()?.into()),
            b's' => integer(reader.u16()?.cast_signed().into()),
            b'u' => integer(reader.u16()?.into()),
            b'I' => integer(reader.u32()?.cast_signed().into()),
            b'i' => integer(reader.u32()?.into()),
            b'l' | b'L' => integer(reader.u64()?.cast_signed()),
            b'f' => Value::Float(f32::from_bits(reader.u32()?)),
            b'd' => Value::Double(f64::from_bits(reader.u64()?)),
            b'D' => Value::Decimal(reader.u8()?, reader.u32()?),
            b'T' => Value::Time(reader.u64()?),
            b'S' => Value::Text(reader.long()?),
            b'x' => Value::Bytes(reader.long()?),
            b'A' => Value::Array(Array(reader.long()?)),
            b'F' => Value::Table(Table(reader.long()?)),
            _ => return Err(Malformed("a field has an unknown type")),
        })
    }

    /// Checks that the content of an array or a table is well-formed, and nested at most `depth` deep. Other values always pass.
    fn check(self, depth: usize) -> Result<(), Malformed> {
        let (mut reader, has_names) = match self {
            Value::Array(Array(bytes)) => (Reader(bytes), false),
            Value::Table(Table(bytes)) => (Reader(bytes), true),
            _ => return Ok(()),
        };
        let depth = depth.checked_sub(1).ok_or(Malformed("a table is nested more than 32 deep"))?;

        while !reader.0.is_empty() {
            if has_names {
                reader.short()?;
            }
            Value::read(&mut reader)?.check(depth)?;
        }
        Ok(())
    }

    /// Appends the type letter and the encoded value to `out`.
    fn write(self, out: &mut Vec<u8>) {
        let mut put = |letter: u8, bytes: &[u8]| {
            out.push(letter);
            match letter {
                b'S' | b'x' | b'A' | b'F' => put_long(out, bytes),
                _ => out.extend_from_slice(bytes),
            }
        };
        match self {
            Value::Void => put(b'V', &[]),
            Value::Bool(it) => put(b't', &[it.into()]),
            Value::Integer(it, letter @ (b'b' | b'B')) => put(letter, &it.to_be_bytes()[7..]),
            Value::Integer(it, letter @ (b's' | b'u')) => put(letter, &it.to_be_bytes()[6..]),
            Value::Integer(it, letter @ (b'I' | b'i')) => put(letter, &it.to_be_bytes()[4..]),
            Value::Integer(it, _) => put(b'l', &it.to_be_bytes()),
            Value::Float(it) => put(b'f', &it.to_be_bytes()),
            Value::Double(it) => put(b'd', &it.to_be_bytes()),
            Value::Decimal(places, it) => put(b'D', &[&[places][..], &it.to_be_bytes()].concat()),
            Value::Time(it) => put(b'T', &it.to_be_bytes()),
            Value::Text(it) => put(b'S', it),
            Value::Bytes(it) => put(b'x', it),
            Value::Array(it) => put(b'A', it.0),
            Value::Table(it) => put(b'F', it.0),
        }
    }
}

/// Clients choose any width for a number, so the width does not count.
impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (*self, *other) {
            (Value::Void, Value::Void) => true,
            (Value::Bool(one), Value::Bool(other)) => one == other,
            (Value::Integer(one, _), Value::Integer(other, _)) => one == other,
            (Value::Float(one), Value::Float(other)) => one.to_bits() == other.to_bits(),
            (Value::Double(one), Value::Double(other)) => one.to_bits() == other.to_bits(),
            (Value::Decimal(a, b), Value::Decimal(c, d)) => (a, b) == (c, d),
            (Value::Time(one), Value::Time(other)) => one == other,
            (Value::Text(one) | Value::Bytes(one), Value::Text(other) | Value::Bytes(other)) => {
                one == other
            }
            (Value::Array(one), Value::Array(other)) => one.eq(other),
            (Value::Table(one), Value::Table(other)) => Iterator::eq(one, other),
            _ => false,
        }
    }
}

impl<'a> Table<'a> {
    /// Checks the entries of a table, without the length before them.
    pub fn parse(bytes: &'a [u8]) -> Result<Table<'a>, Malformed> {
        Value::Table(Table(bytes)).check(DEPTH_MAX).map(|()| Table(bytes))
    }

    /// Reads a table with its length.
    pub fn read(reader: &mut Reader<'a>) -> Result<Table<'a>, Malformed> {
        Table::parse(reader.long()?)
    }

    /// The entries as they are encoded.
    #[must_use]
    pub fn encoded(self) -> &'a [u8] {
        self.0
    }

    /// The first value with this name.
    #[must_use]
    pub fn get(mut self, name: &str) -> Option<Value<'a>> {
        self.find(|(key, _)| *key == name.as_bytes()).map(|(_, value)| value)
    }

    /// The table sorted by name, with numbers of one width. Tables that mean the same are then equal.
    #[must_use]
    pub fn normalized(self) -> Vec<u8> {
        let mut entries: Vec<_> = self.collect();
        let mut table = TableBuilder::default();
        entries.sort_by_key(|it| it.0);
        entries.dedup_by_key(|it| it.0);
        for (name, value) in entries {
            table.put(name, value.as_integer().map_or(value, Value::long));
        }
        table.0
    }
}

impl<'a> Iterator for Table<'a> {
    type Item = (&'a [u8], Value<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let mut reader = Reader(self.0);
        let entry = (reader.short().ok()?, Value::read(&mut reader).ok()?);
        self.0 = reader.0;
        Some(entry)
    }
}

impl<'a> Iterator for Array<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let mut reader = Reader(self.0);
        let value = Value::read(&mut reader).ok()?;
        self.0 = reader.0;
        Some(value)
    }
}

impl TableBuilder {
    /// Adds an entry of a table. Only 255 bytes of its name count.
    pub fn put(&mut self, name: impl AsRef<[u8]>, value: Value<'_>) -> &mut TableBuilder {
        put_short(&mut self.0, name.as_ref());
        self.push(value)
    }

    /// Adds a value of an array.
    pub fn push(&mut self, value: Value<'_>) -> &mut TableBuilder {
        value.write(&mut self.0);
        self
    }

    /// What was added with [`TableBuilder::put`].
    #[must_use]
    pub fn table(&self) -> Table<'_> {
        Table(&self.0)
    }

    /// What was added with [`TableBuilder::push`].
    #[must_use]
    pub fn array(&self) -> Value<'_> {
        Value::Array(Array(&self.0))
    }
}

impl<'a> FromIterator<(&'a [u8], Value<'a>)> for TableBuilder {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], Value<'a>)>>(entries: I) -> TableBuilder {
        let mut table = TableBuilder::default();
        entries.into_iter().for_each(|(name, value)| _ = table.put(name, value));
        table
    }
}

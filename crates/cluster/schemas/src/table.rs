//! Payloads as rows with typed columns.

/// A top-level field. Every column can be null.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The field's name.
    pub name: String,
    /// Its type.
    pub kind: ColumnType,
}

/// The type of a column. Each names the variant of its cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// [`Cell::Boolean`].
    Boolean,
    /// [`Cell::Int`].
    Int,
    /// [`Cell::Long`].
    Long,
    /// [`Cell::Long`], with the bits of an unsigned number.
    UnsignedLong,
    /// [`Cell::Float`].
    Float,
    /// [`Cell::Double`].
    Double,
    /// [`Cell::Text`]: strings, and the symbols of enums.
    Text,
    /// [`Cell::Bytes`].
    Bytes,
    /// [`Cell::Int`]: days since 1970.
    Date,
    /// [`Cell::Long`]: milliseconds since 1970, UTC.
    TimestampMillis,
    /// [`Cell::Long`]: microseconds since 1970, UTC.
    TimestampMicros,
    /// [`Cell::Bytes`]: the unscaled number in two's complement, big-endian, of at most `precision` digits.
    Decimal {
        /// All digits, at most 38.
        precision: u8,
        /// The digits after the point.
        scale: u8,
    },
    /// [`Cell::Text`] that holds JSON: everything nested, and fields with several types.
    Json,
}

/// One field of one payload.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "`ColumnType` explains them")]
pub enum Cell {
    Null,
    Boolean(bool),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    Text(String),
    Bytes(Vec<u8>),
}

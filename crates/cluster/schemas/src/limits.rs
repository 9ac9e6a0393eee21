//! All limits on schemas and payloads.

#[cfg(test)]
mod tests;

/// The text of one schema. Confluent's registry takes about as much.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// A schema with all that it uses.
pub const BUNDLE_BYTES_MAX: usize = 4 << 20;
/// The nesting of a schema or a payload. It bounds all recursion.
pub const DEPTH_MAX: usize = 100;
/// The steps of one check against all versions: about a second.
pub const STEPS_MAX: usize = 5_000_000;
/// The breaks that one comparison reports.
pub const BREAKS_MAX: usize = 20;
/// The values in one decoded payload. Some take no bytes, such as the items of an Avro array of nulls.
pub const VALUES_MAX: usize = 1_000_000;
/// The values that even an empty payload may decode to: more than the fields of any one record.
pub const VALUES_FREE: usize = 1 << 16;
/// The further values for each byte of a payload. An empty Protobuf message of two bytes shows all its defaults.
pub const VALUES_PER_BYTE: usize = 64;
/// The bytes of names and symbols that count as one value.
pub const BYTES_PER_VALUE: usize = 64;
/// One encoded Avro payload. Defaults take no bytes in the JSON that it comes from.
pub const DECODED_BYTES_MAX: usize = 64 << 20;
/// The nesting of a walk through a schema. Unions and references add levels that a value does not have.
pub const WALK_DEPTH_MAX: usize = 3 * DEPTH_MAX;
/// All full names or addresses in a schema. Each repeats the namespace or the base around it.
pub const NAMES_BYTES_MAX: usize = 16 << 20;
/// The precision of an Avro decimal. Printing one takes quadratic time, so longer ones stay bytes.
pub const DECIMAL_DIGITS_MAX: usize = 300;
/// A name or a value that a message quotes.
pub const QUOTED_CHARS_MAX: usize = 80;
/// The nodes of a JSON schema with all that it uses. One takes up to a few KiB.
pub(crate) const NODES_MAX: usize = 100_000;

/// What the parsers of Protobuf get at most.
pub(crate) mod proto {
    /// A full name. The library stores one for each declaration.
    pub(crate) const NAME_BYTES_MAX: usize = 512;
    /// Messages, fields, enum values and so on, in a schema with its imports.
    pub(crate) const DECLARATIONS_MAX: usize = 50_000;
    /// As in `protoc`.
    pub(crate) const MESSAGE_DEPTH_MAX: usize = 31;
    /// Each part of an option's name nests a message.
    pub(crate) const OPTION_PARTS_MAX: usize = 16;
    /// The library's simple steps for a schema with its imports: less than a second.
    pub(crate) const WORK_MAX: usize = 100_000_000;
    /// Brackets of all kinds. The parser of option values recurses without a limit of its own.
    pub(crate) const NESTING_MAX: usize = 64;
    /// The parser copies the options of `extensions 1, 2, 3 [...]` for each range.
    pub(crate) const COPIED_BYTES_MAX: usize = 64 << 10;
}

/// The values that a payload of this size may decode to. Nulls and defaults take no bytes, so a limit that ignores the
/// size would let a record of four bytes take hundreds of MiB.
pub(crate) fn values_max(payload_bytes: usize) -> usize {
    payload_bytes
        .saturating_mul(VALUES_PER_BYTE)
        .saturating_add(VALUES_FREE)
        .min(VALUES_MAX)
}

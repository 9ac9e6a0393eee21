//! Sets of JSON types, with one bit for each type.

/// A set of JSON types, one bit for each.
pub(super) type TypeSet = u8;

pub(super) const NULL: TypeSet = 1;

pub(super) const BOOLEAN: TypeSet = 2;

pub(super) const INTEGER: TypeSet = 4;

pub(super) const FRACTION: TypeSet = 8;

pub(super) const NUMBER: TypeSet = INTEGER | FRACTION;

pub(super) const STRING: TypeSet = 16;

pub(super) const ARRAY: TypeSet = 32;

pub(super) const OBJECT: TypeSet = 64;

pub(super) const ALL_TYPES: TypeSet = 127;

pub(super) const TYPE_NAMES: [(&str, TypeSet); 7] = [
    ("object", OBJECT),
    ("array", ARRAY),
    ("string", STRING),
    ("number", NUMBER),
    ("integer", INTEGER),
    ("boolean", BOOLEAN),
    ("null", NULL),
];

/// Names a set of types for a message, such as `string or null`.
pub(super) fn describe_types(types: TypeSet) -> String {
    // `number` includes `integer`, so only one of them is named.
    let types = if types & FRACTION == 0 {
        types
    } else {
        types | NUMBER
    };
    let is_named = |bits| types & bits == bits && (bits != INTEGER || types & FRACTION == 0);
    match types {
        0 => "nothing".to_owned(),
        ALL_TYPES => "any type".to_owned(),
        _ => Vec::from_iter(
            TYPE_NAMES
                .iter()
                .filter(|&&(_, bits)| is_named(bits))
                .map(|&(name, _)| name),
        )
        .join(" or "),
    }
}

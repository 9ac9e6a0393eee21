//! Sets of JSON types, with one bit for each type.

/// A set of JSON types, one bit for each.
pub(super) type Types = u8;

pub(super) const NULL: Types = 1;

pub(super) const BOOLEAN: Types = 2;

pub(super) const INTEGER: Types = 4;

pub(super) const FRACTION: Types = 8;

pub(super) const NUMBER: Types = INTEGER | FRACTION;

pub(super) const STRING: Types = 16;

pub(super) const ARRAY: Types = 32;

pub(super) const OBJECT: Types = 64;

pub(super) const ALL_TYPES: Types = 127;

pub(super) const TYPE_NAMES: [(&str, Types); 7] = [
    ("object", OBJECT),
    ("array", ARRAY),
    ("string", STRING),
    ("number", NUMBER),
    ("integer", INTEGER),
    ("boolean", BOOLEAN),
    ("null", NULL),
];

/// Names a set of types for a message, such as `string or null`.
pub(super) fn type_words(types: Types) -> String {
    let types = if types & FRACTION == 0 { types } else { types | NUMBER };
    let is_named = |bits| types & bits == bits && (bits != INTEGER || types & FRACTION == 0);
    match types {
        0 => "nothing".to_owned(),
        ALL_TYPES => "any type".to_owned(),
        _ => Vec::from_iter(TYPE_NAMES.iter().filter(|it| is_named(it.1)).map(|it| it.0))
            .join(" or "),
    }
}

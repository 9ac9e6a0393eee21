//! The rules for topic names.
//!
//! A name becomes part of a directory name and, with `.` replaced by `_`, of metric names. That
//! explains the allowed characters, the length limit, and the rule that two names may not differ
//! only in `.` and `_`.

use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::limits::TOPIC_NAME_CHARS_MAX;

/// Checks whether `name` is a valid topic name, regardless of existing topics.
pub fn check_topic_name(name: &str) -> Result<(), ControllerError> {
    let reject = |reason: String| {
        // The name may be of any length, so the error has only its beginning.
        Err(ControllerError::InvalidTopicName {
            name: name.chars().take(300).collect(),
            reason,
        })
    };
    match name {
        "" => reject("the empty string is not allowed".to_owned()),
        "." | ".." => reject(format!("'{name}' is not allowed")),
        _ if name.len() > TOPIC_NAME_CHARS_MAX => reject(format!(
            "the length of {} is longer than the max allowed length {TOPIC_NAME_CHARS_MAX}",
            name.len()
        )),
        _ if !name.bytes().all(is_allowed) => reject(format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
        )),
        _ => Ok(()),
    }
}

fn is_allowed(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

/// Finds an existing topic whose name differs from `name` only in `.` and `_`.
pub(crate) fn find_colliding_topic<'a>(image: &'a Image, name: &str) -> Option<&'a str> {
    if !name.contains(['.', '_']) {
        return None;
    }
    image
        .topic_names()
        .find(|other| *other != name && same_but_for_dots(other, name))
}

/// Whether two names are equal after replacing `.` with `_`.
pub(crate) fn same_but_for_dots(left: &str, right: &str) -> bool {
    let fold = |byte: u8| if byte == b'.' { b'_' } else { byte };
    left.len() == right.len() && left.bytes().map(fold).eq(right.bytes().map(fold))
}

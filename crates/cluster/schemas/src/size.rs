//! Rejects a schema whose text is too large, as it is submitted, stored or printed.

use registry::Import;

use crate::limits::{BUNDLE_BYTES_MAX, TEXT_BYTES_MAX};
use crate::outcomes::InvalidSchema;

/// Checks the size of a schema's stored text. That can be longer than the submitted one, and it
/// must parse again.
pub(crate) fn check_stored(text: &str) -> Result<(), InvalidSchema> {
    check_size(text, &[])
}

/// Fails if a schema's text is too large, alone or together with its imports.
pub(crate) fn check_size(text: &str, imports: &[Import]) -> Result<(), InvalidSchema> {
    let total_bytes = text.len()
        + imports
            .iter()
            .map(|import| import.text.len())
            .sum::<usize>();
    if text.len() > TEXT_BYTES_MAX {
        return Err(InvalidSchema(format!(
            "it has {} bytes, and the limit is {TEXT_BYTES_MAX}",
            text.len()
        )));
    }

    if total_bytes > BUNDLE_BYTES_MAX {
        return Err(InvalidSchema(format!(
            "it has {total_bytes} bytes with its references, and the limit is {BUNDLE_BYTES_MAX}"
        )));
    }
    Ok(())
}

/// Checks the length of a printed schema. Full names can make it far longer than the input.
pub(crate) fn check_printed_length(bytes: usize) -> Result<(), InvalidSchema> {
    if bytes > BUNDLE_BYTES_MAX {
        return Err(InvalidSchema(format!(
            "it has more than {BUNDLE_BYTES_MAX} bytes with all names in full"
        )));
    }
    Ok(())
}

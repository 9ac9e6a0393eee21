//! What the imports from other brokers share: reading a person's file, and asking before anything
//! changes.

use std::io::Read;
use std::path::Path;

use clap::Args;

use crate::failure::Failure;
use crate::output;

/// The largest file. One request has to hold it.
const FILE_BYTES_MAX: u64 = 64 << 20;
pub(super) const DRY_RUN_NOTICE: &str = "this was a dry run, so nothing was changed\n";

#[derive(Args, Debug)]
pub(crate) struct ImportConsent {
    /// Do not ask for confirmation at a terminal if something cannot be imported.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Show what cannot be imported, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}

/// What to do with invalid UTF-8 in a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidUtf8 {
    #[cfg_attr(
        not(any(feature = "amqp", feature = "stomp")),
        allow(dead_code, reason = "only AMQP's import is strict")
    )]
    Reject,
    /// Replaces it with U+FFFD.
    #[cfg_attr(
        not(feature = "mqtt"),
        allow(dead_code, reason = "only Mosquitto's import is lenient")
    )]
    Replace,
}

/// Decodes UTF-8 or UTF-16, and removes a byte order mark. Editors add that mark, and PowerShell
/// saves as UTF-16. Returns `None` for invalid text that is not to be replaced.
fn decode_utf8_or_utf16(bytes: &[u8], invalid_utf8: InvalidUtf8) -> Option<String> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    let may_replace = invalid_utf8 == InvalidUtf8::Replace && encoding == encoding_rs::UTF_8;
    (!has_errors || may_replace).then(|| text.into_owned())
}

/// Reads the text of a file to import, or of standard input for `-`. Accepts UTF-8 and UTF-16, up
/// to 64 MiB.
#[expect(
    clippy::disallowed_methods,
    reason = "a person's file is no part of the broker's disk"
)]
pub(super) fn read_text_file(file: &Path, invalid_utf8: InvalidUtf8) -> Result<String, Failure> {
    let unusable =
        |reason: &dyn std::fmt::Display| Failure::usage(format!("{}: {reason}", file.display()));
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file).map_err(|error| unusable(&error))?)
    };

    let mut bytes = Vec::new();
    let length = source
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| unusable(&error))?;
    if length as u64 > FILE_BYTES_MAX {
        return Err(unusable(&"the file is larger than 64 MiB; split it"));
    }
    decode_utf8_or_utf16(&bytes, invalid_utf8)
        .ok_or_else(|| unusable(&"the file is neither UTF-8 nor UTF-16"))
}

/// Prints `notes` on what an import leaves out, and returns whether to import, which is false for a
/// dry run. If there are notes, a user at a terminal is asked, and a no is a failure. A script,
/// which has no terminal, goes on.
pub(super) fn confirm_import(
    consent: &ImportConsent,
    notes: impl Iterator<Item = String>,
) -> Result<bool, Failure> {
    let mut has_notes = false;
    for note in notes {
        eprintln!("note: {}", output::escape_control_chars(&note));
        has_notes = true;
    }
    let needs_prompt = has_notes && !consent.yes && !consent.dry_run;
    if needs_prompt && crate::verbs::prompt_yes_no("Import the rest?")? == Some(false) {
        return Err(Failure::failed("nothing was changed"));
    }
    Ok(!consent.dry_run)
}

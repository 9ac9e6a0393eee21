//! What the imports from other brokers share: reading a person's file, and asking before anything changes.

use std::io::Read;
use std::path::Path;

use clap::Args;

use crate::failure::Failure;
use crate::output;

/// The largest file. One request has to hold it.
const FILE_BYTES_MAX: u64 = 64 << 20;
pub(super) const DRY_RUN: &str = "this was a dry run, so nothing was changed\n";

#[derive(Args, Debug)]
pub(crate) struct ImportConsent {
    /// Do not ask for confirmation at a terminal if something cannot be imported.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Show what cannot be imported, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}

/// Decodes UTF-8 or UTF-16, without a byte order mark. Editors add that mark, and PowerShell saves as UTF-16. `None` for invalid text,
/// but with `is_lossy`, U+FFFD replaces invalid UTF-8.
fn text_of(bytes: &[u8], is_lossy: bool) -> Option<String> {
    let (text, encoding, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    (!is_damaged || (is_lossy && encoding == encoding_rs::UTF_8)).then(|| text.into_owned())
}

/// The text of a file, or of standard input for `-`. With `is_lossy`, U+FFFD replaces invalid UTF-8.
#[expect(clippy::disallowed_methods, reason = "a person's file is no part of the broker's disk")]
pub(super) fn read(file: &Path, is_lossy: bool) -> Result<String, Failure> {
    let unusable =
        |why: &dyn std::fmt::Display| Failure::usage(format!("{}: {why}", file.display()));
    let source: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file).map_err(|it| unusable(&it))?)
    };

    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|it| unusable(&it))? as u64
        > FILE_BYTES_MAX
    {
        return Err(unusable(&"the file is larger than 64 MiB; split it"));
    }
    text_of(&bytes, is_lossy).ok_or_else(|| unusable(&"the file is neither UTF-8 nor UTF-16"))
}

/// Prints `notes` on what an import leaves out, and returns whether to import, which is false for a dry run. If there are notes, a user
/// at a terminal is asked, and a no is a failure. A script goes on.
pub(super) fn may_begin(
    consent: &ImportConsent,
    notes: impl Iterator<Item = String>,
) -> Result<bool, Failure> {
    let count = notes.inspect(|it| eprintln!("note: {}", output::harmless(it))).count();
    if count > 0
        && !consent.yes
        && !consent.dry_run
        && crate::verbs::agrees("Import the rest?")? == Some(false)
    {
        return Err(Failure::failed("nothing was changed"));
    }
    Ok(!consent.dry_run)
}

//! The files of one log: the current one, and those that rotation has made of it in the same
//! directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use env::disk::Disk;

use super::content::{COMPRESSED_SUFFIXES, Generation, LogFile};

/// Opens the files of a text log, oldest first: the rotated ones beside it, and beside its target
/// if it is a symbolic link. The current file is the last, if there is one. Skips rotated files
/// that it may not read.
pub(crate) fn open_log_files(disk: &dyn Disk, log_path: &Path) -> io::Result<Vec<LogFile>> {
    // The current file is opened first. A rotation in between then shows the same file twice
    // instead of never.
    let current = LogFile::open(disk, log_path, Generation::Current)?;
    let mut files = Vec::new();
    let target = log_path
        .canonicalize()
        .ok()
        .filter(|target| target != log_path);
    for log_path in target.iter().map(AsRef::as_ref).chain([log_path]) {
        let name = log_path.file_name().unwrap_or_default().to_string_lossy();
        let entries = match disk.read_dir(log_path.parent().unwrap_or(log_path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries
            .iter()
            .filter(|entry| !entry.is_dir && is_rotated(&name, &entry.name))
        {
            match LogFile::open(
                disk,
                &log_path.with_file_name(&entry.name),
                Generation::Rotated,
            ) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                opened => files.extend(opened?),
            }
        }
    }

    files.sort_by_key(|file| (file.modified_ms, file.id.born_ns));
    files.retain(|file| current.as_ref().is_none_or(|current| current.id != file.id));
    files.extend(current);
    Ok(files)
}

/// Whether `name` is that of a rotated file of the log `log_name`, with a number or a date:
/// `app.log.1`, `app.log-20260131.gz`, `app.2026-01-31.log`.
fn is_rotated(log_name: &str, name: &str) -> bool {
    let name = COMPRESSED_SUFFIXES
        .iter()
        .find_map(|suffix| name.strip_suffix(suffix))
        .unwrap_or(name);
    let is_number_or_date = |text: &str| {
        text.starts_with(['.', '-', '_'])
            && text.contains(|symbol: char| symbol.is_ascii_digit())
            && text
                .chars()
                .all(|symbol| symbol.is_ascii_digit() || ".-_:TZ".contains(symbol))
    };
    let infix_before_extension = || {
        let (stem, extension) = log_name.split_at(log_name.rfind('.')?);
        // `worker-2.log` is more likely another log than an old `worker.log`.
        let infix = name.strip_prefix(stem)?.strip_suffix(extension)?;
        (infix.starts_with('.') || infix.len() > "-YYMMDD".len()).then_some(infix)
    };
    name.strip_prefix(log_name)
        .is_some_and(|suffix| suffix == ".old" || is_number_or_date(suffix))
        || infix_before_extension().is_some_and(is_number_or_date)
}

#[cfg(test)]
mod tests {
    use super::is_rotated;

    #[test]
    fn other_logs_are_not_taken_for_rotated_files() {
        for name in [
            "app.log.1",
            "app.log-20260131.gz",
            "app.1.log",
            "app-2026-01-31T12-00-00.000.log",
        ] {
            assert!(is_rotated("app.log", name), "{name}");
        }
        for name in [
            "app.log",
            "app-2.log",
            "app-error.log",
            "app.log.json",
            "app.log2",
            "api.log.1",
        ] {
            assert!(!is_rotated("app.log", name), "{name}");
        }
    }
}

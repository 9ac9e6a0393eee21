//! The files of one log: the current one, and those that rotation has made of it in the same directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use env::disk::Disk;

use super::content::{COMPRESSED, LogFile};

/// The files of a log, oldest first. The current one is the last, if there is one.
pub(crate) fn list(disk: &dyn Disk, log: &Path) -> io::Result<Vec<LogFile>> {
    let is_current = true;
    // The current file is opened first. A rotation in between then shows the same file twice instead of never.
    let current = LogFile::open(disk, log, is_current)?;
    let mut files = Vec::new();
    let target = log.canonicalize().ok().filter(|it| it != log);
    for log in target.iter().map(AsRef::as_ref).chain([log]) {
        let name = log.file_name().unwrap_or_default().to_string_lossy();
        let entries = match disk.read_dir(log.parent().unwrap_or(log)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries.iter().filter(|it| !it.is_dir && is_rotated(&name, &it.name)) {
            let is_current = false;
            match LogFile::open(disk, &log.with_file_name(&entry.name), is_current) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                opened => files.extend(opened?),
            }
        }
    }

    files.sort_by_key(|it| (it.modified_ms, it.id.born_ns));
    files.retain(|it| current.as_ref().is_none_or(|current| current.id != it.id));
    files.extend(current);
    Ok(files)
}

/// Whether a name is that of the log with a number or a date: `app.log.1`, `app.log-20260131.gz`, `app.2026-01-31.log`.
fn is_rotated(log: &str, name: &str) -> bool {
    let name = COMPRESSED.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(name);
    let is_stamp = |it: &str| {
        it.starts_with(['.', '-', '_'])
            && it.contains(|it: char| it.is_ascii_digit())
            && it.chars().all(|it| it.is_ascii_digit() || ".-_:TZ".contains(it))
    };
    let inside = || {
        let (stem, extension) = log.split_at(log.rfind('.')?);
        // `worker-2.log` is more likely another log than an old `worker.log`.
        let stamp = name.strip_prefix(stem)?.strip_suffix(extension)?;
        (stamp.starts_with('.') || stamp.len() > "-YYMMDD".len()).then_some(stamp)
    };
    name.strip_prefix(log).is_some_and(|it| it == ".old" || is_stamp(it))
        || inside().is_some_and(is_stamp)
}

#[cfg(test)]
mod tests {
    use super::is_rotated;

    #[test]
    fn other_logs_are_not_taken_for_rotated_files() {
        for name in
            ["app.log.1", "app.log-20260131.gz", "app.1.log", "app-2026-01-31T12-00-00.000.log"]
        {
            assert!(is_rotated("app.log", name), "{name}");
        }
        for name in
            ["app.log", "app-2.log", "app-error.log", "app.log.json", "app.log2", "api.log.1"]
        {
            assert!(!is_rotated("app.log", name), "{name}");
        }
    }
}

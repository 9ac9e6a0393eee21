//! The files of one log: the current one, and those that rotation has made of it in the same directory.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use env::File;
use env::disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

const COMPRESSED: [&str; 5] = [".gz", ".zst", ".xz", ".bz2", ".zip"];

/// An open file of the log.
#[derive(Clone)]
pub(super) struct LogFile {
    pub file: Arc<dyn File>,
    pub name: String,
    pub inode: u64,
    /// When it was created. Where the file system does not know that, when it was last written.
    born_ns: i128,
}

/// Which rotated files are done: all older ones, and these of the same age.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Done {
    born_ns: i128,
    inodes: Vec<u64>,
}

impl Done {
    pub fn has(&self, file: &LogFile) -> bool {
        file.born_ns < self.born_ns
            || (file.born_ns == self.born_ns && self.inodes.contains(&file.inode))
    }

    pub fn add(&mut self, file: &LogFile) {
        if file.born_ns > self.born_ns {
            *self = Done { born_ns: file.born_ns, inodes: Vec::new() };
        }
        if !self.has(file) {
            self.inodes.push(file.inode);
        }
    }
}

impl LogFile {
    /// `None` if there is no such file.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Option<LogFile>> {
        // Opening a pipe would wait for its writer.
        if disk.exists(path) && !path.is_file() && path.exists() {
            return Err(io::Error::other("it is not a regular file"));
        }
        match disk.open(path, OpenMode::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => LogFile::of(opened?, name_of(path)).map(Some),
        }
    }

    pub fn of(file: Arc<dyn File>, name: String) -> io::Result<LogFile> {
        let inode = rustix::fs::fstat(file.fd().ok_or(ErrorKind::Unsupported)?)?.st_ino;
        let born_ns = file.born_ns().unwrap_or(i128::from(file.modified_ms()?) * 1_000_000);
        Ok(LogFile { file, name, inode, born_ns })
    }

    pub fn is_compressed(&self) -> bool {
        COMPRESSED.iter().any(|ending| self.name.ends_with(ending))
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The rotated files of a log that are not done, oldest first.
pub(super) fn rotated(disk: &dyn Disk, log: &Path, done: &Done) -> io::Result<Vec<LogFile>> {
    let (name, mut files) = (name_of(log), Vec::new());
    for entry in disk.read_dir(log.parent().unwrap_or(log))? {
        if !entry.is_dir && is_rotated(&name, &entry.name) {
            match LogFile::open(disk, &log.with_file_name(&entry.name)) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                opened => files.extend(opened?.filter(|it| !done.has(it))),
            }
        }
    }
    files.sort_by_key(|it| it.born_ns);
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

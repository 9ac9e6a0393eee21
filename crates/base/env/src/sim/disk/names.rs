//! The names on a simulated disk: the current names, the durable names, and the changes in between.
//! Each change becomes durable when its directory is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::crash_random::CrashRandom;
use crate::disk::DirEntry;

/// Identifies the content of a file. An open file keeps it after its name has been deleted.
pub(super) type Inode = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    File(Inode),
    Dir,
}

#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Create(PathBuf, Entry),
    Rename(PathBuf, PathBuf),
    /// Removes a file, or a directory with everything in it.
    Remove(PathBuf),
}

impl NameChange {
    fn changes_entry_of(&self, dir: &Path) -> bool {
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path) => is_direct_child(path, dir),
            NameChange::Rename(from, to) => is_direct_child(from, dir) || is_direct_child(to, dir),
        }
    }
}

impl NameChange {
    /// Whether all paths of this creation, removal or rename lie below `dir`, at any depth.
    fn is_below(&self, dir: &Path) -> bool {
        let dir = dir.as_os_str().as_encoded_bytes();
        let dir = dir.strip_suffix(b"/").unwrap_or(dir);
        let is_below_dir = |path: &PathBuf| {
            matches!(
                path.as_os_str().as_encoded_bytes().strip_prefix(dir),
                Some([b'/', _, ..])
            )
        };
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path) => is_below_dir(path),
            NameChange::Rename(from, to) => is_below_dir(from) && is_below_dir(to),
        }
    }

    /// Updates the paths of this creation, removal or rename after their directory `from` was
    /// renamed to `to`.
    fn rebase_paths(&mut self, from: &Path, to: &Path) {
        let rebase = |path: &mut PathBuf| {
            if let Ok(relative) = path.strip_prefix(from) {
                *path = to.join(relative);
            }
        };
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path) => rebase(path),
            NameChange::Rename(source, target) => {
                rebase(source);
                rebase(target);
            }
        }
    }
}

/// Paths are compared as bytes, because comparing `Path`s would parse them each time. The entries
/// below a directory come after it and are contiguous.
type PathTable = BTreeMap<OsString, Entry>;

/// The prefix of all paths inside a directory.
fn dir_prefix(dir: &Path) -> OsString {
    let mut prefix = dir.as_os_str().to_owned();
    if dir.parent().is_some() {
        prefix.push("/");
    }
    prefix
}

fn is_direct_child(path: &Path, dir: &Path) -> bool {
    let path = path.as_os_str().as_encoded_bytes();
    let dir = dir.as_os_str().as_encoded_bytes();
    let dir = dir.strip_suffix(b"/").unwrap_or(dir);
    path.iter()
        .rposition(|byte| *byte == b'/')
        .and_then(|end| path.get(..end))
        == Some(dir)
}

/// All names on the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace {
    current: PathTable,
    durable: PathTable,
    /// The unsynced changes with their numbers.
    unsynced: Vec<(u64, NameChange)>,
    change_count: u64,
}

/// Removes `path` and everything below it from the table, and returns the removed entries.
fn take_tree(table: &mut PathTable, path: &Path) -> PathTable {
    // Most entries are files, which contain nothing.
    if let Some(Entry::File(_)) = table.get(path.as_os_str()) {
        return table.remove_entry(path.as_os_str()).into_iter().collect();
    }
    let prefix = dir_prefix(path);
    let is_below = |name: &OsString| {
        name.as_encoded_bytes()
            .starts_with(prefix.as_encoded_bytes())
    };

    // The range also has siblings such as `dir.tmp`, which sort between `dir` and `dir/`.
    let start = path.as_os_str().to_owned();
    let mut end = prefix.clone();
    end.push(char::MAX.encode_utf8(&mut [0; 4]));
    table
        .extract_if(start..end, |name, _| {
            name == path.as_os_str() || is_below(name)
        })
        .collect()
}

/// Applies a creation, removal or rename to a table of paths. A rename moves everything below its
/// source, and replaces whatever is at its target.
fn apply_change(table: &mut PathTable, change: &NameChange) {
    match change {
        NameChange::Create(path, entry) => {
            table.insert(path.clone().into_os_string(), *entry);
        }
        NameChange::Remove(path) => {
            take_tree(table, path);
        }
        NameChange::Rename(from, to) => {
            let moved = take_tree(table, from);
            // After a simulated crash, the source may never have become durable. The target then
            // stays.
            if !moved.is_empty() {
                take_tree(table, to);
            }
            for (name, entry) in moved {
                let relative = Path::new(&name)
                    .strip_prefix(from)
                    .unwrap_or(Path::new(&name));
                let renamed = if relative.as_os_str().is_empty() {
                    to.clone()
                } else {
                    to.join(relative)
                };
                table.insert(renamed.into_os_string(), entry);
            }
        }
    }
}

impl Namespace {
    pub fn get(&self, path: &Path) -> Option<Entry> {
        self.current.get(path.as_os_str()).copied()
    }

    /// The files that currently have a name.
    pub fn inodes(&self) -> BTreeSet<Inode> {
        let inode = |entry: &Entry| match entry {
            Entry::File(inode) => Some(*inode),
            Entry::Dir => None,
        };
        self.current.values().filter_map(inode).collect()
    }

    pub fn check_dir(&self, path: &Path) -> io::Result<()> {
        match self.get(path) {
            Some(Entry::Dir) => Ok(()),
            Some(Entry::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None if path.parent().is_none() => Ok(()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    pub fn check_parent(&self, path: &Path) -> io::Result<()> {
        path.parent()
            .map_or(Ok(()), |parent| self.check_dir(parent))
    }

    /// Applies a creation, removal or rename to the current names, and remembers it as not yet
    /// synced.
    pub fn apply(&mut self, name_change: NameChange) {
        apply_change(&mut self.current, &name_change);
        // Unsynced changes inside a directory are moved or deleted with it.
        match &name_change {
            NameChange::Remove(dir) => {
                self.unsynced.retain(|(_, change)| !change.is_below(dir));
            }
            NameChange::Rename(from, to) => {
                let pending = self.unsynced.iter_mut().map(|(_, change)| change);
                for change in pending.filter(|change| change.is_below(from)) {
                    change.rebase_paths(from, to);
                }
            }
            NameChange::Create(..) => {}
        }

        self.unsynced.push((self.change_count, name_change));
        self.change_count += 1;
    }

    /// The number of changes so far. A sync that starts now covers exactly these.
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Makes the changes in `dir` durable, as far as they are among the first `change_count`.
    pub fn sync(&mut self, dir: &Path, change_count: u64) {
        let is_covered = |(sequence, change): &mut (u64, NameChange)| {
            *sequence < change_count && change.changes_entry_of(dir)
        };
        for (_, synced) in self.unsynced.extract_if(.., is_covered) {
            apply_change(&mut self.durable, &synced);
        }
    }

    /// Makes the first `change_count` changes durable, in all directories.
    pub fn sync_all(&mut self, change_count: u64) {
        for (_, synced) in self
            .unsynced
            .extract_if(.., |(sequence, _)| *sequence < change_count)
        {
            apply_change(&mut self.durable, &synced);
        }
    }

    /// Lists the files and directories directly inside `dir`.
    pub fn children(&self, dir: &Path) -> Vec<DirEntry> {
        let prefix = dir_prefix(dir);
        let start = prefix.as_encoded_bytes();
        self.current
            .range(prefix.clone()..)
            .map_while(|(path, entry)| Some((path.as_encoded_bytes().strip_prefix(start)?, entry)))
            .filter(|(name, _)| !name.is_empty() && !name.contains(&b'/'))
            .map(|(name, entry)| {
                let name = String::from_utf8_lossy(name).into_owned();
                DirEntry {
                    name,
                    is_dir: *entry == Entry::Dir,
                }
            })
            .collect()
    }

    /// Simulates a power loss for the directory entries. Without `rng`, all unsynced creations,
    /// removals and renames are lost. With it, each one is kept or lost at random.
    pub fn crash(&mut self, rng: Option<&mut CrashRandom>) {
        let unsynced = std::mem::take(&mut self.unsynced);
        if let Some(rng) = rng {
            for (_, name_change) in unsynced {
                if rng.next_bool() {
                    apply_change(&mut self.durable, &name_change);
                }
            }
        }

        // Drop everything whose directory does not exist.
        let mut reachable = PathTable::new();
        for (path, entry) in std::mem::take(&mut self.durable) {
            let parent = Path::new(&path).parent().unwrap_or(Path::new("/"));
            let is_in_root = parent.parent().is_none();
            if is_in_root || reachable.get(parent.as_os_str()) == Some(&Entry::Dir) {
                reachable.insert(path, entry);
            }
        }

        self.current.clone_from(&reachable);
        self.durable = reachable;
    }
}

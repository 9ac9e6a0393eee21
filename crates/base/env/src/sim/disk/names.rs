//! The names on a simulated disk: the current names, the durable names, and the changes in between.
//! Each change becomes durable when its directory is synced.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::dice::CrashRandom;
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
    fn belongs_to(&self, dir: &Path) -> bool {
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path) => is_in(path, dir),
            NameChange::Rename(from, to) => is_in(from, dir) || is_in(to, dir),
        }
    }
}

impl NameChange {
    fn is_inside(&self, dir: &Path) -> bool {
        let dir = dir.as_os_str().as_encoded_bytes();
        let dir = dir.strip_suffix(b"/").unwrap_or(dir);
        let inside = |path: &PathBuf| {
            matches!(path.as_os_str().as_encoded_bytes().strip_prefix(dir), Some([b'/', _, ..]))
        };
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path) => inside(path),
            NameChange::Rename(from, to) => inside(from) && inside(to),
        }
    }

    /// Updates the paths of this change after their directory `from` was renamed to `to`.
    fn move_inside(&mut self, from: &Path, to: &Path) {
        let moved = |path: &mut PathBuf| {
            if let Ok(inside) = path.strip_prefix(from) {
                *path = to.join(inside);
            }
        };
        match self {
            NameChange::Create(path, _) | NameChange::Remove(path) => moved(path),
            NameChange::Rename(before, after) => {
                moved(before);
                moved(after);
            }
        }
    }
}

/// Paths are compared as bytes, because comparing `Path`s would parse them each time. The entries
/// below a directory come after it and are contiguous.
type Table = BTreeMap<OsString, Entry>;

/// The prefix of all paths inside a directory.
fn inside(dir: &Path) -> OsString {
    let mut start = dir.as_os_str().to_owned();
    if dir.parent().is_some() {
        start.push("/");
    }
    start
}

fn is_in(path: &Path, dir: &Path) -> bool {
    let path = path.as_os_str().as_encoded_bytes();
    let dir = dir.as_os_str().as_encoded_bytes();
    let dir = dir.strip_suffix(b"/").unwrap_or(dir);
    path.iter().rposition(|byte| *byte == b'/').and_then(|end| path.get(..end)) == Some(dir)
}

/// All names on the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    now: Table,
    durable: Table,
    /// The unsynced changes with their numbers.
    unsynced: Vec<(u64, NameChange)>,
    changes: u64,
}

/// Removes `path` and everything below it from the table, and returns the removed entries.
fn take_tree(table: &mut Table, path: &Path) -> Table {
    // Most entries are files, which contain nothing.
    if let Some(Entry::File(_)) = table.get(path.as_os_str()) {
        return table.remove_entry(path.as_os_str()).into_iter().collect();
    }
    let inside = inside(path);
    let is_inside =
        |name: &OsString| name.as_encoded_bytes().starts_with(inside.as_encoded_bytes());
    let from = path.as_os_str().to_owned();
    let mut end = inside.clone();
    end.push(char::MAX.encode_utf8(&mut [0; 4]));
    table.extract_if(from..end, |name, _| name == path.as_os_str() || is_inside(name)).collect()
}

/// Applies a change of names to the table. A rename replaces whatever is at its target.
fn change(table: &mut Table, change: &NameChange) {
    match change {
        NameChange::Create(path, entry) => {
            table.insert(path.clone().into_os_string(), *entry);
        }
        NameChange::Remove(path) => {
            take_tree(table, path);
        }
        NameChange::Rename(from, to) => {
            let moved = take_tree(table, from);
            if !moved.is_empty() {
                take_tree(table, to);
            }
            for (name, entry) in moved {
                let inside = Path::new(&name).strip_prefix(from).unwrap_or(Path::new(&name));
                let renamed =
                    if inside.as_os_str().is_empty() { to.clone() } else { to.join(inside) };
                table.insert(renamed.into_os_string(), entry);
            }
        }
    }
}

impl Names {
    pub fn get(&self, path: &Path) -> Option<Entry> {
        self.now.get(path.as_os_str()).copied()
    }

    /// The files that currently have a name.
    pub fn inodes(&self) -> BTreeSet<Inode> {
        let inode = |entry: &Entry| match entry {
            Entry::File(inode) => Some(*inode),
            Entry::Dir => None,
        };
        self.now.values().filter_map(inode).collect()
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
        path.parent().map_or(Ok(()), |parent| self.check_dir(parent))
    }

    /// Applies a creation, removal or rename to the current names, and remembers it as not yet synced.
    pub fn apply(&mut self, name_change: NameChange) {
        change(&mut self.now, &name_change);
        // Unsynced changes inside a directory are moved or deleted with it.
        match &name_change {
            NameChange::Remove(dir) => {
                self.unsynced.retain(|(_, change)| !change.is_inside(dir));
            }
            NameChange::Rename(from, to) => {
                let inside = self.unsynced.iter_mut().map(|(_, change)| change);
                for change in inside.filter(|change| change.is_inside(from)) {
                    change.move_inside(from, to);
                }
            }
            NameChange::Create(..) => {}
        }

        self.unsynced.push((self.changes, name_change));
        self.changes += 1;
    }

    /// The number of changes so far. A sync that starts now covers exactly these.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Makes the changes in `dir` durable, as far as they are among the first `changes`.
    pub fn sync(&mut self, dir: &Path, changes: u64) {
        let due = |(n, change): &mut (u64, NameChange)| *n < changes && change.belongs_to(dir);
        for (_, synced) in self.unsynced.extract_if(.., due) {
            change(&mut self.durable, &synced);
        }
    }

    /// Makes the first `changes` changes durable, in all directories.
    pub fn sync_all(&mut self, changes: u64) {
        for (_, synced) in self.unsynced.extract_if(.., |(n, _)| *n < changes) {
            change(&mut self.durable, &synced);
        }
    }

    /// Lists the files and directories directly inside `dir`.
    pub fn children(&self, dir: &Path) -> Vec<DirEntry> {
        let inside = inside(dir);
        let start = inside.as_encoded_bytes();
        self.now
            .range(inside.clone()..)
            .map_while(|(path, entry)| Some((path.as_encoded_bytes().strip_prefix(start)?, entry)))
            .filter(|(name, _)| !name.is_empty() && !name.contains(&b'/'))
            .map(|(name, entry)| {
                let name = String::from_utf8_lossy(name).into_owned();
                DirEntry { name, is_dir: *entry == Entry::Dir }
            })
            .collect()
    }

    /// Simulates a crash. Without `dice`, loses all unsynced changes of names. With them, keeps or loses each one at random.
    pub fn crash(&mut self, dice: Option<&mut CrashRandom>) {
        let unsynced = std::mem::take(&mut self.unsynced);
        if let Some(dice) = dice {
            for (_, kept) in unsynced {
                if dice.coin() {
                    change(&mut self.durable, &kept);
                }
            }
        }

        // Drop everything whose directory does not exist.
        let mut reachable = Table::new();
        for (path, entry) in std::mem::take(&mut self.durable) {
            let parent = Path::new(&path).parent().unwrap_or(Path::new("/"));
            let rooted = parent.parent().is_none();
            if rooted || reachable.get(parent.as_os_str()) == Some(&Entry::Dir) {
                reachable.insert(path, entry);
            }
        }

        self.now.clone_from(&reachable);
        self.durable = reachable;
    }
}

//! The audit log: logins, refusals and changes, one JSON object on each line.
//!
//! Callers never wait for the disk. Lines collect in memory, and a blocking thread appends them. A line that is dropped is counted, and the
//! next line has that count in `lost`. A loss of power may take the last lines.
//!
//! Lock order: `writing`, then `pending`.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use env::Env;
use env::disk::OpenMode;
use parking_lot::Mutex;
use serde_json::json;

use crate::caller::Caller;
use crate::limits::{
    AUDIT_FILE_BYTES, AUDIT_FILES_KEPT, AUDIT_LINES_PER_SECOND, AUDIT_PENDING_BYTES_MAX,
};
use crate::meter::Meters;

/// Longer texts are truncated, because unauthenticated clients choose some of them.
const TEXT_BYTES_MAX: usize = 512;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Event {
    Login,
    LoginFailed,
    Denied,
    Change,
}

#[derive(Debug)]
pub(crate) struct Audit {
    env: Env,
    path: PathBuf,
    pending: Mutex<Pending>,
    /// Locked during a write. True if the last write failed.
    writing: Mutex<bool>,
}

#[derive(Debug, Default)]
struct Pending {
    text: String,
    /// The number of lines in `text`, plus the lost events that they report.
    events: u64,
    lost: u64,
    /// The node has created its `security` directory. Other nodes log in before that, while it waits for its cluster.
    has_folder: bool,
    meters: Meters<Event>,
}

impl Audit {
    pub(crate) fn new(env: Env, path: PathBuf) -> Arc<Audit> {
        Arc::new(Audit { env, path, pending: Mutex::default(), writing: Mutex::default() })
    }

    /// Queues one line for the audit log. Drops and counts it if too much is queued, or if events of its kind exceed their rate limit.
    /// Changes have no rate limit.
    pub(crate) fn record(
        self: &Arc<Audit>,
        event: Event,
        caller: &Caller,
        [what, subject, result]: [&str; 3],
        more: Option<(&str, serde_json::Value)>,
    ) {
        let now = self.env.clock.monotonic();
        let mut pending = self.pending.lock();
        // An event is over the limit if the meter demands any pause for it.
        let is_flood = event != Event::Change
            && !pending
                .meters
                .charge(event, 1.0, AUDIT_LINES_PER_SECOND, now, Duration::ZERO)
                .is_zero();
        if is_flood || pending.text.len() > AUDIT_PENDING_BYTES_MAX {
            pending.lost += 1;
            return;
        }

        let time = jiff::Timestamp::from_millisecond(self.env.clock.wall_ms()).unwrap_or_default();
        let mut line = json!({
            "time": format!("{time:.3}"),
            "event": event,
            "principal": cut(caller.principal()),
            "address": caller.address(),
            "what": what,
            "subject": cut(subject),
            "result": cut(result),
        });

        if let Some((field, value)) = more {
            line[field] = value;
        }

        let lost = std::mem::take(&mut pending.lost);
        if lost > 0 {
            line["lost"] = lost.into();
        }
        if pending.text.is_empty() {
            let audit = self.clone();
            env::blocking(move || audit.flush());
        }

        pending.text.push_str(&forms::text::harmless_lines(&format!("{line}\n")));
        pending.events += 1 + lost;
    }

    /// Writes the queued lines. On a new node, they stay queued until the log's directory exists.
    pub(crate) fn flush(&self) {
        let mut has_failed = self.writing.lock();
        let can_write = self.path.parent().is_none_or(|it| self.env.disk.exists(it));
        let mut pending = self.pending.lock();
        if !can_write && !pending.has_folder {
            return;
        }

        let text = std::mem::take(&mut pending.text);
        let events = std::mem::take(&mut pending.events);
        drop(pending);
        if text.is_empty() {
            return;
        }

        let written = self.append(text.as_bytes());
        if let Err(error) = &written {
            self.pending.lock().lost += events;
            if !*has_failed {
                tracing::error!(path = %self.path.display(), %error, "cannot write the audit log");
            }
        }
        *has_failed = written.is_err();
    }

    /// Notes that the log's directory has been created, and writes the lines that were queued until then.
    pub(crate) fn settle(&self) {
        self.pending.lock().has_folder = true;
        self.flush();
    }

    /// Appends lines to the file, and rotates it once it is full. Opens the file each time, so that another program may move it away.
    fn append(&self, lines: &[u8]) -> io::Result<()> {
        let disk = &self.env.disk;
        let mode = if disk.exists(&self.path) { OpenMode::Write } else { OpenMode::CreateSecret };
        let file = disk.open(&self.path, mode)?;
        let len = file.len()?;
        if let Err(error) = file.write_all_at(&[IoSlice::new(lines)], len) {
            return file.set_len(len).and(Err(error));
        }
        if len < AUDIT_FILE_BYTES {
            return Ok(());
        }

        let older = |number: u32| self.path.with_extension(format!("log.{number}"));
        for number in (1..AUDIT_FILES_KEPT).rev().filter(|number| disk.exists(&older(*number))) {
            disk.rename(&older(number), &older(number + 1))?;
        }
        disk.rename(&self.path, &older(1))
    }
}

/// One value that an operation changes. `None` means that it is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueChange {
    /// What it is called.
    pub name: String,
    /// The value before.
    pub old: Option<String>,
    /// The value after.
    pub new: Option<String>,
}

/// The field `changes` of a line.
pub(crate) fn changes_field(changes: &[ValueChange]) -> serde_json::Value {
    let entry = |ValueChange { name, old, new }: &ValueChange| json!({ "name": cut(name), "old": old.as_deref().map(cut), "new": new.as_deref().map(cut) });
    changes.iter().take(CHANGES_MAX).map(entry).collect()
}

/// More than a resource has settings.
const CHANGES_MAX: usize = 500;

/// Truncates a text to [`TEXT_BYTES_MAX`].
fn cut(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_wait_for_the_folder_of_a_new_node() {
        let env = env::sim::Sim::new(1).env();
        let folder = PathBuf::from("/data/security");
        let audit = Audit::new(env.clone(), folder.join("audit.log"));
        audit.pending.lock().text.push_str("login\n");
        audit.flush();
        env.disk.create_dir_all(&folder).unwrap();
        audit.settle();
        assert_eq!(env.disk.read(&audit.path, 100).unwrap(), b"login\n");
    }
}

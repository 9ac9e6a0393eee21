//! The audit log: logins, denials and changes, one JSON object on each line.
//!
//! Callers never wait for the disk. Lines collect in memory, and a blocking thread appends them. A
//! line that is dropped is counted, and the next line has that count in `lost`. A loss of power may
//! take the last lines.
//!
//! Lock order: `write_lock`, then `pending`.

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
use crate::meter::TokenBuckets;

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
pub(crate) struct AuditLog {
    env: Env,
    path: PathBuf,
    pending: Mutex<PendingLines>,
    /// Locked during a write. True if the last write failed.
    write_lock: Mutex<bool>,
}

#[derive(Debug, Default)]
struct PendingLines {
    text: String,
    /// The number of lines in `text`, plus the lost events that they report.
    events: u64,
    dropped_events: u64,
    /// The node has created its `security` directory. Other nodes log in before that, while it
    /// waits for its cluster.
    has_directory: bool,
    rate_limits: TokenBuckets<Event>,
}

impl AuditLog {
    pub(crate) fn new(env: Env, path: PathBuf) -> Arc<AuditLog> {
        Arc::new(AuditLog {
            env,
            path,
            pending: Mutex::default(),
            write_lock: Mutex::default(),
        })
    }

    /// Queues one JSON line for the audit log, with the `operation`, its `subject` and its
    /// `result`. Drops and counts the line if too much is queued, or if events of its kind exceed
    /// their rate limit. Changes have no rate limit.
    pub(crate) fn record(
        self: &Arc<AuditLog>,
        event: Event,
        caller: &Caller,
        [operation, subject, result]: [&str; 3],
        extra_field: Option<(&str, serde_json::Value)>,
    ) {
        let now = self.env.clock.monotonic();
        let mut pending = self.pending.lock();
        // An event is over the limit if the token bucket demands any delay for it.
        let is_rate_limited = event != Event::Change
            && !pending
                .rate_limits
                .charge(event, 1.0, AUDIT_LINES_PER_SECOND, now, Duration::ZERO)
                .is_zero();
        if is_rate_limited || pending.text.len() > AUDIT_PENDING_BYTES_MAX {
            pending.dropped_events += 1;
            return;
        }

        let time = jiff::Timestamp::from_millisecond(self.env.clock.wall_ms()).unwrap_or_default();
        let mut line = json!({
            "time": format!("{time:.3}"),
            "event": event,
            "principal": truncate(caller.principal()),
            "address": caller.address(),
            "what": operation,
            "subject": truncate(subject),
            "result": truncate(result),
        });

        if let Some((field, value)) = extra_field {
            line[field] = value;
        }

        let dropped_events = std::mem::take(&mut pending.dropped_events);
        if dropped_events > 0 {
            line["lost"] = dropped_events.into();
        }
        // The first queued line schedules a flush, which also takes the lines after it.
        if pending.text.is_empty() {
            let audit = self.clone();
            env::blocking(move || audit.flush());
        }

        pending
            .text
            .push_str(&forms::text::escape_controls_multiline(&format!(
                "{line}\n"
            )));
        pending.events += 1 + dropped_events;
    }

    /// Writes the queued lines to the audit log. On a new node, they stay queued until the log's
    /// directory exists. The events of a failed write count as dropped.
    pub(crate) fn flush(&self) {
        let mut last_write_failed = self.write_lock.lock();
        let can_write = self
            .path
            .parent()
            .is_none_or(|directory| self.env.disk.exists(directory));
        let mut pending = self.pending.lock();
        if !can_write && !pending.has_directory {
            return;
        }

        let text = std::mem::take(&mut pending.text);
        let events = std::mem::take(&mut pending.events);
        drop(pending);
        if text.is_empty() {
            return;
        }

        let write_result = self.append(text.as_bytes());
        if let Err(error) = &write_result {
            self.pending.lock().dropped_events += events;
            // Log only the first of a series of failures.
            if !*last_write_failed {
                tracing::error!(path = %self.path.display(), %error, "cannot write the audit log");
            }
        }
        *last_write_failed = write_result.is_err();
    }

    /// Records that the log's directory has been created, and writes the lines that were queued
    /// until then.
    pub(crate) fn on_directory_created(&self) {
        self.pending.lock().has_directory = true;
        self.flush();
    }

    /// Appends lines to the file, and rotates it once it is full. Opens the file each time, so that
    /// another program may move it away.
    fn append(&self, lines: &[u8]) -> io::Result<()> {
        let disk = &self.env.disk;
        let mode = if disk.exists(&self.path) {
            OpenMode::Write
        } else {
            OpenMode::CreateSecret
        };
        let file = disk.open(&self.path, mode)?;
        let len = file.len()?;
        if let Err(error) = file.write_all_at(&[IoSlice::new(lines)], len) {
            // Remove what was written in part.
            return file.set_len(len).and(Err(error));
        }
        if len < AUDIT_FILE_BYTES {
            return Ok(());
        }

        let rotated_path = |index: u32| self.path.with_extension(format!("log.{index}"));
        for index in (1..AUDIT_FILES_KEPT)
            .rev()
            .filter(|index| disk.exists(&rotated_path(*index)))
        {
            disk.rename(&rotated_path(index), &rotated_path(index + 1))?;
        }
        disk.rename(&self.path, &rotated_path(1))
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
    let entry = |ValueChange { name, old, new }: &ValueChange| json!({ "name": truncate(name), "old": old.as_deref().map(truncate), "new": new.as_deref().map(truncate) });
    changes.iter().take(CHANGES_MAX).map(entry).collect()
}

/// More than a resource has settings.
const CHANGES_MAX: usize = 500;

/// Truncates a text to [`TEXT_BYTES_MAX`].
fn truncate(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_BYTES_MAX))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_wait_for_the_folder_of_a_new_node() {
        let env = env::sim::Sim::new(1).env();
        let folder = PathBuf::from("/data/security");
        let audit = AuditLog::new(env.clone(), folder.join("audit.log"));
        audit.pending.lock().text.push_str("login\n");
        audit.flush();
        env.disk.create_dir_all(&folder).unwrap();
        audit.on_directory_created();
        assert_eq!(env.disk.read(&audit.path, 100).unwrap(), b"login\n");
    }
}

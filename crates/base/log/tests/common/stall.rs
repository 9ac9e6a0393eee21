//! Stalls a disk operation and runs other work in the meantime.
//!
//! The stalled work runs on its own thread, but never at the same time as the rest of the trial.
//! This thread waits until the work is finished or stalled, and resumes it after doing its own
//! part. So a trial can be repeated exactly, and a lock that is wrongly held during such an
//! operation makes the trial hang.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};

use env::sim::StallCallback;

use super::errors;

/// Signals that the work has ended, even by a panic.
struct Ended(Sender<Option<PathBuf>>);

impl Drop for Ended {
    fn drop(&mut self) {
        // There is no receiver if the trial itself has panicked.
        let _ = self.0.send(None);
    }
}

/// Runs `work`. If it stalls as arranged by `plan`, runs `meanwhile` before it resumes. It may not
/// stall at all.
pub fn during<T: Send>(
    plan: impl FnOnce(StallCallback),
    work: impl FnOnce() -> T + Send,
    meanwhile: impl FnOnce(&Path),
) -> T {
    let (events, heard) = channel();
    let (resume, resumed) = channel::<()>();
    let ended = Ended(events.clone());
    plan(Box::new(move |path| {
        if events.send(Some(path.to_owned())).is_ok() {
            // Ends when the other end is dropped.
            let _ = resumed.recv();
        }
    }));
    std::thread::scope(move |scope| {
        let worker = scope.spawn(move || {
            let _ended = ended;
            (work(), errors::take())
        });
        let held_up = heard.recv().ok().flatten();
        if let Some(path) = held_up {
            meanwhile(&path);
        }

        drop(resume);
        match worker.join() {
            Ok((done, lines)) => {
                errors::add(lines);
                done
            }
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

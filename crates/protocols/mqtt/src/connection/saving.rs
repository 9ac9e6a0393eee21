//! Stores the session: before a packet whose effect must outlive the node, and otherwise once a
//! second.
//!
//! Saves have numbers, and one is under way at a time. All changes that come meanwhile share the
//! next.

use std::task::{Context, Poll};

use env::clock::Deadline;
use futures_util::FutureExt;

use super::{ClientConnection, CloseReason};
use crate::limits::SAVE_PERIOD;
use crate::machine::Progress;

impl ClientConnection {
    /// Holds the next packets back until all changes so far are stored.
    pub(super) fn hold_output_until_saved(&mut self) {
        self.output.hold_until_saved(self.session_saves.request());
    }

    /// Schedules a save for a change whose loss would only repeat messages.
    pub(super) fn save_soon(&mut self) {
        if self.session_saves.is_persistent {
            self.deadlines
                .save
                .get_or_insert_with(|| Deadline::after(SAVE_PERIOD));
        }
    }

    /// Requests a save of the session, and returns once all its changes so far are stored. Saves
    /// are numbered, and one runs at a time.
    pub(super) async fn save_now(&mut self) -> Result<(), CloseReason> {
        let save_number = self.session_saves.request();
        std::future::poll_fn(|context| {
            self.poll_save(context)?;
            self.begin_save(context)?;
            if self.session_saves.last_completed >= save_number {
                Poll::Ready(Ok(()))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Starts to store the session at its coordinator, if a save is requested and none is running.
    pub(super) fn begin_save(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        if self.session_saves.running.is_none()
            && self.session_saves.last_requested > self.session_saves.last_completed
        {
            let progress = self.progress();
            self.session_saves.running = Some(self.session.save(progress).boxed());
            self.deadlines.save = None;

            self.poll_save(context)?;
            // If the save has finished at once, poll again, so that the packets that waited for it
            // are sent.
            self.needs_another_poll |= self.session_saves.running.is_none();
        }
        Ok(())
    }

    /// Polls the running save of the session, if there is one, and counts it as completed when it
    /// succeeds.
    pub(super) fn poll_save(&mut self, context: &mut Context<'_>) -> Result<(), CloseReason> {
        if let Some(save) = &mut self.session_saves.running
            && let Poll::Ready(outcome) = save.poll_unpin(context)
        {
            self.session_saves.running = None;
            outcome?;
            self.session_saves.last_completed += 1;
        }
        Ok(())
    }

    /// The connection's part of a save: the unacknowledged messages in both directions.
    pub(super) fn progress(&self) -> Progress {
        let mut progress = Progress::default();
        if self.session_saves.is_persistent {
            self.send_window.save_to(&mut progress);
            self.request_queue.save_to(&mut progress);
        }
        progress
    }
}

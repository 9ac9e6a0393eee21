//! Stores the session: before a packet whose effect must outlive the node, and otherwise once a second.
//!
//! Saves have numbers, and one is under way at a time. All changes that come meanwhile share the next.

use std::task::{Context, Poll};

use env::clock::Deadline;
use futures_util::FutureExt;

use super::{Client, End};
use crate::limits::SAVE_PERIOD;
use crate::machine::Progress;

impl Client {
    /// The next packets wait until all changes so far are stored.
    pub(super) fn hold_output(&mut self) {
        self.output.hold(self.saving.want());
    }

    /// Something has changed whose loss would only repeat messages.
    pub(super) fn save_soon(&mut self) {
        if self.saving.is_lasting {
            self.deadlines.save.get_or_insert_with(|| Deadline::after(SAVE_PERIOD));
        }
    }

    pub(super) async fn save_now(&mut self) -> Result<(), End> {
        let number = self.saving.want();
        std::future::poll_fn(|context| {
            self.poll_save(context).and_then(|()| self.begin_save(context))?;
            if self.saving.done >= number { Poll::Ready(Ok(())) } else { Poll::Pending }
        })
        .await
    }

    pub(super) fn begin_save(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if self.saving.running.is_none() && self.saving.wanted > self.saving.done {
            let progress = self.progress();
            self.saving.running = Some(self.session.save(progress).boxed());
            self.deadlines.save = None;
            self.again |= self.poll_save(context).map(|()| self.saving.running.is_none())?;
        }
        Ok(())
    }

    pub(super) fn poll_save(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if let Some(Poll::Ready(outcome)) =
            self.saving.running.as_mut().map(|it| it.poll_unpin(context))
        {
            self.saving.running = None;
            outcome?;
            self.saving.done += 1;
        }
        Ok(())
    }

    /// The front end's part of the session.
    pub(super) fn progress(&self) -> Progress {
        let mut progress = Progress::default();
        if self.saving.is_lasting {
            self.window.note(&mut progress);
            self.intake.note(&mut progress);
        }
        progress
    }
}

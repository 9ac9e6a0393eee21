//! The context of a transition: the time, the settings, the timers, and the effects so far.

use super::member::ClassicMember;
use crate::config::GroupConfig;
use crate::effects::record::CoordinatorRecord;
use crate::effects::{Effects, RequestToken};
use crate::reply::GroupReply;
use crate::timers::{TimerKey, Timers};
use records::Timestamp;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Context<'a> {
    pub(crate) config: &'a GroupConfig,
    pub(crate) timers: &'a mut Timers,
    pub(crate) now: Duration,
    pub(crate) wall_time: Timestamp,
    pub(crate) effects: &'a mut Effects,
}

impl Context<'_> {
    pub(crate) fn reply(&mut self, token: RequestToken, reply: GroupReply) {
        self.effects.replies.push((token, reply));
    }

    pub(crate) fn append_record(&mut self, record: CoordinatorRecord) {
        self.effects.records.push(record);
    }

    /// The time `delay` from now, or the largest possible time if that overflows.
    pub(crate) fn deadline_after(&self, delay: Duration) -> Duration {
        self.now.saturating_add(delay)
    }

    /// Starts or restarts the member's session timeout.
    pub(super) fn arm_session_timer(
        &mut self,
        group: &Arc<str>,
        member: &mut ClassicMember,
        timeout: Duration,
    ) {
        let due = self.deadline_after(timeout);
        let id = &member.id;
        self.timers
            .arm(&mut member.session_timer, due, || TimerKey::Session {
                group: Arc::clone(group),
                member: Arc::clone(id),
            });
    }
}

//! Makes the members of a classic group rejoin after a recovery has discarded records of one of their partitions.
//!
//! A running consumer that does not check leader epochs (KIP-320) would continue at its old offset, and skip the new records
//! below it. A consumer that rejoins fetches the committed offset, which the driver corrects. Managed groups need none of this,
//! because all their clients check leader epochs.

use records::LeaderEpoch;

use super::Group;
use super::turn::Context;
use crate::managed::cluster::Topics;
use crate::request::LeavingMember;

impl Group {
    /// Removes all members if a recovery has outdated a committed offset of a subscribed topic, once for each recovery. Must run
    /// before a request can correct or replace that offset.
    pub(crate) fn follow_recoveries(&mut self, context: &mut Context<'_>, topics: &dyn Topics) {
        if self.recoveries.version.replace(topics.version()) == Some(topics.version()) {
            return;
        }

        let mut epochs = 0;
        let mut is_outdated = false;
        for (topic, partition, offset) in self.offsets.iter() {
            let recovery = topics.last_recovery(topic, partition);
            epochs += i64::from(recovery.0);
            is_outdated |=
                offset.committed_in.max(LeaderEpoch::ZERO) < recovery && self.is_subscribed(topic);
        }

        if std::mem::replace(&mut self.recoveries.epochs, epochs) != epochs && is_outdated {
            let ids = self.members.keys().map(ToString::to_string);
            let all = ids.map(|member_id| LeavingMember { member_id, instance_id: None });
            self.leave(context, all.collect());
        }
    }
}

//! Asserts the invariants that the header of `group` lists, for the property test.

use crate::timers::Timer;

use super::Group;
use super::member::protocols_size;
use super::state::GroupState;

impl Group {
    /// Asserts the invariants of a classic group: its counters match its members, its state is
    /// consistent, and every wait has a timer.
    pub(crate) fn assert_invariants(&self) {
        let id = &self.id;
        let waiting_joins = self
            .members
            .values()
            .filter(|m| m.waiting_join.is_some())
            .count();
        assert_eq!(self.awaiting_join, waiting_joins, "{id}: parked joins");

        let bytes: usize = self
            .members
            .values()
            .map(|m| protocols_size(&m.protocols))
            .sum();
        assert_eq!(self.metadata_bytes, bytes, "{id}: metadata bytes");
        for (name, &count) in &self.protocol_support {
            let offers = |m: &&crate::group::member::ClassicMember| {
                m.protocols.iter().any(|p| p.name == *name)
            };
            assert_eq!(
                count,
                self.members.values().filter(offers).count(),
                "{id}: {name}"
            );
        }

        let static_count = self
            .members
            .values()
            .filter(|m| m.instance_id.is_some())
            .count();
        assert_eq!(
            self.static_members.len(),
            static_count,
            "{id}: static members"
        );
        for (instance, member) in &self.static_members {
            let member = &self.members[member];
            assert_eq!(
                member.instance_id.as_ref(),
                Some(instance),
                "{id}: static member"
            );
        }

        match &self.leader {
            Some(leader) => assert!(self.members.contains_key(leader), "{id}: leader {leader}"),
            None => assert!(self.members.is_empty(), "{id}: no leader"),
        }

        let waiting_syncs = self
            .members
            .values()
            .filter(|m| m.waiting_sync.is_some())
            .count();
        assert!(
            waiting_joins == 0 || self.state == GroupState::PreparingRebalance,
            "{id}: joins parked"
        );
        assert!(
            waiting_syncs == 0 || self.state == GroupState::CompletingRebalance,
            "{id}: syncs parked"
        );

        match self.state {
            GroupState::Empty => assert!(self.members.is_empty(), "{id}: empty with members"),
            GroupState::Stable | GroupState::CompletingRebalance => {
                assert!(
                    !self.members.is_empty(),
                    "{id}: {} without members",
                    self.state
                );
                assert!(
                    self.protocol_name.is_some(),
                    "{id}: {} without protocol",
                    self.state
                );
            }
            GroupState::PreparingRebalance => {}
            _ => panic!("{id}: a classic group is {}", self.state),
        }

        if !self.members.is_empty() {
            assert!(
                self.select_protocol().is_some(),
                "{id}: no protocol in common"
            );
        }

        for (member_id, member) in &self.members {
            let waits = member.waiting_join.is_some() || member.waiting_sync.is_some();
            assert!(
                waits || member.session_timer.is_armed(),
                "{id}: {member_id} lives forever"
            );
        }

        assert!(
            self.pending_members.values().all(Timer::is_armed),
            "{id}: pending forever"
        );
        if self.state == GroupState::PreparingRebalance {
            assert!(self.join_timer.is_armed(), "{id}: rebalances forever");
        }
        if !self.pending_sync.is_empty() {
            assert!(self.sync_timer.is_armed(), "{id}: waits for syncs forever");
        }

        assert!(self.offsets_timer.is_armed(), "{id}: offsets live forever");
        for member in &self.pending_sync {
            assert!(
                self.members.contains_key(member),
                "{id}: {member} is to sync but gone"
            );
        }

        for member in self.pending_members.keys() {
            assert!(
                !self.members.contains_key(member),
                "{id}: {member} is pending and joined"
            );
        }
    }
}

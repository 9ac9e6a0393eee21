//! Whether this node is in contact with a leader that a majority of the voters follows.
//!
//! Each ping of the leader extends the contact. What counts is the node's own clock at the time of
//! an answer that the leader has seen, which the next ping returns ([`Echo`]). So a ping that was
//! on its way for long, or that a frozen process reads when it wakes up, extends nothing. A leader
//! fences a node only after a longer silence than the contact lasts, so a node knows that it is cut
//! off before another one takes over its partitions. A node that was cut off may have been fenced,
//! so it regains contact only once it has applied the metadata that the leader had when its pings
//! came back. Pings that waited in a socket do not say what that is.
//!
//! The times below belong together:
//!
//! - [`CONTACT_DURATION`] < [`SESSION_TIMEOUT`], for the reason above.
//! - After an election, a voter that supported it had not heard from the old leader for
//!   [`PRE_VOTE_TIMEOUT`], or had found it gone. So the new leader may count that time as silence
//!   of the old one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use env::Clock;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::messages::{Echo, WireVote};
use crate::ids::NodeId;

/// How often the leader pings each node.
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(200);

/// How long contact lasts after an answer that the leader has seen.
const CONTACT_DURATION: Duration = Duration::from_millis(1_400);

/// The silence after which the leader fences a node.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The silence of the leader after which a voter wants to replace it: several pings, so that a busy
/// machine causes no election.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The silence of the leader after which a voter supports another one.
pub(super) const PRE_VOTE_TIMEOUT: Duration = Duration::from_millis(700);

/// Voters refuse other candidates for this long after the last message with entries. Whether an
/// election is due has been settled with them before, so this can be short.
pub(super) const LEADER_LEASE: Duration = Duration::from_millis(120);

/// The time without contact after which a node sends its clients away. An election is over long
/// before.
pub(super) const ISOLATED_AFTER: Duration = Duration::from_secs(8);

/// `expires_ms` of a node that is the only voter.
const NEVER_EXPIRES: u64 = u64::MAX;

/// This node's contact. Its lock is held for a comparison.
#[derive(Debug)]
pub(super) struct Contact {
    clock: Arc<dyn Clock>,
    /// The contact's end in milliseconds of the monotonic clock.
    expires_ms: AtomicU64,
    leader: Mutex<LeaderSighting>,
    /// Wakes the task that watches the leader when that is gone.
    leader_exited: Notify,
    /// When the leader last sent entries or what is committed, in milliseconds.
    last_append_ms: AtomicU64,
    pinging: Mutex<Option<PingingLeader>>,
    /// The version of the metadata from which the partitions of this node have their roles.
    pub(super) applied_version: OnceLock<watch::Receiver<u64>>,
}

/// The leader that pings this process.
#[derive(Clone, Copy, Debug)]
struct PingingLeader {
    /// Its term and its id.
    leader: (u64, NodeId),
    /// When its first ping arrived, in milliseconds.
    since_ms: u64,
    /// Whether a majority has followed it since.
    is_confirmed: bool,
}

/// What this node has seen of its leader.
#[derive(Clone, Copy, Debug, Default)]
struct LeaderSighting {
    heard_at: Duration,
    /// Whether no process listens at its address any more.
    has_exited: bool,
    /// See [`Contact::leader_version`].
    version: Option<u64>,
    /// The leader's version in the first fresh ping since contact was lost.
    catch_up_version: Option<u64>,
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX - 1)
}

impl Contact {
    /// Starts without *contact*: the lease, renewed by the quorum leader's pings, during which a
    /// node knows that it is not fenced. A node that leads alone always has it.
    pub(super) fn new(clock: Arc<dyn Clock>, leads_alone: bool) -> Contact {
        let leader = Mutex::new(LeaderSighting {
            heard_at: clock.monotonic(),
            ..LeaderSighting::default()
        });
        let expires_ms = AtomicU64::new(if leads_alone { NEVER_EXPIRES } else { 0 });
        Contact {
            clock,
            expires_ms,
            leader,
            leader_exited: Notify::new(),
            last_append_ms: AtomicU64::new(0),
            pinging: Mutex::default(),
            applied_version: OnceLock::new(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    pub(super) fn now_ms(&self) -> u64 {
        ms(self.now())
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost_for(Duration::ZERO)
    }

    /// Whether contact was lost at least this long ago.
    pub(super) fn is_lost_for(&self, time: Duration) -> bool {
        let until = self.expires_ms.load(Ordering::Relaxed);
        until != NEVER_EXPIRES && self.now_ms() > until.saturating_add(ms(time))
    }

    /// Makes the contact last for ever, because this node is the only voter.
    pub(super) fn never_expire(&self) {
        self.expires_ms.store(NEVER_EXPIRES, Ordering::Relaxed);
    }

    /// Extends the contact of this node as the leader, because a majority followed it at `time`.
    pub(super) fn extend_as_leader(&self, time: Option<Duration>) {
        self.extend(time.map_or(0, |time| ms(time + CONTACT_DURATION)));
    }

    /// Extends the contact to `end`, in monotonic milliseconds. It does not shorten it, because
    /// contact with an earlier leader lasts as long as it was granted. Only the unlimited contact
    /// of a sole voter is replaced.
    fn extend(&self, end: u64) {
        let old = self.expires_ms.load(Ordering::Relaxed);
        self.expires_ms.store(
            if old == NEVER_EXPIRES {
                end
            } else {
                end.max(old)
            },
            Ordering::Relaxed,
        );
    }

    /// Handles a ping of the quorum's leader, whose metadata has `version`. Extends this node's
    /// *contact*, the lease during which it knows that it is not fenced.
    ///
    /// The lease counts from `echo.clock_ms`, this node's clock in the last response that the
    /// leader has seen. It is shortened by `echo.lag_ms`, the time for which the leader had then
    /// not heard from a majority.
    ///
    /// A node that was cut off regains contact only after applying the metadata that it has missed.
    pub(super) fn record_ping(&self, echo: Option<Echo>, version: u64, local_version: u64) {
        // An expiry of 0 means that this process has never had contact.
        let was_cut_off = self.is_lost() && self.expires_ms.load(Ordering::Relaxed) > 0;
        let end_from_echo =
            |echo: Echo| (echo.clock_ms + ms(CONTACT_DURATION)).saturating_sub(echo.lag_ms);
        // A time that has not come yet is from the clock of this node's last process.
        let lease_end = echo
            .filter(|echo| echo.clock_ms <= self.now_ms())
            .map_or(0, end_from_echo);
        let mut sighting = self.leader.lock();
        let is_returning = was_cut_off && lease_end >= self.now_ms();
        let catch_up_version = if is_returning {
            sighting.catch_up_version.or(Some(version))
        } else {
            None
        };
        *sighting = LeaderSighting {
            heard_at: self.now(),
            has_exited: false,
            version: Some(version),
            catch_up_version,
        };
        drop(sighting);

        // Use the version that this node's partitions have applied. A starting node has applied
        // none and leads nothing, so its image counts instead.
        let applied = self
            .applied_version
            .get()
            .map(|receiver| *receiver.borrow())
            .filter(|applied_version| *applied_version > 0);
        if catch_up_version
            .is_none_or(|catch_up_version| applied.unwrap_or(local_version) >= catch_up_version)
        {
            self.extend(lease_end);
        }
    }

    /// Records which leader (term and id) sent a ping, and whether a majority has followed it since
    /// its first ping. Pings of older leaders are ignored.
    ///
    /// `echo` has this node's clock in its last response, and how long before that the leader last
    /// had a majority.
    pub(super) fn record_pinging_leader(&self, leader: (u64, NodeId), echo: Option<Echo>) {
        let now = self.now_ms();
        match &mut *self.pinging.lock() {
            Some(current) if current.leader == leader => {
                let majority_ms = echo
                    .filter(|echo| echo.clock_ms <= now)
                    .and_then(|echo| echo.clock_ms.checked_sub(echo.lag_ms));
                current.is_confirmed |=
                    majority_ms.is_some_and(|time_ms| time_ms >= current.since_ms);
            }
            Some(current) if current.leader > leader => {}
            other => {
                *other = Some(PingingLeader {
                    leader,
                    since_ms: now,
                    is_confirmed: false,
                });
            }
        }
    }

    /// Whether a majority has followed a leader since this process began.
    pub(super) fn is_confirmed(&self, vote: WireVote) -> bool {
        self.pinging
            .lock()
            .is_some_and(|pinging| pinging.is_confirmed && pinging.leader == (vote.term, vote.node))
    }

    /// Gives a new leader time to send its first ping.
    pub(super) fn reset_leader_timer(&self) {
        *self.leader.lock() = LeaderSighting {
            heard_at: self.now(),
            ..LeaderSighting::default()
        };
    }

    /// Notes the time at which the leader sent entries or its commit index, which starts a
    /// [`LEADER_LEASE`].
    pub(super) fn record_append(&self) {
        self.last_append_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Whether this voter still refuses other candidates, see [`LEADER_LEASE`].
    pub(super) fn is_within_leader_lease(&self) -> bool {
        self.now_ms() <= self.last_append_ms.load(Ordering::Relaxed) + ms(LEADER_LEASE)
    }

    /// How long voters still refuse other candidates, see [`LEADER_LEASE`].
    pub(super) fn remaining_leader_lease(&self) -> Duration {
        let end = self.last_append_ms.load(Ordering::Relaxed) + ms(LEADER_LEASE);
        Duration::from_millis((end + 2).saturating_sub(self.now_ms()))
    }

    /// Notes that the leader's process has ended, and wakes the task that watches it.
    pub(super) fn record_leader_exit(&self) {
        self.leader.lock().has_exited = true;
        self.leader_exited.notify_one();
    }

    /// Returns when the leader is gone or has been silent for [`LEADER_TIMEOUT`].
    pub(super) async fn wait_for_leader_loss(&self) {
        while !self.is_leader_lost(LEADER_TIMEOUT) {
            // Pings postpone the deadline meanwhile, so the loop checks again.
            let deadline =
                env::clock::sleep(self.time_until_leader_timeout() + Duration::from_millis(1));
            tokio::select! {
                () = deadline => {}
                () = self.leader_exited.notified() => {}
            }
        }
    }

    /// Whether the leader is gone or has been silent for this long.
    pub(super) fn is_leader_lost(&self, timeout: Duration) -> bool {
        let sighting = *self.leader.lock();
        sighting.has_exited || self.now().saturating_sub(sighting.heard_at) >= timeout
    }

    /// How much longer the leader may stay silent until it counts as lost.
    fn time_until_leader_timeout(&self) -> Duration {
        let heard_at = self.leader.lock().heard_at;
        (heard_at + LEADER_TIMEOUT).saturating_sub(self.now())
    }

    /// The version in the last ping: that of the leader's image, or the end of the log that a new
    /// leader still replays.
    pub(super) fn leader_version(&self) -> Option<u64> {
        self.leader.lock().version
    }
}

#[cfg(test)]
mod tests {
    use env::sim::Sim;

    use super::*;

    #[test]
    fn only_a_majority_after_the_first_ping_confirms_a_leader() {
        let sim = Sim::new(1);
        let contact = Contact::new(sim.clock.clone(), false);
        let leader = (4, NodeId(1));
        let vote = WireVote {
            term: 4,
            node: NodeId(1),
            committed: true,
        };
        let check = |lag_ms: u64, is_confirmed: bool| {
            sim.clock.advance(Duration::from_secs(1));
            contact.record_pinging_leader(
                leader,
                Some(Echo {
                    clock_ms: contact.now_ms(),
                    lag_ms,
                }),
            );
            assert_eq!(
                contact.is_confirmed(vote),
                is_confirmed,
                "at {} ms",
                contact.now_ms()
            );
        };
        check(0, false);
        check(1_001, false);
        check(200, true);
        assert!(!contact.is_confirmed(WireVote { term: 3, ..vote }));
    }

    #[test]
    fn the_leader_lease_ends_before_a_candidate_stops_waiting() {
        let sim = Sim::new(1);
        let contact = Contact::new(sim.clock.clone(), false);
        sim.clock.advance(Duration::from_secs(1));
        contact.record_append();
        sim.clock.advance(LEADER_LEASE);
        assert!(contact.is_within_leader_lease());
        sim.clock.advance(contact.remaining_leader_lease());
        assert!(!contact.is_within_leader_lease());
    }

    #[test]
    fn a_node_that_wakes_waits_for_the_roles_of_a_fresh_ping() {
        let sim = Sim::new(1);
        let contact = Contact::new(sim.clock.clone(), false);
        let applied = watch::Sender::new(1);
        contact.applied_version.set(applied.subscribe()).unwrap();

        let fresh = || {
            Some(Echo {
                clock_ms: contact.now_ms(),
                lag_ms: 0,
            })
        };
        let before = fresh();
        contact.record_ping(before, 1, 1);
        sim.clock.advance(Duration::from_secs(9));
        contact.record_ping(before, 1, 1);
        contact.record_ping(fresh(), 7, 1);
        assert!(
            contact.is_lost(),
            "it believes the version of a ping that waited in its socket"
        );

        contact.record_ping(fresh(), 7, 7);
        assert!(
            contact.is_lost(),
            "its partitions still have their old roles"
        );
        applied.send_replace(7);
        contact.record_ping(fresh(), 8, 7);
        assert!(!contact.is_lost());
    }

    #[test]
    fn contact_ends_before_the_leader_fences() {
        let sim = Sim::new(1);
        let contact = Contact::new(sim.clock.clone(), false);
        let check = |after_ms: u64, is_lost: bool| {
            sim.clock.advance(Duration::from_millis(after_ms));
            assert_eq!(contact.is_lost(), is_lost, "at {} ms", contact.now_ms());
        };
        sim.clock.advance(Duration::from_secs(10));
        contact.record_ping(None, 1, 1);
        check(0, true);

        // The node answered at 10 s, and the leader had its majority then.
        let answer = Echo {
            clock_ms: 10_000,
            lag_ms: 0,
        };
        check(200, true);
        contact.record_ping(Some(answer), 1, 1);
        check(1_200, false);
        check(1, true);

        // The process was frozen, and reads an old ping now.
        sim.clock.advance(Duration::from_secs(5));
        contact.record_ping(
            Some(Echo {
                clock_ms: 11_000,
                lag_ms: 0,
            }),
            1,
            1,
        );
        check(0, true);

        // The leader itself lost its majority a second before the answer.
        let now = contact.now_ms();
        contact.record_ping(
            Some(Echo {
                clock_ms: now,
                lag_ms: 1_000,
            }),
            1,
            1,
        );
        check(400, false);
        check(1, true);

        // The leader repeats an answer of this node's last process, whose clock was further.
        contact.record_ping(
            Some(Echo {
                clock_ms: 3_600_000,
                lag_ms: 0,
            }),
            1,
            1,
        );
        check(0, true);
        // A new leader has no echo yet, which takes nothing away.
        contact.record_ping(
            Some(Echo {
                clock_ms: contact.now_ms(),
                lag_ms: 0,
            }),
            1,
            1,
        );
        contact.record_ping(None, 1, 1);
        check(0, false);

        // The node was cut off, and has yet to learn that it was fenced.
        check(5_000, true);
        contact.record_ping(
            Some(Echo {
                clock_ms: contact.now_ms(),
                lag_ms: 0,
            }),
            7,
            1,
        );
        check(200, true);
        contact.record_ping(
            Some(Echo {
                clock_ms: contact.now_ms(),
                lag_ms: 0,
            }),
            9,
            7,
        );
        check(0, false);
    }
}

//! Decides which nodes vote. Pure functions.
//!
//! An even number of voters survives no more failures than one less. So there is one voter until
//! the cluster has three members, three until five can vote, and five from then on. They are spread
//! over the racks.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::ids::NodeId;

/// More voters would slow every change, and a partition has only three replicas.
const VOTERS_MAX: usize = 5;

/// The silence after which another node takes a voter's place. A restart should not cause it.
const VOTER_REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(600);

/// A member of the quorum, as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoterCandidate<'a> {
    pub(super) node: NodeId,
    pub(super) rack: Option<&'a str>,
    /// Whether it is registered, answers, may vote, and has nearly all of the log.
    pub(super) is_ready: bool,
    /// Whether it is registered, and does not answer.
    pub(super) is_down: bool,
    /// How long it has not answered.
    pub(super) silent_for: Duration,
}

/// The voters that the Raft quorum should have: an odd number, spread over racks. `None` if they
/// are the current ones, or too few of them are ready to commit.
///
/// `members` does not include nodes that have left the cluster, which the leader may have done too.
pub(super) fn desired_voters(
    leader: NodeId,
    voters: &BTreeSet<NodeId>,
    members: &[VoterCandidate<'_>],
) -> Option<BTreeSet<NodeId>> {
    let is_voter = |member: &VoterCandidate<'_>| voters.contains(&member.node);
    // A current voter stays a candidate even if it is silent, because that does no more harm than a
    // missing one.
    let mut candidates: Vec<&VoterCandidate<'_>> = members
        .iter()
        .filter(|member| member.is_ready || is_voter(member))
        .collect();
    // A single voter is a single point of failure, so three members are three voters as soon as two
    // of them run.
    if candidates.len() == 2 {
        candidates.extend(
            members
                .iter()
                .find(|member| member.is_down && !member.is_ready && !is_voter(member)),
        );
    }
    // The largest odd number of candidates.
    let count = (candidates.len().checked_sub(1)? / 2 * 2 + 1).min(VOTERS_MAX);
    let shrinks = count < voters.len();

    let mut chosen: Vec<&VoterCandidate<'_>> = Vec::new();
    while chosen.len() < count {
        let (best, _) = candidates.iter().enumerate().min_by_key(|(_, candidate)| {
            let is_unfit = candidate.silent_for >= VOTER_REPLACEMENT_TIMEOUT
                || (shrinks && !candidate.is_ready);
            let in_same_rack = chosen
                .iter()
                .filter(|other| other.rack == candidate.rack)
                .count();
            // Prefer the leader, then healthy nodes, then emptier racks, then current voters.
            (
                candidate.node != leader,
                is_unfit,
                in_same_rack,
                !is_voter(candidate),
                candidate.node,
            )
        })?;
        chosen.push(candidates.swap_remove(best));
    }

    let desired: BTreeSet<NodeId> = chosen.iter().map(|member| member.node).collect();
    let can_commit = 2 * chosen.iter().filter(|member| member.is_ready).count() > count;
    (can_commit && desired != *voters).then_some(desired)
}

/// The latest time at which a majority of each voter set was known to follow the leader, if there
/// is one. There are two sets during a membership change.
pub(super) fn last_majority_time(
    voter_sets: &[BTreeSet<NodeId>],
    followed_at: impl Fn(NodeId) -> Option<Duration>,
) -> Option<Duration> {
    let majority_times = voter_sets.iter().map(|set| {
        let mut times: Vec<Option<Duration>> = set.iter().map(|node| followed_at(*node)).collect();
        times.sort();
        // Sorted with the newest last, this is the oldest time among the newest majority.
        times
            .get(times.len().checked_sub(1 + times.len() / 2)?)
            .copied()
            .flatten()
    });
    majority_times.min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[i32]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Members as `(node, ready, seconds of silence)`.
    fn check(voters: &[i32], members: &[(i32, bool, u64)], expected: Option<&[i32]>) {
        let members: Vec<VoterCandidate<'_>> = members
            .iter()
            .map(|(node, is_ready, silence)| VoterCandidate {
                node: NodeId(*node),
                // Nodes from 10 on are in the rack of their tens.
                rack: [None, Some("a"), Some("b")][usize::try_from(node / 10).unwrap()],
                is_ready: *is_ready,
                is_down: *silence > 1,
                silent_for: Duration::from_secs(*silence),
            })
            .collect();
        let wanted = desired_voters(NodeId(1), &nodes(voters), &members);
        assert_eq!(wanted, expected.map(nodes), "{voters:?}, {members:?}");
    }

    #[test]
    fn three_voters_from_the_third_node_on() {
        let one = (1, true, 0);
        let two = (2, true, 0);
        let three = (3, true, 0);
        let four = (4, true, 0);
        check(&[1], &[one], None);
        check(&[1], &[one, two], None);
        check(&[1], &[one, two, (3, false, 0)], None);
        check(&[1], &[one, two, three], Some(&[1, 2, 3]));
        check(&[1], &[one, (2, false, 5), three], Some(&[1, 2, 3]));
        check(&[1], &[one, (2, false, 5), (3, false, 5)], None);
        check(&[1], &[one, (2, false, 0), three, four], Some(&[1, 3, 4]));
        check(&[1, 2, 3], &[one, two, three, four], None);
    }

    #[test]
    fn five_voters_from_the_fifth_node_on() {
        let ready = |nodes: &[i32]| {
            nodes
                .iter()
                .map(|node| (*node, true, 0))
                .collect::<Vec<_>>()
        };
        check(&[1, 2, 3], &ready(&[1, 2, 3, 4, 5]), Some(&[1, 2, 3, 4, 5]));
        check(&[1, 2, 3, 5, 6], &ready(&[1, 2, 3, 4, 5, 6, 7]), None);

        // Node 5 has left, and node 2 is down.
        check(
            &[1, 2, 3, 4, 5],
            &[(1, true, 0), (2, false, 5), (3, true, 0), (4, true, 0)],
            Some(&[1, 3, 4]),
        );

        // The leader has left.
        check(&[1, 2, 3], &ready(&[2, 3, 4]), Some(&[2, 3, 4]));
        check(&[1], &ready(&[2]), Some(&[2]));
        check(&[1], &[(2, false, 5)], None);
    }

    #[test]
    fn voters_are_spread_over_racks() {
        let ready = |nodes: &[i32]| {
            nodes
                .iter()
                .map(|node| (*node, true, 0))
                .collect::<Vec<_>>()
        };
        check(&[1, 10, 11], &ready(&[1, 10, 11, 20]), Some(&[1, 10, 20]));
        check(&[1, 11, 20], &ready(&[1, 10, 11, 20]), None);
        check(
            &[1, 2, 3],
            &ready(&[1, 2, 3, 4, 10, 11, 20]),
            Some(&[1, 2, 10, 11, 20]),
        );
    }

    #[test]
    fn a_voter_is_replaced_when_it_is_gone_for_long() {
        let one = (1, true, 0);
        let two = (2, true, 0);
        let four = (4, true, 0);
        check(&[1, 2, 3], &[one, two, (3, false, 60), four], None);
        check(
            &[1, 2, 3],
            &[one, two, (3, false, 601), four],
            Some(&[1, 2, 4]),
        );
        check(&[1, 2, 3], &[one, two, (3, false, 601)], None);
        // Node 3 has left the cluster.
        check(&[1, 2, 3], &[one, two, four], Some(&[1, 2, 4]));
        check(&[1, 2, 3], &[one, two, (4, false, 0)], Some(&[1]));
        check(&[1, 2, 3], &[one, two], Some(&[1]));
    }

    #[test]
    fn a_majority_is_as_new_as_its_oldest_member() {
        let seconds = |node: NodeId| match node.0 {
            0 => None,
            node => u64::try_from(node).ok().map(Duration::from_secs),
        };
        let at = |sets: &[&[i32]]| {
            let sets: Vec<_> = sets.iter().map(|set| nodes(set)).collect();
            last_majority_time(&sets, seconds).map(|time| time.as_secs())
        };
        assert_eq!(at(&[&[7]]), Some(7));
        assert_eq!(at(&[&[0, 7]]), None);
        assert_eq!(at(&[&[0, 3, 7]]), Some(3));
        assert_eq!(at(&[&[1, 3, 7]]), Some(3));
        assert_eq!(at(&[&[1, 3, 5, 7]]), Some(3));
        assert_eq!(at(&[&[7], &[2, 3, 7]]), Some(3));
        assert_eq!(at(&[&[0], &[2, 3, 7]]), None);
    }
}

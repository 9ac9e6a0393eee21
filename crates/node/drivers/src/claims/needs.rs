//! Decides from the claims on a partition which of its offsets stay. No I/O happens here.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinators::queue::anchored;
use log::OffsetSet;
use records::Offset;

use super::report::Claimant;

/// All claims on one partition.
pub(crate) type Claims = BTreeMap<Claimant, OffsetSet>;

/// How far back the claims of each kind of reader hold in one partition.
#[derive(Clone, Debug)]
pub(crate) struct ClaimBounds {
    /// The names under which the partition's AMQP queue stores its progress, one for each priority
    /// level. Empty if it has no queue, or if an operator has set a retention.
    pub amqp_queue_names: Vec<Arc<str>>,
    /// Groups lose the records below this offset.
    pub groups_from: Offset,
    /// MQTT's sessions and shared subscriptions lose the records below this offset.
    pub sessions_from: Offset,
    /// MQTT's search for retained messages loses the records below this offset.
    pub retained_scan_from: Offset,
}

/// Computes the offsets of a partition that must be retained: the union of its readers' claims. A
/// claim is the set of offsets that one reader has not finished. `bounds` says how far back the
/// claims of each kind of reader count.
///
/// The readers are AMQP queues (one for each priority level), consumer and share groups, MQTT
/// sessions and shared subscriptions, and MQTT's search for retained messages.
pub(crate) fn needed_offsets(claims: &Claims, bounds: &ClaimBounds) -> OffsetSet {
    let mut needed = OffsetSet::new();
    let mut add_from = |offsets: &OffsetSet, from: Offset| {
        let clipped = offsets.iter().map(|range| range.start.max(from)..range.end);
        needed.extend(clipped.filter(|range| !range.is_empty()));
    };
    let progress_of = |name: &Arc<str>| claims.get(&Claimant::Queue(name.clone()));

    for level_name in &bounds.amqp_queue_names {
        // A queue without stored progress has finished nothing.
        add_from(
            progress_of(level_name).unwrap_or(&all_offsets_from(Offset::ZERO)),
            Offset::ZERO,
        );
    }
    for (claimant, offsets) in claims {
        match claimant {
            Claimant::RetainedScan => add_from(offsets, bounds.retained_scan_from),
            Claimant::Sessions => add_from(offsets, bounds.sessions_from),
            Claimant::SharedSubscription(name) => {
                // An MQTT shared subscription claims everything from its start, until its queue has
                // stored progress.
                add_from(progress_of(name).unwrap_or(offsets), bounds.sessions_from);
            }
            // A name with a start offset is that of an AMQP queue or a shared subscription. Its
            // progress was counted above, unless its owner is deleted.
            Claimant::Queue(name) if anchored::start_offset_of(name).is_some() => {}
            Claimant::Queue(_) | Claimant::Groups => add_from(offsets, bounds.groups_from),
        }
    }
    needed
}

/// All offsets from `start` on.
pub(crate) fn all_offsets_from(start: Offset) -> OffsetSet {
    (start < Offset::MAX)
        .then_some(start..Offset::MAX)
        .into_iter()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: i64 = i64::MAX;

    fn set(ranges: &[(i64, i64)]) -> OffsetSet {
        ranges
            .iter()
            .map(|(start, end)| Offset(*start)..Offset(*end))
            .collect()
    }

    fn bounds(queue_levels: &[&Arc<str>]) -> ClaimBounds {
        let queue_levels = queue_levels.iter().map(|name| (*name).clone()).collect();
        ClaimBounds {
            amqp_queue_names: queue_levels,
            groups_from: Offset(50),
            sessions_from: Offset(20),
            retained_scan_from: Offset::ZERO,
        }
    }

    #[test]
    fn each_kind_of_reader_keeps_its_offsets_within_its_bound() {
        let queue = anchored::queue_name(1, 0);
        let claims = Claims::from([
            (Claimant::Queue(queue.clone()), set(&[(3, 4), (90, END)])),
            (Claimant::Sessions, set(&[(10, 12), (18, 22)])),
            (Claimant::Groups, set(&[(80, END)])),
            (
                Claimant::Queue("workers".into()),
                set(&[(40, 41), (60, 61), (95, END)]),
            ),
        ]);

        let expected = set(&[(3, 4), (20, 22), (60, 61), (80, END)]);
        assert_eq!(needed_offsets(&claims, &bounds(&[&queue])), expected);
    }

    #[test]
    fn a_reader_without_stored_progress_has_finished_nothing() {
        let share = anchored::queue_name(2, 30);
        let mut claims = Claims::from([(
            Claimant::SharedSubscription(share.clone()),
            set(&[(30, END)]),
        )]);
        assert_eq!(needed_offsets(&claims, &bounds(&[])), set(&[(30, END)]));
        assert_eq!(
            needed_offsets(&claims, &bounds(&[&anchored::queue_name(1, 0)])),
            set(&[(0, END)])
        );

        claims.insert(Claimant::Queue(share), set(&[(70, END)]));
        assert_eq!(needed_offsets(&claims, &bounds(&[])), set(&[(70, END)]));
    }

    #[test]
    fn the_progress_of_a_deleted_queue_claims_nothing() {
        let claims = Claims::from([(
            Claimant::Queue(anchored::queue_name(1, 0)),
            set(&[(0, END)]),
        )]);
        assert_eq!(needed_offsets(&claims, &bounds(&[])), set(&[]));
    }
}

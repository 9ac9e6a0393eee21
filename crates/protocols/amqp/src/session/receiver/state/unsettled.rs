//! The deliveries of a channel that its client has not settled, by their tags.
//!
//! Deliveries with consecutive tags and offsets share an entry, so a consumer that holds a whole queue takes little memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::driver::rpc::DeliveredRange;
use crate::session::receiver::events::Subscription;

/// Deliveries share an entry only within this time. Their timeout may begin so much later.
const SHARING_TIME_MAX: Duration = Duration::from_millis(100);

/// Consecutive deliveries from one partition of one subscription.
#[derive(Clone)]
pub(super) struct HeldDeliveries {
    pub subscription: Subscription,
    pub partition: usize,
    pub range: DeliveredRange,
    pub since: Duration,
    /// The deliveries came by `basic.get`.
    pub is_fetched: bool,
}

#[derive(Default)]
pub(super) struct UnsettledDeliveries {
    /// By the last tag. An entry has one tag for each of its offsets, and the time of its last delivery.
    entries: BTreeMap<u64, HeldDeliveries>,
    len: usize,
    fetched: usize,
    /// When the newest entry began.
    began_at: Duration,
}

impl HeldDeliveries {
    pub(super) fn len(&self) -> u32 {
        self.range.len().try_into().unwrap_or(u32::MAX)
    }

    /// The tags of the deliveries, given the last one.
    fn tags(&self, last: u64) -> RangeInclusive<u64> {
        last + 1 - u64::from(self.len())..=last
    }

    /// Keeps the deliveries before a tag, and returns the others.
    fn split_off(&mut self, last: u64, tag: u64) -> HeldDeliveries {
        let mut rest = self.clone();
        self.range.offsets.end -= (last + 1 - tag).cast_signed();
        rest.range.offsets.start = self.range.offsets.end;
        rest
    }
}

impl UnsettledDeliveries {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// How many deliveries went to consumers, not to `basic.get`. Only those count against a prefetch.
    pub(super) fn consumed(&self) -> usize {
        self.len - self.fetched
    }

    /// The entries, the oldest first.
    pub(super) fn values(&self) -> impl Iterator<Item = &HeldDeliveries> {
        self.entries.values()
    }

    /// The entries with their tags.
    pub(super) fn iter(&self) -> impl Iterator<Item = (RangeInclusive<u64>, &HeldDeliveries)> {
        self.entries.iter().map(|(last, held)| (held.tags(*last), held))
    }

    /// The entry that has a tag.
    pub(super) fn get(&self, tag: u64) -> Option<&HeldDeliveries> {
        let (last, held) = self.entries.range(tag..).next()?;
        held.tags(*last).contains(&tag).then_some(held)
    }

    /// Adds one delivery, whose tag is the highest so far.
    pub(super) fn push(&mut self, tag: u64, mut held: HeldDeliveries) {
        self.len += 1;
        self.fetched += usize::from(held.is_fetched);
        if let Some(mut last) = self.entries.last_entry()
            && *last.key() + 1 == tag
            && last.get().subscription == held.subscription
            && last.get().partition == held.partition
            && held.since < self.began_at + SHARING_TIME_MAX
            && last.get_mut().range.absorb(&held.range)
        {
            held.range = last.remove().range;
        } else {
            self.began_at = held.since;
        }
        self.entries.insert(tag, held);
    }

    /// Removes the deliveries with these tags that `which` selects.
    pub(super) fn extract(
        &mut self,
        tags: RangeInclusive<u64>,
        which: impl Fn(&HeldDeliveries) -> bool,
    ) -> impl Iterator<Item = HeldDeliveries> {
        self.split_before(*tags.start());
        if let Some(next) = tags.end().checked_add(1) {
            self.split_before(next);
        }

        let taken = self.entries.extract_if(tags, move |_, held| which(held)).map(|(_, held)| held);
        taken.inspect(|held| {
            self.len -= held.len() as usize;
            if held.is_fetched {
                self.fetched -= held.len() as usize;
            }
        })
    }

    /// Makes a tag the first of its entry.
    fn split_before(&mut self, tag: u64) {
        let Some((&last, held)) = self.entries.range_mut(tag..).next() else { return };
        if *held.tags(last).start() < tag {
            let rest = held.split_off(last, tag);
            let before = std::mem::replace(held, rest);
            self.entries.insert(tag - 1, before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(offsets: impl IntoIterator<Item = i64>) -> UnsettledDeliveries {
        let mut unsettled = UnsettledDeliveries::default();
        for (tag, offset) in (1..).zip(offsets) {
            let range = DeliveredRange { offsets: offset..offset + 1, level: 0, epoch: 0 };
            unsettled.push(
                tag,
                HeldDeliveries {
                    subscription: Subscription(1),
                    partition: 0,
                    range,
                    since: Duration::ZERO,
                    is_fetched: false,
                },
            );
        }
        unsettled
    }

    #[test]
    fn consecutive_deliveries_share_an_entry() {
        let unsettled = holding(7..100_007);
        assert_eq!((unsettled.len(), unsettled.entries.len()), (100_000, 1));
    }

    #[test]
    fn every_range_of_tags_gives_its_own_offsets_and_leaves_the_others() {
        let offsets = [10, 11, 12, 13, 20, 5, 6];
        let each = |it: &HeldDeliveries| it.range.offsets.clone();
        for (first, last) in (0..9).flat_map(|first| (first..9).map(move |last| (first, last))) {
            let mut unsettled = holding(offsets);
            let taken =
                Vec::from_iter(unsettled.extract(first..=last, |_| true).flat_map(|it| each(&it)));
            let (inside, outside): (Vec<_>, Vec<_>) =
                (1..).zip(offsets).partition(|it| (first..=last).contains(&it.0));
            assert_eq!(taken, Vec::from_iter(inside.iter().map(|it| it.1)), "{first}..={last}");

            let left = Vec::from_iter(unsettled.iter().flat_map(|(tags, it)| tags.zip(each(it))));
            assert_eq!((&left, unsettled.len()), (&outside, outside.len()), "{first}..={last}");
            assert!(
                (0..9).all(|tag| unsettled.get(tag).is_some() == left.iter().any(|it| it.0 == tag))
            );
        }
    }
}

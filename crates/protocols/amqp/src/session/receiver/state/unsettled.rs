//! The deliveries of a channel that its client has not settled, by their tags.
//!
//! Deliveries with consecutive tags and offsets share an entry, so a consumer that holds a whole
//! queue takes little memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::driver::rpc::DeliveredRange;
use crate::session::receiver::events::SubscriptionId;

/// Deliveries share an entry only within this time. Their timeout may begin so much later.
const MERGE_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Consecutive deliveries from one partition of one subscription.
#[derive(Clone)]
pub(super) struct DeliveryRun {
    pub subscription: SubscriptionId,
    pub partition: usize,
    pub range: DeliveredRange,
    pub delivered_at: Duration,
    /// The deliveries came by `basic.get`.
    pub is_basic_get: bool,
}

#[derive(Default)]
pub(super) struct UnsettledDeliveries {
    /// By the last tag. An entry has one tag for each of its offsets, and the time of its last
    /// delivery.
    entries: BTreeMap<u64, DeliveryRun>,
    len: usize,
    basic_get_count: usize,
    /// When the newest entry began.
    last_entry_started_at: Duration,
}

impl DeliveryRun {
    pub(super) fn len(&self) -> u32 {
        self.range.len().try_into().unwrap_or(u32::MAX)
    }

    /// Returns the delivery tags of the run, given its last one.
    fn tags(&self, last_tag: u64) -> RangeInclusive<u64> {
        last_tag + 1 - u64::from(self.len())..=last_tag
    }

    /// Keeps the deliveries before `tag`, and returns the others. `last_tag` is the run's last
    /// delivery tag.
    fn split_off(&mut self, last_tag: u64, tag: u64) -> DeliveryRun {
        let mut rest = self.clone();
        self.range.offsets.end -= (last_tag + 1 - tag).cast_signed();
        rest.range.offsets.start = self.range.offsets.end;
        rest
    }
}

impl UnsettledDeliveries {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// How many deliveries went to consumers, not to `basic.get`. Only those count against a
    /// prefetch.
    pub(super) fn prefetch_used(&self) -> usize {
        self.len - self.basic_get_count
    }

    /// The entries, the oldest first.
    pub(super) fn values(&self) -> impl Iterator<Item = &DeliveryRun> {
        self.entries.values()
    }

    /// The entries with their tags.
    pub(super) fn iter(&self) -> impl Iterator<Item = (RangeInclusive<u64>, &DeliveryRun)> {
        self.entries
            .iter()
            .map(|(last_tag, run)| (run.tags(*last_tag), run))
    }

    /// The entry that has a tag.
    pub(super) fn get(&self, tag: u64) -> Option<&DeliveryRun> {
        let (last_tag, run) = self.entries.range(tag..).next()?;
        run.tags(*last_tag).contains(&tag).then_some(run)
    }

    /// Adds one delivery, whose tag is the highest so far. To save memory, it joins the newest
    /// entry if its tag and offset follow directly, and that entry is recent.
    pub(super) fn push(&mut self, tag: u64, mut delivery: DeliveryRun) {
        self.len += 1;
        self.basic_get_count += usize::from(delivery.is_basic_get);
        if let Some(mut last_entry) = self.entries.last_entry()
            && *last_entry.key() + 1 == tag
            && last_entry.get().subscription == delivery.subscription
            && last_entry.get().partition == delivery.partition
            && delivery.delivered_at < self.last_entry_started_at + MERGE_INTERVAL_MAX
            && last_entry.get_mut().range.try_extend(&delivery.range)
        {
            delivery.range = last_entry.remove().range;
        } else {
            self.last_entry_started_at = delivery.delivered_at;
        }
        self.entries.insert(tag, delivery);
    }

    /// Removes and returns the deliveries with these tags that `is_selected` accepts. Entries that
    /// reach beyond the tags are split first.
    pub(super) fn extract(
        &mut self,
        tags: RangeInclusive<u64>,
        is_selected: impl Fn(&DeliveryRun) -> bool,
    ) -> impl Iterator<Item = DeliveryRun> {
        self.split_before(*tags.start());
        if let Some(next) = tags.end().checked_add(1) {
            self.split_before(next);
        }

        let removed = self
            .entries
            .extract_if(tags, move |_, run| is_selected(run))
            .map(|(_, run)| run);
        removed.inspect(|run| {
            self.len -= run.len() as usize;
            if run.is_basic_get {
                self.basic_get_count -= run.len() as usize;
            }
        })
    }

    /// Splits the entry that contains `tag`, so that an entry begins with that tag.
    fn split_before(&mut self, tag: u64) {
        let Some((&last_tag, run)) = self.entries.range_mut(tag..).next() else {
            return;
        };
        if *run.tags(last_tag).start() < tag {
            let rest = run.split_off(last_tag, tag);
            let before = std::mem::replace(run, rest);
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
            let range = DeliveredRange {
                offsets: offset..offset + 1,
                priority_level: 0,
                epoch: 0,
            };
            unsettled.push(
                tag,
                DeliveryRun {
                    subscription: SubscriptionId(1),
                    partition: 0,
                    range,
                    delivered_at: Duration::ZERO,
                    is_basic_get: false,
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
        let each = |deliveries: &DeliveryRun| deliveries.range.offsets.clone();
        for (first, last) in (0..9).flat_map(|first| (first..9).map(move |last| (first, last))) {
            let mut unsettled = holding(offsets);
            let taken = Vec::from_iter(
                unsettled
                    .extract(first..=last, |_| true)
                    .flat_map(|deliveries| each(&deliveries)),
            );
            let (inside, outside): (Vec<_>, Vec<_>) = (1..)
                .zip(offsets)
                .partition(|entry| (first..=last).contains(&entry.0));
            assert_eq!(
                taken,
                Vec::from_iter(inside.iter().map(|entry| entry.1)),
                "{first}..={last}"
            );

            let left = Vec::from_iter(
                unsettled
                    .iter()
                    .flat_map(|(tags, deliveries)| tags.zip(each(deliveries))),
            );
            assert_eq!(
                (&left, unsettled.len()),
                (&outside, outside.len()),
                "{first}..={last}"
            );
            assert!(
                (0..9)
                    .all(|tag| unsettled.get(tag).is_some()
                        == left.iter().any(|entry| entry.0 == tag))
            );
        }
    }
}

//! A map from each key in the dirty part of a log to its last offset. It takes 16 bytes per key.
//!
//! A slot holds 96 bits of the key's hash, and a 32-bit offset relative to the start of the map.
//! Two keys with the same 96 bits are taken for the same key. The default size holds 7 million
//! keys, for which the chance of one such pair is 1 in 2^51. With 64 bits it would be 1 in 2^19,
//! which a cluster that compacts for years would run into. The hash uses a secret, so nobody can
//! provoke a collision.
//!
//! The map uses open addressing with linear probing, because adjacent slots share a cache line. Its
//! size is fixed when it is created. The caller checks the capacity before it adds keys, and stops
//! when the map is full.

use records::Offset;

use super::hash::{HashSecret, hash};

/// Size of a slot, in bytes.
pub(crate) const SLOT_BYTES: usize = 16;

/// Number of keys that are looked up together (see [`KeyMap::prefetch_slots`]). Their slots fit
/// into the L1 cache.
pub(crate) const LOOKUP_GROUP_SIZE: usize = 256;

/// The first three words are the hash. The fourth is the relative offset plus one, or 0 if the slot
/// is free.
type Slot = [u32; 4];
const _: () = assert!(size_of::<Slot>() == SLOT_BYTES);

/// Limits the size of a map.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyMapLimits {
    pub bytes_max: usize,
    /// The share of slots that may be used.
    pub load_factor: f64,
}

/// The part of a key's hash that is compared, and the slot at which the search starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashedKey {
    home_slot: usize,
    hash_words: [u32; 3],
}

/// The keys and their last offsets.
#[derive(Debug)]
pub(crate) struct KeyMap {
    slots: Vec<Slot>,
    key_count: usize,
    key_capacity: usize,
    secret: HashSecret,
    start_offset: Offset,
    /// Every record before this offset has been added to the map.
    end_offset: Offset,
}

impl KeyMap {
    /// Creates a map for the offsets from `start_offset` up to `end_offset` (exclusive). It has no
    /// more slots than that many offsets need.
    pub fn new(
        limits: KeyMapLimits,
        secret: HashSecret,
        start_offset: Offset,
        end_offset: Offset,
    ) -> KeyMap {
        let load_factor = limits.load_factor.clamp(0.01, 0.99);
        let slots_max = (limits.bytes_max / SLOT_BYTES).max(2);
        let offset_count = usize::try_from(end_offset - start_offset).unwrap_or(usize::MAX);
        let slot_count = slots_for_keys(offset_count, load_factor).min(slots_max);
        KeyMap::with_slots(
            slot_count,
            capacity_for_slots(slot_count, load_factor),
            secret,
            start_offset,
        )
    }

    /// An empty map for the offsets from `start_offset` on.
    fn with_slots(
        slot_count: usize,
        key_capacity: usize,
        secret: HashSecret,
        start_offset: Offset,
    ) -> KeyMap {
        KeyMap {
            slots: vec![[0; 4]; slot_count],
            key_count: 0,
            key_capacity,
            secret,
            start_offset,
            end_offset: start_offset,
        }
    }

    /// Whether `new_keys` more keys fit, the last of them at `last_offset`. An empty map grows if
    /// necessary: at least one batch must fit, or compaction would never make progress. No key fits
    /// if `last_offset` is too far from the start of the map, because slots store 32-bit relative
    /// offsets.
    pub fn try_reserve(&mut self, new_keys: usize, last_offset: Offset) -> bool {
        if u32::try_from(last_offset - self.start_offset)
            .map_or(true, |relative| relative == u32::MAX)
        {
            return false;
        }
        if self.key_count + new_keys <= self.key_capacity {
            return true;
        }
        if self.key_count > 0 {
            return false;
        }

        let slot_count = slots_for_keys(new_keys, 0.5);
        let end_offset = self.end_offset;
        *self = KeyMap {
            end_offset,
            ..KeyMap::with_slots(slot_count, new_keys, self.secret, self.start_offset)
        };
        true
    }

    /// Hashes a key. The result is valid until the next call to [`KeyMap::try_reserve`].
    pub fn hash_key(&self, key: &[u8]) -> HashedKey {
        let (first, second) = hash(self.secret, key);
        let words = [
            low_32_bits(first),
            low_32_bits(first >> 32),
            low_32_bits(second),
        ];
        HashedKey {
            home_slot: home_slot_of(first, self.slots.len()),
            hash_words: words,
        }
    }

    /// Loads the slots of several keys into the cache at once. Without this, every lookup would
    /// wait for memory, which is most of the cost of a map that is larger than the caches.
    pub fn prefetch_slots(&self, keys: impl Iterator<Item = HashedKey>) {
        let slots = keys.filter_map(|key| self.slots.get(key.home_slot));
        std::hint::black_box(slots.fold(0, |all, slot| all ^ slot[3]));
    }

    /// Records that the last record of `key` so far is at `offset`.
    pub fn put(&mut self, key: HashedKey, offset: Offset) {
        let Ok(relative_offset) = u32::try_from(offset - self.start_offset) else {
            return;
        };
        let Some(slot_index) = self.find_slot(key) else {
            return;
        };
        let Some(slot) = self.slots.get_mut(slot_index) else {
            return;
        };
        // The last word of a slot is the relative offset plus one, or 0 if the slot is free.
        self.key_count += usize::from(slot[3] == 0);
        let [first, second, third] = key.hash_words;
        *slot = [first, second, third, relative_offset.saturating_add(1)];
    }

    /// The offset of the key's last record, if the key was added.
    pub fn get(&self, key: HashedKey) -> Option<Offset> {
        let [.., relative] = *self.slots.get(self.find_slot(key)?)?;
        let relative = relative.checked_sub(1)?;
        Some(self.start_offset.plus(i64::from(relative)))
    }

    /// Records that all keys before `end` were added.
    pub fn advance_end_offset(&mut self, end: Offset) {
        self.end_offset = self.end_offset.max(end);
    }

    /// Every record before this offset was added. The map knows nothing about later records.
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.key_count
    }

    /// Finds by linear probing the index of the slot that holds the key, or of the free slot where
    /// it belongs. A slot has three words of the hash, and a fourth that is 0 if the slot is free.
    fn find_slot(
        &self,
        HashedKey {
            home_slot,
            hash_words,
        }: HashedKey,
    ) -> Option<usize> {
        let is_match_or_free = |(_, slot): &(usize, &Slot)| {
            slot[3] == 0
                || (slot[0] == hash_words[0]
                    && slot[1] == hash_words[1]
                    && slot[2] == hash_words[2])
        };
        let (before, after) = self.slots.split_at_checked(home_slot)?;
        let slot_index = after
            .iter()
            .enumerate()
            .find(is_match_or_free)
            .map(|(index, _)| index + home_slot);
        slot_index.or_else(|| {
            before
                .iter()
                .enumerate()
                .find(is_match_or_free)
                .map(|(index, _)| index)
        })
    }
}

fn low_32_bits(bits: u64) -> u32 {
    u32::try_from(bits & u64::from(u32::MAX)).unwrap_or_default()
}

/// Maps the hash evenly to the slots, by its upper bits.
fn home_slot_of(hash: u64, slots: usize) -> usize {
    let slots = u128::try_from(slots).unwrap_or_default();
    usize::try_from((u128::from(hash) * slots) >> 64).unwrap_or_default()
}

/// How many keys a table with this many slots may hold.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a fraction of a slot count needs no more precision than a float has"
)]
fn capacity_for_slots(slots: usize, load_factor: f64) -> usize {
    // One slot stays free, so that every search ends.
    ((slots as f64 * load_factor) as usize).clamp(1, slots.saturating_sub(1).max(1))
}

/// How many slots a table needs for this many keys.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a fraction of a slot count needs no more precision than a float has"
)]
fn slots_for_keys(keys: usize, load_factor: f64) -> usize {
    ((keys as f64 / load_factor) as usize).saturating_add(2)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const SECRET: HashSecret = HashSecret(1, 2);

    #[test]
    fn the_last_offset_of_each_key_is_found() {
        let size = KeyMapLimits {
            bytes_max: 1 << 20,
            load_factor: 0.9,
        };
        let mut map = KeyMap::new(size, SECRET, Offset(1000), Offset(50_000));
        let mut model = BTreeMap::new();
        for n in 0..40_000_i64 {
            let key = format!("key-{}", (n * 7919) % 10_007);
            let offset = Offset(1000 + n);
            assert!(map.try_reserve(1, offset));
            map.put(map.hash_key(key.as_bytes()), offset);
            model.insert(key, offset);
        }

        assert_eq!(map.len(), model.len());
        for (key, offset) in &model {
            assert_eq!(
                map.get(map.hash_key(key.as_bytes())),
                Some(*offset),
                "{key}"
            );
        }
        assert_eq!(map.get(map.hash_key(b"never written")), None);
    }

    #[test]
    fn a_full_map_says_so_and_still_finds() {
        let size = KeyMapLimits {
            bytes_max: 100 * SLOT_BYTES,
            load_factor: 0.9,
        };
        let mut map = KeyMap::new(size, SECRET, Offset(0), Offset(1_000_000));
        let mut entered = 0_i64;
        while map.try_reserve(1, Offset(entered)) {
            map.put(map.hash_key(&entered.to_be_bytes()), Offset(entered));
            entered += 1;
        }

        assert_eq!(entered, 90);
        for n in 0..entered {
            assert_eq!(map.get(map.hash_key(&n.to_be_bytes())), Some(Offset(n)));
        }
        assert_eq!(map.get(map.hash_key(b"other")), None);
    }

    #[test]
    fn one_batch_always_fits_and_the_offsets_have_a_limit() {
        let size = KeyMapLimits {
            bytes_max: 1,
            load_factor: 0.9,
        };
        let mut map = KeyMap::new(size, SECRET, Offset(0), Offset(1_000_000));
        assert!(map.try_reserve(5000, Offset(4999)));
        for n in 0..5000_i64 {
            map.put(map.hash_key(&n.to_be_bytes()), Offset(n));
        }
        assert_eq!(
            map.get(map.hash_key(&77_i64.to_be_bytes())),
            Some(Offset(77))
        );
        assert!(
            !map.try_reserve(1, Offset(5000)),
            "only the first batch may exceed the limit"
        );

        let size = KeyMapLimits {
            bytes_max: 1 << 20,
            load_factor: 0.9,
        };
        let mut map = KeyMap::new(size, SECRET, Offset(5), Offset(1 << 40));
        assert!(map.try_reserve(1, Offset(5 + i64::from(u32::MAX) - 1)));
        assert!(!map.try_reserve(1, Offset(5 + i64::from(u32::MAX))));
    }
}

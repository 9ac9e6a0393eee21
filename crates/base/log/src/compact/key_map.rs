//! A map from each key in the dirty part of a log to its last offset. It takes 16 bytes per key.
//!
//! A slot holds 96 bits of the key's hash, and a 32-bit offset relative to the start of the map.
//! Two keys with the same 96 bits are taken for the same key. The default size holds 7 million
//! keys, for which the chance of one such pair is 1 in 2^51. With 64 bits it would be 1 in 2^19,
//! which a cluster that compacts for years would run into. The hash uses a secret, so nobody can
//! provoke a collision.
//!
//! The map uses open addressing with linear probing, because adjacent slots share a cache line. Its
//! size is fixed when it is created. The caller checks for room before it adds keys, and stops when
//! there is none.

use records::Offset;

use super::hash::{Secret, hash};

/// Size of a slot, in bytes.
pub(crate) const SLOT_BYTES: usize = 16;

/// Number of keys that are looked up together (see [`KeyMap::fetch`]). Their slots fit into the L1
/// cache.
pub(crate) const LOOKED_UP_TOGETHER: usize = 256;

/// The first three words are the hash. The fourth is the relative offset plus one, or 0 if the slot
/// is free.
type Slot = [u32; 4];
const _: () = assert!(size_of::<Slot>() == SLOT_BYTES);

/// Limits the size of a map.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MapSize {
    pub bytes_max: usize,
    /// The share of slots that may be used.
    pub load_factor: f64,
}

/// The part of a key's hash that is compared, and the slot at which the search starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashedKey {
    place: usize,
    words: [u32; 3],
}

/// The keys and their last offsets.
#[derive(Debug)]
pub(crate) struct KeyMap {
    slots: Vec<Slot>,
    used: usize,
    used_max: usize,
    secret: Secret,
    from: Offset,
    /// Every record before this offset has been added to the map.
    end: Offset,
}

impl KeyMap {
    /// Creates a map for the offsets from `from` up to `end` (exclusive). It has no more slots than
    /// that many offsets need.
    pub fn new(size: MapSize, secret: Secret, from: Offset, end: Offset) -> KeyMap {
        let load = size.load_factor.clamp(0.01, 0.99);
        let slots_max = (size.bytes_max / SLOT_BYTES).max(2);
        let offsets = usize::try_from(end - from).unwrap_or(usize::MAX);
        let slots = slots_for(offsets, load).min(slots_max);
        KeyMap::with_slots(slots, used_max(slots, load), secret, from)
    }

    fn with_slots(slots: usize, used_max: usize, secret: Secret, from: Offset) -> KeyMap {
        KeyMap { slots: vec![[0; 4]; slots], used: 0, used_max, secret, from, end: from }
    }

    /// Whether `keys` more keys fit, the last of them at offset `last`. An empty map grows if
    /// necessary: at least one batch must fit, or compaction would never make progress. No key fits
    /// if `last` is too far from the start of the map for 32 bits.
    pub fn make_room(&mut self, keys: usize, last: Offset) -> bool {
        if u32::try_from(last - self.from).map_or(true, |relative| relative == u32::MAX) {
            return false;
        }
        if self.used + keys <= self.used_max {
            return true;
        }
        if self.used > 0 {
            return false;
        }

        let slots = slots_for(keys, 0.5);
        let end = self.end;
        *self = KeyMap { end, ..KeyMap::with_slots(slots, keys, self.secret, self.from) };
        true
    }

    /// Hashes a key. The result is valid until the next call to [`KeyMap::make_room`].
    pub fn hashed(&self, key: &[u8]) -> HashedKey {
        let (first, second) = hash(self.secret, key);
        let words = [low(first), low(first >> 32), low(second)];
        HashedKey { place: place_of(first, self.slots.len()), words }
    }

    /// Loads the slots of several keys into the cache at once. Without this, every lookup would
    /// wait for memory, which is most of the cost of a map that is larger than the caches.
    pub fn fetch(&self, keys: impl Iterator<Item = HashedKey>) {
        let slots = keys.filter_map(|key| self.slots.get(key.place));
        std::hint::black_box(slots.fold(0, |all, slot| all ^ slot[3]));
    }

    /// Notes that the last record of `key` so far is at `offset`.
    pub fn put(&mut self, key: HashedKey, offset: Offset) {
        let Ok(relative) = u32::try_from(offset - self.from) else { return };
        let Some(at) = self.find(key) else { return };
        let Some(slot) = self.slots.get_mut(at) else { return };
        self.used += usize::from(slot[3] == 0);
        let [first, second, third] = key.words;
        *slot = [first, second, third, relative.saturating_add(1)];
    }

    /// The offset of the key's last record, if the key was added.
    pub fn get(&self, key: HashedKey) -> Option<Offset> {
        let [.., relative] = *self.slots.get(self.find(key)?)?;
        let relative = relative.checked_sub(1)?;
        Some(self.from.plus(i64::from(relative)))
    }

    /// Notes that everything before `end` was added.
    pub fn entered(&mut self, end: Offset) {
        self.end = self.end.max(end);
    }

    /// Every record before this offset was added. The map knows nothing about later records.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.used
    }

    /// The index of the slot that holds the key, or of the free slot where it belongs.
    fn find(&self, HashedKey { place, words }: HashedKey) -> Option<usize> {
        let is_match_or_free = |(_, slot): &(usize, &Slot)| {
            slot[3] == 0 || (slot[0] == words[0] && slot[1] == words[1] && slot[2] == words[2])
        };
        let (before, after) = self.slots.split_at_checked(place)?;
        let found = after.iter().enumerate().find(is_match_or_free).map(|(at, _)| at + place);
        found.or_else(|| before.iter().enumerate().find(is_match_or_free).map(|(at, _)| at))
    }
}

fn low(bits: u64) -> u32 {
    u32::try_from(bits & u64::from(u32::MAX)).unwrap_or_default()
}

/// Maps the hash evenly to the slots, by its upper bits.
fn place_of(hash: u64, slots: usize) -> usize {
    let slots = u128::try_from(slots).unwrap_or_default();
    usize::try_from((u128::from(hash) * slots) >> 64).unwrap_or_default()
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a fraction of a slot count needs no more precision than a float has"
)]
fn used_max(slots: usize, load: f64) -> usize {
    // One slot stays free, so that every search ends.
    ((slots as f64 * load) as usize).clamp(1, slots.saturating_sub(1).max(1))
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a fraction of a slot count needs no more precision than a float has"
)]
fn slots_for(keys: usize, load: f64) -> usize {
    ((keys as f64 / load) as usize).saturating_add(2)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const SECRET: Secret = Secret(1, 2);

    #[test]
    fn the_last_offset_of_each_key_is_found() {
        let size = MapSize { bytes_max: 1 << 20, load_factor: 0.9 };
        let mut map = KeyMap::new(size, SECRET, Offset(1000), Offset(50_000));
        let mut model = BTreeMap::new();
        for n in 0..40_000_i64 {
            let key = format!("key-{}", (n * 7919) % 10_007);
            let offset = Offset(1000 + n);
            assert!(map.make_room(1, offset));
            map.put(map.hashed(key.as_bytes()), offset);
            model.insert(key, offset);
        }

        assert_eq!(map.len(), model.len());
        for (key, offset) in &model {
            assert_eq!(map.get(map.hashed(key.as_bytes())), Some(*offset), "{key}");
        }
        assert_eq!(map.get(map.hashed(b"never written")), None);
    }

    #[test]
    fn a_full_map_says_so_and_still_finds() {
        let size = MapSize { bytes_max: 100 * SLOT_BYTES, load_factor: 0.9 };
        let mut map = KeyMap::new(size, SECRET, Offset(0), Offset(1_000_000));
        let mut entered = 0_i64;
        while map.make_room(1, Offset(entered)) {
            map.put(map.hashed(&entered.to_be_bytes()), Offset(entered));
            entered += 1;
        }

        assert_eq!(entered, 90);
        for n in 0..entered {
            assert_eq!(map.get(map.hashed(&n.to_be_bytes())), Some(Offset(n)));
        }
        assert_eq!(map.get(map.hashed(b"other")), None);
    }

    #[test]
    fn one_batch_always_fits_and_the_offsets_have_a_limit() {
        let size = MapSize { bytes_max: 1, load_factor: 0.9 };
        let mut map = KeyMap::new(size, SECRET, Offset(0), Offset(1_000_000));
        assert!(map.make_room(5000, Offset(4999)));
        for n in 0..5000_i64 {
            map.put(map.hashed(&n.to_be_bytes()), Offset(n));
        }
        assert_eq!(map.get(map.hashed(&77_i64.to_be_bytes())), Some(Offset(77)));
        assert!(!map.make_room(1, Offset(5000)), "only the first batch may exceed the limit");

        let size = MapSize { bytes_max: 1 << 20, load_factor: 0.9 };
        let mut map = KeyMap::new(size, SECRET, Offset(5), Offset(1 << 40));
        assert!(map.make_room(1, Offset(5 + i64::from(u32::MAX) - 1)));
        assert!(!map.make_room(1, Offset(5 + i64::from(u32::MAX))));
    }
}

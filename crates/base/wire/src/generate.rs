//! Random message values, for property tests and the differential test.
//!
//! Only fields that exist in the version differ from their defaults, so that every generated value
//! must survive a round trip. The same seed gives the same values.

use bytes::Bytes;
use uuid::Uuid;

use crate::payload::Records;
use crate::text::Str;
use crate::value::{Nullable, Version};

/// A small deterministic random number generator (SplitMix64).
#[derive(Debug, Clone)]
pub struct Dice {
    state: u64,
    /// See [`Dice::plain_id`].
    plain_id: Option<Uuid>,
}

impl Dice {
    /// Creates a generator. The same seed gives the same sequence.
    pub fn new(seed: u64) -> Self {
        Dice {
            state: seed,
            plain_id: None,
        }
    }

    /// Generates one ordinary message: texts are `x`, ids are `id`, numbers are 1, flags are off,
    /// lists have one item, and nothing is null.
    pub fn plain(id: Uuid) -> Self {
        Dice {
            state: 0,
            plain_id: Some(id),
        }
    }

    /// Returns the next random number.
    pub fn roll(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a random number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        if self.plain_id.is_some() {
            return 1;
        }
        let bound = u64::try_from(bound).unwrap_or(u64::MAX).max(1);
        usize::try_from(self.roll() % bound).unwrap_or(0)
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.roll().to_le_bytes()[0]).collect()
    }
}

/// A type that can generate random values.
pub trait Generate: Sized {
    /// Generates a value that can be encoded in this version.
    fn generate(dice: &mut Dice, version: Version) -> Self;
}

macro_rules! numbers {
    ($($ty:ty)*) => {$(
        impl Generate for $ty {
            fn generate(dice: &mut Dice, _version: Version) -> Self {
                // Codecs tend to fail at the limits of the range and at zero.
                match dice.below(8) {
                    _ if dice.plain_id.is_some() => 1,
                    0 => <$ty>::MIN,
                    1 => <$ty>::MAX,
                    2 => 0,
                    _ => {
                        let mut bytes = [0; size_of::<$ty>()];
                        let random = dice.roll().to_le_bytes();
                        bytes.iter_mut().zip(random).for_each(|(to, from)| *to = from);
                        <$ty>::from_le_bytes(bytes)
                    }
                }
            }
        }
    )*};
}

numbers!(i8 i16 u16 i32 u32 i64);

/// Never generates NaN, which is not equal to itself.
impl Generate for f64 {
    fn generate(dice: &mut Dice, version: Version) -> Self {
        let value = f64::from(i32::generate(dice, version));
        if dice.below(2) == 0 {
            value / 1000.0
        } else {
            value
        }
    }
}

impl Generate for bool {
    fn generate(dice: &mut Dice, _version: Version) -> Self {
        dice.below(2) == 0
    }
}

impl Generate for Uuid {
    fn generate(dice: &mut Dice, _version: Version) -> Self {
        let high = dice.roll();
        let low = dice.roll();
        dice.plain_id.unwrap_or(Uuid::from_u64_pair(high, low))
    }
}

impl Generate for Str {
    fn generate(dice: &mut Dice, _version: Version) -> Self {
        const LETTERS: [char; 8] = ['Z', 'x', '.', '0', '\0', 'ß', '語', '🦀'];
        // Sometimes long enough for a compact length of two bytes.
        let len = if dice.below(16) == 0 {
            200
        } else {
            dice.below(8)
        };
        let text: String = (0..len)
            .map(|_| LETTERS[dice.below(LETTERS.len())])
            .collect();
        Str::from(text)
    }
}

impl Generate for Bytes {
    fn generate(dice: &mut Dice, _version: Version) -> Self {
        // Sometimes long enough to be shared instead of copied.
        let len = if dice.below(8) == 0 {
            crate::sink::SHARE_MIN + dice.below(9)
        } else {
            dice.below(20)
        };
        Bytes::from(dice.bytes(len))
    }
}

impl Generate for Records {
    fn generate(dice: &mut Dice, version: Version) -> Self {
        Records::from(Bytes::generate(dice, version))
    }
}

impl<T: Generate> Generate for Vec<T> {
    fn generate(dice: &mut Dice, version: Version) -> Self {
        let len = dice.below(4);
        (0..len).map(|_| T::generate(dice, version)).collect()
    }
}

impl<T: Generate + Nullable> Generate for Option<T> {
    fn generate(dice: &mut Dice, version: Version) -> Self {
        (dice.below(4) != 0).then(|| T::generate(dice, version))
    }
}

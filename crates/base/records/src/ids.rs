//! The number types that all layers share: offsets, epochs, producer ids, timestamps.
//!
//! Each is a newtype, so that an offset cannot be passed where an epoch belongs. Arithmetic on
//! offsets and timestamps saturates: a malicious batch at the end of the number range must neither
//! wrap around to a small offset nor cause a panic.

use std::fmt;
use std::ops::{Add, Sub};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, serde::Serialize, serde::Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$inner> for $name {
            fn from(number: $inner) -> Self {
                Self(number)
            }
        }
    };
}

number! {
    /// The logical number of a record in its partition. Not to be confused with a position, which
    /// counts bytes.
    Offset(i64)
}
number! {
    /// Increases with every leader change of a partition.
    LeaderEpoch(i32)
}
number! {
    /// Identifies an idempotent or transactional producer.
    ProducerId(i64)
}
number! {
    /// The incarnation of a producer id. Batches of older epochs are fenced.
    ProducerEpoch(i16)
}
number! {
    /// Milliseconds since the Unix epoch; [`Timestamp::NONE`] if there is none.
    Timestamp(i64)
}

impl ProducerId {
    /// No cluster hands out ids from here on, not even one that was restored from a backup.
    const FIRST_GATEWAY_ID: i64 = 1 << 61;
    const FIRST_IDEMPOTENCY_KEY_ID: i64 = 1 << 62;

    /// An id for a gateway's own batches, made of a random number.
    #[must_use]
    pub fn for_gateway(random: u64) -> ProducerId {
        ProducerId((random >> 3).cast_signed() | Self::FIRST_GATEWAY_ID)
    }

    /// Whether this id is in the range that only gateways may use.
    #[must_use]
    #[inline]
    pub fn is_reserved(self) -> bool {
        self.0 >= Self::FIRST_GATEWAY_ID
    }

    /// The producer id that stands for an idempotency key, given the key's digest. It is used for
    /// one batch.
    #[must_use]
    pub fn for_idempotency_key(digest: [u8; 8]) -> ProducerId {
        ProducerId(i64::from_be_bytes(digest) & i64::MAX | Self::FIRST_IDEMPOTENCY_KEY_ID)
    }

    /// Whether it stands for an idempotency key.
    #[must_use]
    pub fn is_idempotency_key(self) -> bool {
        self.0 >= Self::FIRST_IDEMPOTENCY_KEY_ID
    }
}

impl LeaderEpoch {
    const ERA_BITS: u32 = 20;

    /// The *era* of this epoch, which is its upper bits. The promotion of a mirror begins the next
    /// era. Producer ids of earlier eras are those of another cluster.
    #[must_use]
    #[inline]
    pub fn era(self) -> i16 {
        (self.0 >> Self::ERA_BITS) as i16
    }

    /// The first epoch of the next era. `None` in the last two eras, so that enough epochs remain
    /// for elections.
    #[must_use]
    pub fn first_of_next_era(self) -> Option<LeaderEpoch> {
        let next = i32::from(self.era()) + 1;
        (next + 1)
            .checked_mul(1 << Self::ERA_BITS)
            .map(|_| LeaderEpoch(next << Self::ERA_BITS))
    }
}

impl Offset {
    /// The first offset of a partition.
    pub const ZERO: Self = Self(0);
    /// The highest possible offset.
    pub const MAX: Self = Self(i64::MAX);

    /// The offset after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        self.plus(1)
    }

    /// The offset `records` after this one, or before it if negative.
    #[must_use]
    pub const fn plus(self, records: i64) -> Self {
        Self(self.0.saturating_add(records))
    }
}

impl Add<i64> for Offset {
    type Output = Self;

    fn add(self, records: i64) -> Self {
        self.plus(records)
    }
}

impl Sub<i64> for Offset {
    type Output = Self;

    fn sub(self, records: i64) -> Self {
        Self(self.0.saturating_sub(records))
    }
}

impl Sub<Offset> for Offset {
    type Output = i64;

    fn sub(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl LeaderEpoch {
    /// The value used on the wire and in files if no epoch is known.
    pub const NONE: Self = Self(-1);
    /// The epoch of the first leader.
    pub const ZERO: Self = Self(0);
}

impl ProducerEpoch {
    /// The value in a batch without a producer id.
    pub const NONE: Self = Self(-1);
}

impl Timestamp {
    /// No timestamp.
    pub const NONE: Self = Self(-1);

    /// Whether there is a timestamp at all.
    #[must_use]
    pub const fn is_some(self) -> bool {
        self.0 != Self::NONE.0
    }

    /// The time `ms` milliseconds later, or earlier if negative.
    #[must_use]
    pub const fn plus_ms(self, ms: i64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// The milliseconds from `earlier` to this time.
    #[must_use]
    pub const fn ms_since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

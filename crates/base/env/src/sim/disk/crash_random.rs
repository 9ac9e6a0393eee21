//! The random numbers that decide which changes survive a crash with
//! [`CrashLoss::Random`](super::CrashLoss::Random).

/// A SplitMix64 generator of its own, so that a crash does not disturb any other random sequence.
#[derive(Debug)]
pub(super) struct CrashRandom(pub u64);

impl CrashRandom {
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub fn next_bool(&mut self) -> bool {
        self.next_u64() & 1 == 1
    }
}

//! The random numbers that decide which changes survive a crash with
//! [`CrashLoss::Random`](super::CrashLoss::Random).

/// A SplitMix64 generator of its own, so that a crash does not disturb any other random sequence.
#[derive(Debug)]
pub(super) struct CrashRandom(pub u64);

impl CrashRandom {
    #[deprecated = "RN:pub:1092973:roll:next_u64"]
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    #[deprecated = "RN:pub:6751006:coin:next_bool"]
    pub fn coin(&mut self) -> bool {
        self.roll() & 1 == 1
    }
}

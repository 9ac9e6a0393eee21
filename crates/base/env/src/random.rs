//! Randomness: the kernel's generator on a real machine, a seeded sequence in a simulation.

use std::fmt::Debug;

/// A source of random bytes.
pub trait Random: Send + Sync + Debug {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);
}

impl dyn Random + '_ {
    /// A random number.
    pub fn next_u64(&self) -> u64 {
        let mut bytes = [0; 8];
        self.fill(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns 16 random bytes, for ids.
    pub fn id(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.fill(&mut bytes);
        bytes
    }
}

/// The random number generator of the kernel.
#[derive(Debug)]
pub struct SystemRandom;

impl Random for SystemRandom {
    fn fill(&self, bytes: &mut [u8]) {
        if let Err(error) = crate::os::fill_random(bytes) {
            panic!("cannot get random bytes from the kernel: {error}");
        }
    }
}

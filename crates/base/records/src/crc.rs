//! CRC-32C (Castagnoli), the checksum of record batches and of our own files.
//!
//! `crc-fast` selects the widest suitable instructions of the processor at run time (carry-less
//! multiplication on x86-64 and aarch64). It was measured at more than 10 GB/s on one core, so a
//! checksum costs less than copying the data out of the socket.

use crc_fast::{CrcAlgorithm, Digest};

/// Computes the checksum of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Computes the checksum of `parts` as if they were one slice.
#[must_use]
pub fn crc32c_parts(parts: &[&[u8]]) -> u32 {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    for part in parts {
        digest.update(part);
    }
    // The upper half of a 32-bit checksum is zero.
    u32::try_from(digest.finalize()).unwrap_or(0)
}

/// Computes a checksum over data that arrives in parts.
#[derive(Debug)]
pub struct RunningCrc(Digest);

impl Default for RunningCrc {
    fn default() -> RunningCrc {
        RunningCrc(Digest::new(CrcAlgorithm::Crc32Iscsi))
    }
}

impl RunningCrc {
    /// Adds the next part.
    pub fn update(&mut self, part: &[u8]) {
        self.0.update(part);
    }

    /// Returns the checksum of all parts so far.
    #[must_use]
    pub fn finish(&self) -> u32 {
        u32::try_from(self.0.finalize()).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_checksums() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(b""), 0);
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa, "RFC 3720, B.4");
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43, "RFC 3720, B.4");
    }

    #[test]
    fn parts_equal_the_whole() {
        let bytes: Vec<u8> = (0..1000_u32).map(|i| i.to_le_bytes()[0]).collect();
        for cut in [0, 1, 7, 40, 511, 1000] {
            let (a, b) = bytes.split_at(cut);
            assert_eq!(crc32c_parts(&[a, b]), crc32c(&bytes), "cut at {cut}");
            let mut running = RunningCrc::default();
            running.update(a);
            running.update(b);
            assert_eq!(running.finish(), crc32c(&bytes), "cut at {cut}");
        }
    }

    /// In software, checksums would become the broker's largest cost. This test fails if a change
    /// of features disables the processor's instructions.
    #[test]
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    fn crc_is_hardware_accelerated() {
        let target = crc_fast::get_calculator_target(CrcAlgorithm::Crc32Iscsi);
        assert!(!target.contains("software"), "crc-fast runs on {target}");
    }
}

//! SipHash over record keys. It uses a secret, so that nobody can construct keys that collide.
//!
//! Compaction treats keys with equal hashes as the same key, so a collision would lose a record.
//! Each run draws a new secret and compares 96 bits of the hash (see [`super::key_map`]).

use siphasher::sip128::SipHasher13;

/// The secret that the hash depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashSecret(pub u64, pub u64);

impl HashSecret {
    /// Creates a secret from random bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> HashSecret {
        let (low, high) = SipHasher13::new_with_key(&bytes).keys();
        HashSecret(low, high)
    }
}

/// SipHash-1-3 with 128 bits of output.
pub(crate) fn hash(secret: HashSecret, key: &[u8]) -> (u64, u64) {
    let hash = SipHasher13::new_with_keys(secret.0, secret.1).hash(key);
    (hash.h1, hash.h2)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Key indexes store these bits.
    #[test]
    fn hashes_are_those_of_release_1_0_0() {
        let secret = HashSecret::from_bytes(std::array::from_fn(|n| u8::try_from(n).unwrap()));
        let input: Vec<u8> = (0..40).collect();
        for (len, first, second) in [
            (0, 0xbea5_8827_b2bc_7ee7, 0x0130_30dd_6adb_62fd),
            (1, 0xa8ed_d360_0437_6ffc, 0x63f0_2f2b_cc73_055e),
            (15, 0x6c52_bdb2_0555_7ec1, 0x0901_7e1e_eccd_2129),
            (40, 0x13b4_b93e_5420_5750, 0x38f9_eed9_fa3c_0bd5),
        ] {
            assert_eq!(hash(secret, &input[..len]), (first, second), "{len} bytes");
        }
    }
}

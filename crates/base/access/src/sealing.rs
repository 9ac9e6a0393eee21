//! Encrypts small values that the broker hands out and later reads again.

use ring::{aead, hmac};

use crate::secret::Secret;

impl Secret {
    /// Encrypts and authenticates `plaintext` with a key derived from this secret and `purpose`.
    /// Returns the nonce followed by the ciphertext.
    ///
    /// The nonce is a keyed hash of `plaintext`, so two different values never share one, and equal
    /// values give equal results.
    #[must_use]
    pub fn seal(&self, purpose: &str, plaintext: &[u8]) -> Option<Vec<u8>> {
        let hash = self.derive(&[purpose.as_bytes(), b" nonce ", plaintext].concat());
        let nonce = *hash.as_ref().first_chunk()?;
        let aead_nonce = aead::Nonce::assume_unique_for_key(nonce);

        let mut sealed = plaintext.to_vec();
        self.sealing_key(purpose)?
            .seal_in_place_append_tag(aead_nonce, aead::Aad::empty(), &mut sealed)
            .ok()?;
        Some([nonce.as_slice(), &sealed].concat())
    }

    /// Undoes [`Secret::seal`]. `None` if another secret or purpose has sealed the bytes, or if
    /// they were changed.
    #[must_use]
    pub fn unseal(&self, purpose: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = sealed.split_first_chunk()?;
        let nonce = aead::Nonce::assume_unique_for_key(*nonce);
        let mut ciphertext = ciphertext.to_vec();
        let plaintext = self
            .sealing_key(purpose)?
            .open_in_place(nonce, aead::Aad::empty(), &mut ciphertext)
            .ok()?;
        Some(plaintext.to_vec())
    }

    fn derive(&self, label: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, self.expose()), label)
    }

    fn sealing_key(&self, purpose: &str) -> Option<aead::LessSafeKey> {
        let key = self.derive(format!("{purpose} key").as_bytes());
        aead::UnboundKey::new(&aead::CHACHA20_POLY1305, key.as_ref())
            .ok()
            .map(aead::LessSafeKey::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_and_purpose_unseal() {
        let secret = Secret::new("one");
        let sealed = secret.seal("test", b"hidden").unwrap();
        assert!(!sealed.windows(6).any(|window| window == b"hidden"));
        assert_eq!(secret.unseal("test", &sealed).unwrap(), b"hidden");
        assert_eq!(secret.unseal("other", &sealed), None);
        assert_eq!(Secret::new("two").unseal("test", &sealed), None);
        assert_eq!(secret.unseal("test", &sealed[..5]), None);
    }
}

//! Encrypts the metadata with a password: AES-256-GCM, with a key from PBKDF2-HMAC-SHA256.
//!
//! Each backup has a random salt and so a key of its own. That key is used once, so the nonce is
//! zero.

use std::num::NonZeroU32;

use broker::config::{Scope, lookup};
use env::Env;
use metadata::MetadataRecord;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::error::{BackupError, malformed};

/// OWASP's advice for this function.
const PBKDF2_ROUNDS: u32 = 600_000;
/// More would be a damaged or hostile number.
const PBKDF2_ROUNDS_MAX: u32 = 100_000_000;

/// The parameters that derive the key from the password.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Encryption {
    salt: Uuid,
    rounds: u32,
}

/// Whether a metadata record has credentials, permissions or a sensitive setting, so that a backup
/// has to encrypt it.
pub(crate) fn is_secret(record: &MetadataRecord) -> bool {
    match record {
        // `Policy` has users and ACLs. `Catalog` has the push notification apps and their
        // templates.
        MetadataRecord::Policy(_) | MetadataRecord::Catalog(_) => true,
        // A listener's own settings have a prefix, so the table of settings cannot tell whether
        // they are sensitive.
        MetadataRecord::SetConfig { key, .. } => {
            key.starts_with("listener.")
                || lookup(Scope::Broker, key).is_some_and(|setting| setting.is_sensitive())
        }
        _ => false,
    }
}

/// Refuses to store secrets without a password.
pub(crate) fn require_password_for_secrets(
    records: &[MetadataRecord],
    password: Option<&str>,
) -> Result<(), BackupError> {
    if password.is_none() && records.iter().any(is_secret) {
        return Err(BackupError::NoPassword);
    }
    Ok(())
}

impl Encryption {
    /// Encrypts `bytes` in place with a key from `password` and a new salt. Returns the parameters
    /// that decryption needs.
    pub(crate) fn encrypt(
        env: &Env,
        password: &str,
        bytes: &mut Vec<u8>,
    ) -> Result<Encryption, BackupError> {
        let encryption = Encryption {
            salt: Uuid::from_bytes(env.random.id()),
            rounds: PBKDF2_ROUNDS,
        };
        // The new salt gives a key that is used only once, so a zero nonce is safe.
        encryption
            .derive_key(password)?
            .seal_in_place_append_tag(zero_nonce(), Aad::empty(), bytes)
            .map_err(malformed)?;
        Ok(encryption)
    }

    pub(crate) fn decrypt(&self, password: &str, bytes: &mut Vec<u8>) -> Result<(), BackupError> {
        let plaintext_len = self
            .derive_key(password)?
            .open_in_place(zero_nonce(), Aad::empty(), bytes)
            .map_err(|_| BackupError::WrongPassword)?
            .len();
        bytes.truncate(plaintext_len);
        Ok(())
    }

    /// Derives the AES-256-GCM key from `password` with PBKDF2. Fails if the stored number of
    /// rounds is out of range.
    fn derive_key(&self, password: &str) -> Result<LessSafeKey, BackupError> {
        let rounds =
            NonZeroU32::new(self.rounds).filter(|rounds| rounds.get() <= PBKDF2_ROUNDS_MAX);
        let rounds = rounds.ok_or_else(|| malformed("the backup's encryption is not valid"))?;
        let mut key = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            rounds,
            self.salt.as_bytes(),
            password.as_bytes(),
            &mut key,
        );
        Ok(LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, &key).map_err(malformed)?,
        ))
    }
}

fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

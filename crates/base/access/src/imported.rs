//! The password hashes of RabbitMQ and Mosquitto, so that their users keep their passwords.
//!
//! Such a hash is a [`Credential`] under [`ScramHash::Imported`]. Its stored key is the digest, and
//! its server key names the scheme. It can check a password that a client sends, but it cannot take
//! part in SCRAM.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};

use crate::limits::{IMPORTED_ITERATIONS, ITERATIONS};
use crate::scram::{Credential, ScramHash};
use crate::secret::Secret;

/// RabbitMQ hashes the salt and then the password. Each scheme has the length of its digest.
const RABBITMQ_SCHEMES: [(&str, usize); 3] = [
    ("rabbit_password_hashing_sha256", 32),
    ("rabbit_password_hashing_sha512", 64),
    ("rabbit_password_hashing_md5", 16),
];
const RABBITMQ_SALT_BYTES: usize = 4;
/// Mosquitto's SHA-512 of the password and then the salt.
const MOSQUITTO_SHA512: &str = "6";
/// Mosquitto's PBKDF2 with SHA-512.
const MOSQUITTO_PBKDF2: &str = "7";

impl Credential {
    /// Parses a `password_hash` from a RabbitMQ definitions file. If the file names no algorithm,
    /// the length of the hash identifies it.
    pub fn from_rabbitmq_hash(
        text: &str,
        algorithm: Option<&str>,
    ) -> Result<Credential, &'static str> {
        let bytes = STANDARD
            .decode(text.trim())
            .map_err(|_| "its hash is not in Base64")?;
        let (salt, digest) = bytes.split_at(bytes.len().min(RABBITMQ_SALT_BYTES));
        let is_named = |name: &str| {
            algorithm.is_none_or(|algorithm| name.ends_with(&algorithm.to_lowercase()))
        };
        let scheme = RABBITMQ_SCHEMES
            .iter()
            .find(|(name, digest_len)| *digest_len == digest.len() && is_named(name));
        let (scheme, _) = scheme.ok_or("its hash is not RabbitMQ's SHA-256, SHA-512 or MD5")?;
        Ok(Credential::imported(scheme, salt, 1, digest))
    }

    /// Encodes this credential as the password hash and the algorithm of a RabbitMQ definitions
    /// file. `None` unless it was imported from one.
    #[must_use]
    pub fn to_rabbitmq(&self) -> Option<(String, &'static str)> {
        let (scheme, _) = RABBITMQ_SCHEMES
            .iter()
            .find(|(name, _)| self.server_key.expose() == name.as_bytes())?;
        Some((
            STANDARD.encode([&self.salt, self.stored_key.expose()].concat()),
            scheme,
        ))
    }

    /// Parses the hash that follows the user name in a Mosquitto password file: `$6$SALT$DIGEST` or
    /// `$7$ITERATIONS$SALT$DIGEST`.
    pub fn from_mosquitto_hash(text: &str) -> Result<Credential, &'static str> {
        let (scheme, iterations, salt, digest) = match Vec::from_iter(text.split('$'))[..] {
            ["", scheme @ MOSQUITTO_SHA512, salt, digest] => (scheme, "1", salt, digest),
            ["", scheme @ MOSQUITTO_PBKDF2, count, salt, digest] => (scheme, count, salt, digest),
            ["", scheme, ..] if scheme.starts_with("argon2") => {
                return Err("Argon2 is not supported");
            }
            _ => {
                return Err(
                    "its password is not hashed; run mosquitto_passwd -U on a copy of the file",
                );
            }
        };

        let iterations = iterations
            .parse()
            .ok()
            .filter(|count| IMPORTED_ITERATIONS.contains(count));
        let iterations = iterations.ok_or("its hash needs 1 to 250,000 iterations")?;
        match [salt, digest].map(|encoded| STANDARD.decode(encoded)) {
            [Ok(salt), Ok(digest)] if !salt.is_empty() && digest.len() == 64 => {
                Ok(Credential::imported(scheme, &salt, iterations, &digest))
            }
            _ => Err("its hash is cut short, or not in Base64"),
        }
    }

    fn imported(scheme: &str, salt: &[u8], iterations: u32, digest: &[u8]) -> Credential {
        let stored_key = Secret::new(digest);
        let server_key = Secret::new(scheme);
        Credential {
            salt: salt.to_vec(),
            iterations,
            stored_key,
            server_key,
        }
    }

    /// Whether `password` matches this hash that was imported from RabbitMQ or Mosquitto. For such
    /// a hash, `server_key` holds the name of the scheme, and `stored_key` holds the digest.
    ///
    /// The check takes at least as long as a SCRAM one. So guessing is no faster, and timing does
    /// not reveal that the user exists.
    pub(crate) fn verify_imported_password(&self, password: &[u8]) -> bool {
        let salt = &self.salt[..];
        let mut iterations_done = 0;
        let digest = match self.server_key.expose_text() {
            MOSQUITTO_SHA512 => ScramHash::Sha512.digest(&[password, salt].concat()),
            MOSQUITTO_PBKDF2 => {
                iterations_done = self.iterations;
                ScramHash::Sha512.salted_password(password, salt, iterations_done)
            }
            scheme if scheme == RABBITMQ_SCHEMES[0].0 => {
                ScramHash::Sha256.digest(&[salt, password].concat())
            }
            scheme if scheme == RABBITMQ_SCHEMES[1].0 => {
                ScramHash::Sha512.digest(&[salt, password].concat())
            }
            scheme if scheme == RABBITMQ_SCHEMES[2].0 => {
                Secret::new(Md5::digest([salt, password].concat()))
            }
            _ => return false,
        };

        // Spend the rest of the iterations that a SCRAM check would take.
        std::hint::black_box(ScramHash::Sha512.salted_password(
            password,
            salt,
            ITERATIONS.start().saturating_sub(iterations_done),
        ));
        digest == self.stored_key && !password.is_empty()
    }
}

#[cfg(test)]
mod tests;

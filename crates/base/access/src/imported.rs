//! The password hashes of RabbitMQ and Mosquitto, so that their users keep their passwords.
//!
//! Such a hash is a [`Credential`] under [`Hash::Imported`]. Its stored key is the digest, and its server key names the scheme.
//! It can check a password that a client sends, but it cannot take part in SCRAM.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};

use crate::limits::{IMPORTED_ITERATIONS, ITERATIONS};
use crate::scram::{Credential, Hash};
use crate::secret::Secret;

/// RabbitMQ hashes the salt and then the password. Each scheme has the length of its digest.
const RABBITMQ: [(&str, usize); 3] = [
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
    /// Reads `password_hash` of a definitions file. If the file names no algorithm, the length of the hash identifies it.
    pub fn of_rabbitmq(text: &str, algorithm: Option<&str>) -> Result<Credential, &'static str> {
        let bytes = STANDARD.decode(text.trim()).map_err(|_| "its hash is not in Base64")?;
        let (salt, digest) = bytes.split_at(bytes.len().min(RABBITMQ_SALT_BYTES));
        let is_named = |name: &str| algorithm.is_none_or(|it| name.ends_with(&it.to_lowercase()));
        let scheme = RABBITMQ.iter().find(|it| it.1 == digest.len() && is_named(it.0));
        let (scheme, _) = scheme.ok_or("its hash is not RabbitMQ's SHA-256, SHA-512 or MD5")?;
        Ok(Credential::imported(scheme, salt, 1, digest))
    }

    /// Encodes this credential as the password hash and the algorithm of a RabbitMQ definitions file. `None` unless it was imported
    /// from one.
    #[must_use]
    pub fn to_rabbitmq(&self) -> Option<(String, &'static str)> {
        let (scheme, _) = RABBITMQ.iter().find(|it| self.server_key.expose() == it.0.as_bytes())?;
        Some((STANDARD.encode([&self.salt, self.stored_key.expose()].concat()), scheme))
    }

    /// Reads what follows the user's name in a password file of Mosquitto.
    pub fn of_mosquitto(text: &str) -> Result<Credential, &'static str> {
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

        let iterations = iterations.parse().ok().filter(|it| IMPORTED_ITERATIONS.contains(it));
        let iterations = iterations.ok_or("its hash needs 1 to 250,000 iterations")?;
        match [salt, digest].map(|it| STANDARD.decode(it)) {
            [Ok(salt), Ok(digest)] if !salt.is_empty() && digest.len() == 64 => {
                Ok(Credential::imported(scheme, &salt, iterations, &digest))
            }
            _ => Err("its hash is cut short, or not in Base64"),
        }
    }

    fn imported(scheme: &str, salt: &[u8], iterations: u32, digest: &[u8]) -> Credential {
        let stored_key = Secret::new(digest);
        let server_key = Secret::new(scheme);
        Credential { salt: salt.to_vec(), iterations, stored_key, server_key }
    }

    /// Whether `password` matches this imported hash. The check takes at least as long as a native one. So guessing is no faster, and
    /// timing does not reveal that the user exists.
    pub(crate) fn accepts_as_imported(&self, password: &[u8]) -> bool {
        let salt = &self.salt[..];
        let mut spent = 0;
        let digest = match self.server_key.expose_text() {
            MOSQUITTO_SHA512 => Hash::Sha512.digest(&[password, salt].concat()),
            MOSQUITTO_PBKDF2 => {
                spent = self.iterations;
                Hash::Sha512.salted(password, salt, spent)
            }
            scheme if scheme == RABBITMQ[0].0 => Hash::Sha256.digest(&[salt, password].concat()),
            scheme if scheme == RABBITMQ[1].0 => Hash::Sha512.digest(&[salt, password].concat()),
            scheme if scheme == RABBITMQ[2].0 => {
                Secret::new(Md5::digest([salt, password].concat()))
            }
            _ => return false,
        };

        std::hint::black_box(Hash::Sha512.salted(
            password,
            salt,
            ITERATIONS.start().saturating_sub(spent),
        ));
        digest == self.stored_key && !password.is_empty()
    }
}

#[cfg(test)]
mod tests;

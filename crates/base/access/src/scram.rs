//! SCRAM (RFC 5802, RFC 7677): stored credentials, and both sides of the exchange.
//!
//! As in Kafka, passwords are not normalized and there is no channel binding.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};

use crate::limits::ITERATIONS;
use crate::secret::Secret;

/// The hash function of a mechanism. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Hash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
    /// A hash from another broker. It is not a SCRAM mechanism. Kafka's tools call it unknown.
    Imported = 0,
}

impl Hash {
    /// The hash functions of the SCRAM mechanisms, without `Imported`.
    pub const ALL: [Hash; 2] = [Hash::Sha256, Hash::Sha512];

    /// The hash with this number.
    #[must_use]
    pub fn numbered(number: i8) -> Option<Hash> {
        Hash::ALL.into_iter().find(|hash| *hash as i8 == number)
    }

    /// The name of the SASL mechanism.
    #[must_use]
    pub fn mechanism(self) -> &'static str {
        match self {
            Hash::Sha256 => "SCRAM-SHA-256",
            Hash::Sha512 => "SCRAM-SHA-512",
            Hash::Imported => "imported",
        }
    }

    /// The HMAC of a message.
    #[must_use]
    pub fn sign(self, key: &Secret, message: &[u8]) -> Secret {
        Secret::new(hmac::sign(&hmac::Key::new(self.algorithms().0, key.expose()), message))
    }

    /// The salted password, from which all keys are derived.
    #[must_use]
    pub fn salted(self, password: &[u8], salt: &[u8], iterations: u32) -> Secret {
        let (hmac, pbkdf2) = self.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(pbkdf2, iterations, salt, password, &mut salted);
        Secret::new(salted)
    }

    pub(crate) fn digest(self, bytes: &[u8]) -> Secret {
        Secret::new(digest::digest(self.algorithms().0.digest_algorithm(), bytes))
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Hash::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Hash::Sha512 | Hash::Imported => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// The client proves that it knows the password.
    Scram(Hash),
    /// The client sends the password.
    Plain,
    /// The client sends a signed token.
    OauthBearer,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Mechanism; 4] =
        [Self::Scram(Hash::Sha512), Self::Scram(Hash::Sha256), Self::Plain, Self::OauthBearer];

    /// Its name in SASL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mechanism::Scram(hash) => hash.mechanism(),
            Mechanism::Plain => "PLAIN",
            Mechanism::OauthBearer => "OAUTHBEARER",
        }
    }

    /// The mechanism with this name, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Mechanism> {
        Self::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(name))
    }
}

/// What a server stores in place of a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// The salt.
    pub salt: Vec<u8>,
    /// The number of iterations.
    pub iterations: u32,
    pub(crate) stored_key: Secret,
    pub(crate) server_key: Secret,
}

impl Credential {
    /// The credential for a result of [`Hash::salted`].
    #[must_use]
    pub fn new(hash: Hash, salted: &Secret, salt: &[u8], iterations: u32) -> Credential {
        Credential {
            salt: salt.to_vec(),
            iterations,
            stored_key: hash.digest(hash.sign(salted, CLIENT_KEY).expose()),
            server_key: hash.sign(salted, b"Server Key"),
        }
    }

    /// The credential for a password, with Kafka's default number of iterations.
    #[must_use]
    pub fn of_password(hash: Hash, password: &[u8], salt: &[u8]) -> Credential {
        let iterations = *ITERATIONS.start();
        Credential::new(hash, &hash.salted(password, salt, iterations), salt, iterations)
    }

    /// Whether this is the credential of `password`. Takes about a millisecond.
    #[must_use]
    pub fn accepts(&self, hash: Hash, password: &[u8]) -> bool {
        if hash == Hash::Imported {
            return self.accepts_as_imported(password);
        }
        let salted = hash.salted(password, &self.salt, self.iterations);
        Credential::new(hash, &salted, &self.salt, self.iterations) == *self
    }

    /// A key for protocols that sign requests with a shared secret. It changes with the password.
    #[must_use]
    pub fn signing_key(&self) -> String {
        URL_SAFE_NO_PAD.encode(Hash::Sha256.sign(&self.server_key, b"Signing Key").expose())
    }
}

const CLIENT_KEY: &[u8] = b"Client Key";

/// Splits off the header that SCRAM and OAUTHBEARER begin with (RFC 5801). Returns the user that the client
/// wants to act as, if it names one, and the rest.
#[must_use]
pub fn split_header(message: &str) -> Option<(Option<String>, &str)> {
    let rest = message.strip_prefix("n,").or_else(|| message.strip_prefix("y,"))?;
    match rest.split_once(',')? {
        ("", rest) => Some((None, rest)),
        (named, rest) => Some((Some(unescape(named.strip_prefix("a=")?)?), rest)),
    }
}

/// The first message of a client.
#[derive(Debug)]
pub struct ScramClientFirst {
    /// The user, or the id of a delegation token.
    pub user: String,
    /// Whether the client logs in with a delegation token.
    pub is_token: bool,
    header: String,
    bare: String,
    nonce: String,
}

impl ScramClientFirst {
    /// Parses a client's first message. `None` if it is malformed, or if the client wants to act as another user.
    #[must_use]
    pub fn parse(message: &str) -> Option<ScramClientFirst> {
        let (acts_as, bare) = split_header(message)?;
        let mut fields = bare.split(',');
        let user = unescape(fields.next()?.strip_prefix("n=")?)?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let is_nonce = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let header = message.strip_suffix(bare)?.to_owned();
        (is_nonce && acts_as.is_none_or(|other| other == user)).then(|| ScramClientFirst {
            user,
            is_token: fields.any(|field| field == "tokenauth=true"),
            header,
            bare: bare.to_owned(),
            nonce: nonce.to_owned(),
        })
    }

    /// The server's first message. `own_nonce` has to be random, printable and without commas.
    #[must_use]
    pub fn challenge(&self, credential: &Credential, own_nonce: &str) -> String {
        format!(
            "r={}{own_nonce},s={},i={}",
            self.nonce,
            STANDARD.encode(&credential.salt),
            credential.iterations
        )
    }

    /// Checks the client's answer to [`ScramClientFirst::challenge`]. Returns the server's last message, or `None` if the answer is
    /// malformed or its proof is wrong.
    #[must_use]
    pub fn verify(
        &self,
        hash: Hash,
        credential: &Credential,
        own_nonce: &str,
        answer: &str,
    ) -> Option<String> {
        let (signed, proof) = answer.rsplit_once(",p=")?;
        let mut fields = signed.split(',');
        let header = STANDARD.decode(fields.next()?.strip_prefix("c=")?).ok()?;
        let nonce = fields.next()?.strip_prefix("r=")?.strip_suffix(own_nonce)?;

        // librdkafka before 2.6.1 sends its own nonce twice.
        if header != self.header.as_bytes()
            || (nonce != self.nonce && nonce != self.nonce.repeat(2))
        {
            return None;
        }

        let exchange = format!("{},{},{signed}", self.bare, self.challenge(credential, own_nonce));
        let signature = hash.sign(&credential.stored_key, exchange.as_bytes());
        let client_key = xor(&STANDARD.decode(proof).ok()?, signature.expose())?;
        (hash.digest(&client_key) == credential.stored_key)
            .then(|| farewell(hash, credential, &exchange))
    }

    /// The first message of a client. `nonce` has to be random, printable and without commas.
    #[must_use]
    pub fn new(user: &str, is_token: bool, nonce: &str) -> ScramClientFirst {
        let name = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={name},r={nonce}{}", if is_token { ",tokenauth=true" } else { "" });
        ScramClientFirst {
            user: user.to_owned(),
            is_token,
            header: "n,,".to_owned(),
            bare,
            nonce: nonce.to_owned(),
        }
    }

    /// The message as it is sent.
    #[must_use]
    pub fn message(&self) -> String {
        format!("{}{}", self.header, self.bare)
    }

    /// The client's answer to a challenge. `None` if the challenge is malformed or too weak.
    #[must_use]
    pub fn prove(&self, hash: Hash, password: &[u8], challenge: &str) -> Option<Proof> {
        let mut fields = challenge.split(',');
        let nonce = fields.next()?.strip_prefix("r=").filter(|it| it.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
        let iterations =
            fields.next()?.strip_prefix("i=")?.parse().ok().filter(|it| ITERATIONS.contains(it))?;
        let salted = hash.salted(password, &salt, iterations);
        let credential = Credential::new(hash, &salted, &salt, iterations);
        let signed = format!("c={},r={nonce}", STANDARD.encode(&self.header));
        let exchange = format!("{},{challenge},{signed}", self.bare);
        let signature = hash.sign(&credential.stored_key, exchange.as_bytes());
        let proof = xor(hash.sign(&salted, CLIENT_KEY).expose(), signature.expose())?;
        Some(Proof {
            answer: format!("{signed},p={}", STANDARD.encode(proof)),
            farewell: Secret::new(farewell(hash, &credential, &exchange)),
            credential,
        })
    }
}

/// The client's result of a SCRAM challenge: its answer, and what it expects from the server.
#[derive(Debug)]
pub struct Proof {
    /// The client's last message.
    pub answer: String,
    /// The last message that the server must send to prove that it has the credential.
    pub farewell: Secret,
    /// The credential that the client has derived from its password.
    pub credential: Credential,
}

fn farewell(hash: Hash, credential: &Credential, exchange: &str) -> String {
    format!(
        "v={}",
        STANDARD.encode(hash.sign(&credential.server_key, exchange.as_bytes()).expose())
    )
}

fn xor(a: &[u8], b: &[u8]) -> Option<Vec<u8>> {
    (a.len() == b.len()).then(|| a.iter().zip(b).map(|(a, b)| a ^ b).collect())
}

fn unescape(name: &str) -> Option<String> {
    let mut escapes = name.split('=').skip(1);
    let is_valid = escapes.all(|rest| rest.starts_with("2C") || rest.starts_with("3D"));
    (is_valid && !name.is_empty() && !name.contains('\0'))
        .then(|| name.replace("=2C", ",").replace("=3D", "="))
}

#[cfg(test)]
mod tests;

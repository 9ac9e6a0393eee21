//! SCRAM (RFC 5802, RFC 7677): stored credentials, and both sides of the exchange.
//!
//! As in Kafka, passwords are not normalized and there is no channel binding.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::{digest, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

use crate::limits::ITERATIONS;
use crate::secret::Secret;

/// The hash function of a mechanism. The numbers are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
    /// A hash from another broker. It is not a SCRAM mechanism. Kafka's tools call it unknown.
    Imported = 0,
}

impl ScramHash {
    /// The hash functions of the SCRAM mechanisms, without `Imported`.
    pub const ALL: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];

    /// The hash with this number.
    #[must_use]
    pub fn from_number(number: i8) -> Option<ScramHash> {
        ScramHash::ALL
            .into_iter()
            .find(|hash| *hash as i8 == number)
    }

    /// The name of the SASL mechanism.
    #[must_use]
    pub fn mechanism(self) -> &'static str {
        match self {
            ScramHash::Sha256 => "SCRAM-SHA-256",
            ScramHash::Sha512 => "SCRAM-SHA-512",
            ScramHash::Imported => "imported",
        }
    }

    /// The HMAC of a message.
    #[must_use]
    pub fn sign(self, key: &Secret, message: &[u8]) -> Secret {
        Secret::new(hmac::sign(
            &hmac::Key::new(self.algorithms().0, key.expose()),
            message,
        ))
    }

    /// The salted password, from which all keys are derived.
    #[must_use]
    pub fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Secret {
        let (hmac, pbkdf2) = self.algorithms();
        let mut salted = vec![0; hmac.digest_algorithm().output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(pbkdf2, iterations, salt, password, &mut salted);
        Secret::new(salted)
    }

    pub(crate) fn digest(self, bytes: &[u8]) -> Secret {
        Secret::new(digest::digest(
            self.algorithms().0.digest_algorithm(),
            bytes,
        ))
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            ScramHash::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            ScramHash::Sha512 | ScramHash::Imported => {
                (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512)
            }
        }
    }
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// The client proves that it knows the password.
    Scram(ScramHash),
    /// The client sends the password.
    Plain,
    /// The client sends a signed token.
    OauthBearer,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Mechanism; 4] = [
        Self::Scram(ScramHash::Sha512),
        Self::Scram(ScramHash::Sha256),
        Self::Plain,
        Self::OauthBearer,
    ];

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
    pub fn from_name(name: &str) -> Option<Mechanism> {
        Self::ALL
            .into_iter()
            .find(|mechanism| mechanism.name().eq_ignore_ascii_case(name))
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

/// The credentials of one user.
pub type Credentials = SharedMap<ScramHash, Credential>;

impl Credential {
    /// Derives SCRAM's `StoredKey` and `ServerKey` from the salted password.
    #[must_use]
    pub fn new(
        hash: ScramHash,
        salted_password: &Secret,
        salt: &[u8],
        iterations: u32,
    ) -> Credential {
        Credential {
            salt: salt.to_vec(),
            iterations,
            stored_key: hash.digest(hash.sign(salted_password, CLIENT_KEY).expose()),
            server_key: hash.sign(salted_password, b"Server Key"),
        }
    }

    /// The credential for a password, with Kafka's default number of iterations.
    #[must_use]
    pub fn from_password(hash: ScramHash, password: &[u8], salt: &[u8]) -> Credential {
        let iterations = *ITERATIONS.start();
        Credential::new(
            hash,
            &hash.salted_password(password, salt, iterations),
            salt,
            iterations,
        )
    }

    /// Whether this is the credential of `password`. Takes about a millisecond.
    #[must_use]
    pub fn verify_password(&self, hash: ScramHash, password: &[u8]) -> bool {
        if hash == ScramHash::Imported {
            return self.verify_imported_password(password);
        }
        let salted = hash.salted_password(password, &self.salt, self.iterations);
        Credential::new(hash, &salted, &self.salt, self.iterations) == *self
    }

    /// A key for protocols that sign requests with a shared secret. It changes with the password.
    #[must_use]
    pub fn signing_key(&self) -> String {
        URL_SAFE_NO_PAD.encode(
            ScramHash::Sha256
                .sign(&self.server_key, b"Signing Key")
                .expose(),
        )
    }
}

const CLIENT_KEY: &[u8] = b"Client Key";

/// Splits off the GS2 header that SCRAM and OAUTHBEARER begin with (RFC 5801). Returns the
/// authorization identity, if the client names one, and the rest of the message. Returns `None` if
/// the header is malformed or demands channel binding.
#[must_use]
pub fn split_gs2_header(message: &str) -> Option<(Option<String>, &str)> {
    let rest = message
        .strip_prefix("n,")
        .or_else(|| message.strip_prefix("y,"))?;
    match rest.split_once(',')? {
        ("", rest) => Some((None, rest)),
        (authzid, rest) => Some((Some(unescape(authzid.strip_prefix("a=")?)?), rest)),
    }
}

/// The first message of a client.
#[derive(Debug)]
pub struct ScramClientFirst {
    /// The user, or the id of a delegation token.
    pub user: String,
    /// Whether the client logs in with a delegation token.
    pub is_token: bool,
    gs2_header: String,
    client_first_bare: String,
    nonce: String,
}

impl ScramClientFirst {
    /// Parses a client's first message. `None` if it is malformed, or if the client wants to act as
    /// another user.
    #[must_use]
    pub fn parse(message: &str) -> Option<ScramClientFirst> {
        let (authzid, bare) = split_gs2_header(message)?;
        let mut fields = bare.split(',');
        let user = unescape(fields.next()?.strip_prefix("n=")?)?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let is_valid_nonce = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let header = message.strip_suffix(bare)?.to_owned();
        (is_valid_nonce && authzid.is_none_or(|requested_user| requested_user == user)).then(|| {
            ScramClientFirst {
                user,
                is_token: fields.any(|field| field == "tokenauth=true"),
                gs2_header: header,
                client_first_bare: bare.to_owned(),
                nonce: nonce.to_owned(),
            }
        })
    }

    /// Builds SCRAM's server-first message. `server_nonce` has to be random, printable and without
    /// commas.
    #[must_use]
    pub fn server_first_message(&self, credential: &Credential, server_nonce: &str) -> String {
        format!(
            "r={}{server_nonce},s={},i={}",
            self.nonce,
            STANDARD.encode(&credential.salt),
            credential.iterations
        )
    }

    /// Verifies SCRAM's client-final message (RFC 5802). Returns the server-final message, or
    /// `None` if the client's message is malformed or its proof is wrong.
    #[must_use]
    pub fn verify(
        &self,
        hash: ScramHash,
        credential: &Credential,
        server_nonce: &str,
        client_final: &str,
    ) -> Option<String> {
        let (without_proof, proof) = client_final.rsplit_once(",p=")?;
        let mut fields = without_proof.split(',');
        let header = STANDARD.decode(fields.next()?.strip_prefix("c=")?).ok()?;
        let client_nonce = fields
            .next()?
            .strip_prefix("r=")?
            .strip_suffix(server_nonce)?;

        // librdkafka before 2.6.1 sends its own nonce twice.
        if header != self.gs2_header.as_bytes()
            || (client_nonce != self.nonce && client_nonce != self.nonce.repeat(2))
        {
            return None;
        }

        let auth_message = format!(
            "{},{},{without_proof}",
            self.client_first_bare,
            self.server_first_message(credential, server_nonce)
        );
        let signature = hash.sign(&credential.stored_key, auth_message.as_bytes());
        let client_key = xor(&STANDARD.decode(proof).ok()?, signature.expose())?;
        (hash.digest(&client_key) == credential.stored_key)
            .then(|| server_final_message(hash, credential, &auth_message))
    }

    /// Builds SCRAM's client-first message. `is_token` says that `user` is the id of a delegation
    /// token. `nonce` has to be random, printable and without commas.
    #[must_use]
    pub fn new(user: &str, is_token: bool, nonce: &str) -> ScramClientFirst {
        let escaped_user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!(
            "n={escaped_user},r={nonce}{}",
            if is_token { ",tokenauth=true" } else { "" }
        );
        ScramClientFirst {
            user: user.to_owned(),
            is_token,
            gs2_header: "n,,".to_owned(),
            client_first_bare: bare,
            nonce: nonce.to_owned(),
        }
    }

    /// The message as it is sent.
    #[must_use]
    pub fn message(&self) -> String {
        format!("{}{}", self.gs2_header, self.client_first_bare)
    }

    /// Computes SCRAM's client-final message (RFC 5802) from the server-first message. Returns
    /// `None` if that is malformed, or its iteration count is out of range.
    #[must_use]
    pub fn client_final(
        &self,
        hash: ScramHash,
        password: &[u8],
        server_first: &str,
    ) -> Option<ScramClientFinal> {
        let mut fields = server_first.split(',');
        let nonce = fields
            .next()?
            .strip_prefix("r=")
            .filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
        let iterations = fields
            .next()?
            .strip_prefix("i=")?
            .parse()
            .ok()
            .filter(|count| ITERATIONS.contains(count))?;
        let salted_password = hash.salted_password(password, &salt, iterations);
        let credential = Credential::new(hash, &salted_password, &salt, iterations);
        let without_proof = format!("c={},r={nonce}", STANDARD.encode(&self.gs2_header));
        let auth_message = format!("{},{server_first},{without_proof}", self.client_first_bare);
        let signature = hash.sign(&credential.stored_key, auth_message.as_bytes());
        let proof = xor(
            hash.sign(&salted_password, CLIENT_KEY).expose(),
            signature.expose(),
        )?;
        Some(ScramClientFinal {
            message: format!("{without_proof},p={}", STANDARD.encode(proof)),
            expected_server_final: Secret::new(server_final_message(
                hash,
                &credential,
                &auth_message,
            )),
            credential,
        })
    }
}

/// The client's result of a SCRAM challenge: its final message, and what it expects from the
/// server.
#[derive(Debug)]
pub struct ScramClientFinal {
    /// The client's last message.
    pub message: String,
    /// The last message that the server must send to prove that it has the credential.
    pub expected_server_final: Secret,
    /// The credential that the client has derived from its password.
    pub credential: Credential,
}

fn server_final_message(hash: ScramHash, credential: &Credential, auth_message: &str) -> String {
    format!(
        "v={}",
        STANDARD.encode(
            hash.sign(&credential.server_key, auth_message.as_bytes())
                .expose()
        )
    )
}

fn xor(a: &[u8], b: &[u8]) -> Option<Vec<u8>> {
    (a.len() == b.len()).then(|| a.iter().zip(b).map(|(a, b)| a ^ b).collect())
}

/// Decodes a SASL name, in which `=2C` is a comma and `=3D` an equals sign. Returns `None` if the
/// name is empty or malformed.
fn unescape(name: &str) -> Option<String> {
    let mut escapes = name.split('=').skip(1);
    let is_valid = escapes.all(|rest| rest.starts_with("2C") || rest.starts_with("3D"));
    (is_valid && !name.is_empty() && !name.contains('\0'))
        .then(|| name.replace("=2C", ",").replace("=3D", "="))
}

#[cfg(test)]
mod tests;

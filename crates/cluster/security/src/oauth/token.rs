//! Checks a signed JSON Web Token (RFC 7515, RFC 7519) against a set of public keys (RFC 7517).
//!
//! Only algorithms with public keys are known, so `none` and HMAC always fail. Claims are read only after the
//! signature holds.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::OauthSettings;
use ring::signature::{
    self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::Value;

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejected {
    #[error("the token is malformed")]
    Malformed,
    #[error("no key of the issuer has signed the token")]
    Signature,
    #[error("the token has expired, has no expiry, or is not valid yet")]
    Time,
    #[error("the token is from another issuer")]
    Issuer,
    #[error("the token's audience is not in sasl.oauthbearer.expected.audience")]
    Audience,
    #[error("the token names no user")]
    User,
}

/// What a valid token says.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    pub(crate) user: String,
    /// `None` without the claim `iat`.
    pub(crate) issued_ms: Option<i64>,
    /// The time from which the token is rejected.
    pub(crate) expires_ms: i64,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct Keys {
    keys: Vec<Value>,
}

impl Keys {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Checks a token's signature, times, issuer and audience.
    pub(super) fn check(
        &self,
        token: &str,
        expected: &OauthSettings,
        now_ms: i64,
    ) -> Result<Claims, Rejected> {
        let object = |part| serde_json::from_slice(&decode(part)?).ok().filter(Value::is_object);
        let (signed, signature) = token.rsplit_once('.').ok_or(Rejected::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(Rejected::Malformed)?;
        // `crit` names extensions that a reader has to know.
        let header = object(header).filter(|it| it["crit"].is_null()).ok_or(Rejected::Malformed)?;
        let signature = decode(signature).ok_or(Rejected::Malformed)?;
        self.keys
            .iter()
            .find_map(|key| verify(key, &header, signed.as_bytes(), &signature))
            .ok_or(Rejected::Signature)?;

        let claims = object(claims).ok_or(Rejected::Malformed)?;
        let ms = |claim: &str, skew: i64| {
            Some(((claims[claim].as_f64()? + skew as f64) * 1000.0) as i64)
        };
        let expires_ms =
            ms("exp", expected.skew_seconds).filter(|at| now_ms < *at).ok_or(Rejected::Time)?;
        if !claims["nbf"].is_null()
            && ms("nbf", -expected.skew_seconds).is_none_or(|at| now_ms < at)
        {
            return Err(Rejected::Time);
        }
        if expected.issuer.as_ref().is_some_and(|issuer| claims["iss"] != *issuer) {
            return Err(Rejected::Issuer);
        }
        let is_ours = |audience: &Value| expected.audiences.iter().any(|it| audience == it);
        let is_for_us = match &claims["aud"] {
            _ if expected.audiences.is_empty() => true,
            Value::Array(audiences) => audiences.iter().any(is_ours),
            audience => is_ours(audience),
        };
        if !is_for_us {
            return Err(Rejected::Audience);
        }
        let user = claims[&expected.user_claim].as_str().filter(|it| !it.is_empty());
        let user = user.ok_or(Rejected::User)?.to_owned();
        Ok(Claims { user, issued_ms: ms("iat", 0), expires_ms })
    }
}

fn decode(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()
}

/// Verifies a token's signature with one JSON Web Key. `None` if the key does not fit the token's `header`, or the signature is wrong.
fn verify(key: &Value, header: &Value, signed: &[u8], signature: &[u8]) -> Option<()> {
    let agree = |field: &str| {
        key[field].is_null() || header[field].is_null() || key[field] == header[field]
    };
    if !agree("kid") || !agree("alg") || !(key["use"].is_null() || key["use"] == "sig") {
        return None;
    }

    let field = |name: &str| decode(key[name].as_str()?);
    let rsa = |algorithm| {
        let number =
            |name| Some(field(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>());
        RsaPublicKeyComponents { n: number("n")?, e: number("e")? }
            .verify(algorithm, signed, signature)
            .ok()
    };

    let curve = |algorithm: &'static dyn VerificationAlgorithm, key: Vec<u8>| {
        UnparsedPublicKey::new(algorithm, key).verify(signed, signature).ok()
    };
    // The prefix 4 marks an uncompressed point.
    let point = || Some([vec![4], field("x")?, field("y")?].concat());
    match (header["alg"].as_str()?, key["crv"].as_str().or(key["kty"].as_str())?) {
        ("RS256", "RSA") => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA256),
        ("RS384", "RSA") => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA384),
        ("RS512", "RSA") => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA512),
        ("PS256", "RSA") => rsa(&algorithms::RSA_PSS_2048_8192_SHA256),
        ("PS384", "RSA") => rsa(&algorithms::RSA_PSS_2048_8192_SHA384),
        ("PS512", "RSA") => rsa(&algorithms::RSA_PSS_2048_8192_SHA512),
        ("ES256", "P-256") => curve(&algorithms::ECDSA_P256_SHA256_FIXED, point()?),
        ("ES384", "P-384") => curve(&algorithms::ECDSA_P384_SHA384_FIXED, point()?),
        ("EdDSA" | "Ed25519", "Ed25519") => curve(&algorithms::ED25519, field("x")?),
        _ => None,
    }
}

#[cfg(test)]
mod tests;

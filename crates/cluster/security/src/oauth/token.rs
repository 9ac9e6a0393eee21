//! Checks a signed JSON Web Token (RFC 7515, RFC 7519) against a set of public keys (RFC 7517).
//!
//! Only algorithms with public keys are known, so `none` and HMAC always fail. Claims are read only
//! after the signature holds.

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
pub(crate) enum TokenRejection {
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
pub(super) struct JsonWebKeySet {
    keys: Vec<Value>,
}

impl JsonWebKeySet {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Checks a JSON Web Token's signature, times, issuer and audience, and returns its claims.
    pub(super) fn check(
        &self,
        token: &str,
        expected: &OauthSettings,
        now_ms: i64,
    ) -> Result<Claims, TokenRejection> {
        let parse_object = |part| {
            serde_json::from_slice(&decode(part)?)
                .ok()
                .filter(Value::is_object)
        };
        let (signed, signature) = token.rsplit_once('.').ok_or(TokenRejection::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(TokenRejection::Malformed)?;
        // `crit` names extensions that a reader has to know.
        let header = parse_object(header)
            .filter(|header| header["crit"].is_null())
            .ok_or(TokenRejection::Malformed)?;
        let signature = decode(signature).ok_or(TokenRejection::Malformed)?;
        self.keys
            .iter()
            .find_map(|key| verify(key, &header, signed.as_bytes(), &signature))
            .ok_or(TokenRejection::Signature)?;

        let claims = parse_object(claims).ok_or(TokenRejection::Malformed)?;
        let claim_ms = |claim: &str, skew: i64| {
            Some(((claims[claim].as_f64()? + skew as f64) * 1000.0) as i64)
        };
        let expires_ms = claim_ms("exp", expected.skew_seconds)
            .filter(|time_ms| now_ms < *time_ms)
            .ok_or(TokenRejection::Time)?;
        if !claims["nbf"].is_null()
            && claim_ms("nbf", -expected.skew_seconds).is_none_or(|time_ms| now_ms < time_ms)
        {
            return Err(TokenRejection::Time);
        }
        if expected
            .issuer
            .as_ref()
            .is_some_and(|issuer| claims["iss"] != *issuer)
        {
            return Err(TokenRejection::Issuer);
        }
        let is_expected = |audience: &Value| {
            expected
                .audiences
                .iter()
                .any(|expected_audience| audience == expected_audience)
        };
        let has_expected_audience = match &claims["aud"] {
            _ if expected.audiences.is_empty() => true,
            Value::Array(audiences) => audiences.iter().any(is_expected),
            audience => is_expected(audience),
        };
        if !has_expected_audience {
            return Err(TokenRejection::Audience);
        }
        let user = claims[&expected.user_claim]
            .as_str()
            .filter(|name| !name.is_empty());
        let user = user.ok_or(TokenRejection::User)?.to_owned();
        Ok(Claims {
            user,
            issued_ms: claim_ms("iat", 0),
            expires_ms,
        })
    }
}

fn decode(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()
}

/// Verifies a token's signature with one JSON Web Key. `None` if the key does not fit the token's
/// `header`, or the signature is wrong.
fn verify(key: &Value, header: &Value, signed: &[u8], signature: &[u8]) -> Option<()> {
    let is_compatible = |field: &str| {
        key[field].is_null() || header[field].is_null() || key[field] == header[field]
    };
    if !is_compatible("kid")
        || !is_compatible("alg")
        || !(key["use"].is_null() || key["use"] == "sig")
    {
        return None;
    }

    let field = |name: &str| decode(key[name].as_str()?);
    let rsa = |algorithm| {
        let unsigned_integer = |name| {
            Some(
                field(name)?
                    .into_iter()
                    .skip_while(|byte| *byte == 0)
                    .collect::<Vec<_>>(),
            )
        };
        RsaPublicKeyComponents {
            n: unsigned_integer("n")?,
            e: unsigned_integer("e")?,
        }
        .verify(algorithm, signed, signature)
        .ok()
    };

    let curve = |algorithm: &'static dyn VerificationAlgorithm, key: Vec<u8>| {
        UnparsedPublicKey::new(algorithm, key)
            .verify(signed, signature)
            .ok()
    };
    // The prefix 4 marks an uncompressed point.
    let point = || Some([vec![4], field("x")?, field("y")?].concat());
    match (
        header["alg"].as_str()?,
        key["crv"].as_str().or(key["kty"].as_str())?,
    ) {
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

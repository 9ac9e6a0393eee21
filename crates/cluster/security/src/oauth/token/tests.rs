//! The tokens that RFC 7515, RFC 7519 and RFC 8725 tell a reader to reject.

use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

use super::*;

fn pair(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

fn public(seed: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(pair(seed).public_key())})
}

/// The header and the claims of a valid token, with `changes`.
fn unsigned(header: &Value, changes: &Value) -> String {
    let mut claims = json!({"sub": "app", "iss": "idp", "aud": "walser", "exp": 2000});
    claims
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    [header, &claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".")
}

fn check(signed: &str, signature: impl AsRef<[u8]>) -> Result<Claims, TokenRejection> {
    let expected = OauthSettings {
        issuer: Some("idp".to_owned()),
        audiences: vec!["walser".to_owned()],
        user_claim: "sub".to_owned(),
        skew_seconds: 30,
        ..OauthSettings::default()
    };
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature));
    JsonWebKeySet {
        keys: vec![json!(7), public(1)],
    }
    .check(&token, &expected, 1_000_000)
}

#[test]
fn every_claim_is_checked() {
    let accepted = |issued_ms, expires_ms| {
        Ok(Claims {
            user: "app".to_owned(),
            issued_ms,
            expires_ms,
        })
    };
    for (changes, expected) in [
        (
            json!({"aud": ["other", "walser"], "iat": 900}),
            accepted(Some(900_000), 2_030_000),
        ),
        (json!({"exp": 980, "nbf": 1020}), accepted(None, 1_010_000)),
        (json!({"exp": 970}), Err(TokenRejection::Time)),
        (json!({"exp": null}), Err(TokenRejection::Time)),
        (json!({"nbf": 1031}), Err(TokenRejection::Time)),
        (json!({"nbf": "soon"}), Err(TokenRejection::Time)),
        (json!({"iss": "other"}), Err(TokenRejection::Issuer)),
        (json!({"aud": ["other"]}), Err(TokenRejection::Audience)),
        (json!({"aud": null}), Err(TokenRejection::Audience)),
        (json!({"sub": ""}), Err(TokenRejection::User)),
    ] {
        let signed = unsigned(&json!({"alg": "EdDSA"}), &changes);
        assert_eq!(
            check(&signed, pair(1).sign(signed.as_bytes())),
            expected,
            "{changes}"
        );
    }
}

#[test]
fn only_the_issuers_key_signs() {
    let with = |header: Value| unsigned(&header, &json!({}));
    assert_eq!(
        check(&with(json!({"alg": "none"})), b""),
        Err(TokenRejection::Signature)
    );

    let signed = with(json!({"alg": "HS256"}));
    let with_public_key = access::ScramHash::Sha256.sign(
        &access::Secret::new(pair(1).public_key()),
        signed.as_bytes(),
    );
    assert_eq!(
        check(&signed, with_public_key.expose()),
        Err(TokenRejection::Signature)
    );

    let signed = with(json!({"alg": "EdDSA", "jwk": public(2)}));
    assert_eq!(
        check(&signed, pair(2).sign(signed.as_bytes())),
        Err(TokenRejection::Signature)
    );

    let changed = unsigned(&json!({"alg": "EdDSA"}), &json!({"sub": "admin"}));
    assert_eq!(
        check(
            &changed,
            pair(1).sign(with(json!({"alg": "EdDSA"})).as_bytes())
        ),
        Err(TokenRejection::Signature)
    );

    let signed = with(json!({"alg": "EdDSA", "crit": ["x"], "x": true}));
    assert_eq!(
        check(&signed, pair(1).sign(signed.as_bytes())),
        Err(TokenRejection::Malformed)
    );
}

//! The tokens of end users, and those in the links of mails. They are signed, not stored, so any
//! node can check them.

use std::sync::Arc;

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use broker::access::{Login, Secret};
use ring::hmac;
use serde::{Deserialize, Serialize};
use templates::{App, TemplateCatalog, UserTag};

/// The longest token that is decoded. One with the longest names fits.
const TOKEN_BYTES_MAX: usize = 2_240;
const SIGNATURE_BYTES: usize = 32;
/// The purpose for which logins are sealed.
const LOGIN: &str = "login";

/// What a token allows. Mails hold tokens for years, so new variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Grant {
    /// [`Grant::Issued`] as earlier releases made it, without the login.
    User { epoch: u32, expires: i64 },
    /// Withdrawing the consents to the template with this id.
    Unsubscribe(u32),
    /// [`Grant::User`] for a user who has returned after the erasure at this time.
    AfterErasure {
        epoch: u32,
        expires: i64,
        erased_at: i64,
    },
    /// All that a user can do, until a time, until the application's epoch changes, or until the
    /// login that made the token ends. `login` is from [`seal`], and `None` without authentication.
    Issued {
        epoch: u32,
        expires: i64,
        erased_at: Option<i64>,
        login: Option<Vec<u8>>,
    },
}

pub(crate) fn to_base64(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(crate) fn from_base64(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD
        .decode(Some(text).filter(|text| text.len() <= TOKEN_BYTES_MAX)?)
        .ok()
}

fn signing_key(app: &App) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &app.secret.0)
}

/// A keyed hash that stands for an erased user in the catalog. It reveals no token's signature,
/// because no token's claims begin with its text.
pub(crate) fn erasure_tag(app: &App, user: &str) -> UserTag {
    let signature = hmac::sign(&signing_key(app), format!("erased {user}").as_bytes());
    signature
        .as_ref()
        .first_chunk()
        .copied()
        .unwrap_or_default()
}

/// Encrypts a login and its address for a token, because end users have no business knowing the
/// broker's users.
pub(crate) fn seal(app: &App, login: &(Login, IpAddr)) -> Option<Vec<u8>> {
    Secret::new(app.secret.0).seal(LOGIN, &postcard::to_vec(login).ok()?)
}

/// Undoes [`seal`].
pub(crate) fn unseal(app: &App, sealed: &[u8]) -> Option<(Login, IpAddr)> {
    postcard::from_bytes(&Secret::new(app.secret.0).unseal(LOGIN, sealed)?).ok()
}

pub(crate) fn sign(app: &App, user: &str, grant: Grant) -> String {
    let claims = postcard::to_vec(&(grant, &app.name, user)).unwrap_or_default();
    to_base64(&[&claims, hmac::sign(&signing_key(app), &claims).as_ref()].concat())
}

/// Checks a token's signature, and returns its application, user and grant. The caller has to check
/// the expiry and the epoch.
pub(crate) fn verify(catalog: &TemplateCatalog, token: &str) -> Option<(Arc<App>, String, Grant)> {
    let bytes = from_base64(token.trim())?;
    let (claims, signature) = bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
    let (grant, app, user): (Grant, &str, String) = postcard::from_bytes(claims).ok()?;
    let app = catalog.app(app)?;
    hmac::verify(&signing_key(app), claims, signature)
        .ok()
        .map(|()| (app.clone(), user, grant))
}

#[cfg(test)]
mod tests {
    use broker::access::limits::NAME_BYTES_MAX;
    use broker::access::{AuthMethod, Policy};
    use templates::{CatalogChange, Secret};

    use super::*;

    #[test]
    fn a_token_with_any_bit_changed_or_of_an_earlier_application_is_refused() {
        let app = App {
            id: 1,
            name: "a".repeat(64),
            secret: Secret([7; 32]),
            token_epoch: 0,
        };
        let mut catalog = TemplateCatalog::default();
        let user = "u".repeat(128);
        let key_id = "k".repeat(32);
        let method = AuthMethod::Certificate {
            key_id,
            issued_ms: i64::MAX,
        };
        let login = Login::new(&Policy::default(), &"n".repeat(NAME_BYTES_MAX), method).unwrap();
        let login = (login, IpAddr::from([0xffff; 8]));
        let sealed = seal(&app, &login).unwrap();
        assert!(
            !sealed.windows(8).any(|part| part == b"nnnnnnnn"),
            "the name is readable"
        );
        assert_eq!(unseal(&app, &sealed), Some(login));

        let grant = Grant::Issued {
            epoch: u32::MAX,
            expires: i64::MAX,
            erased_at: Some(i64::MAX),
            login: Some(sealed),
        };
        catalog.apply(&CatalogChange::App(app.clone()));

        let token = sign(&app, &user, grant.clone());
        assert_eq!(
            verify(&catalog, &token),
            Some((Arc::new(app.clone()), user, grant))
        );
        let bytes = from_base64(&token).unwrap();
        for bit in 0..8 * bytes.len() {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(verify(&catalog, &to_base64(&changed)), None, "bit {bit}");
            assert_eq!(
                verify(&catalog, &to_base64(&bytes[..bit / 8])),
                None,
                "{} bytes",
                bit / 8
            );
        }

        catalog.apply(&CatalogChange::App(App {
            id: 2,
            secret: Secret([8; 32]),
            ..app
        }));
        assert_eq!(verify(&catalog, &token), None);
    }
}

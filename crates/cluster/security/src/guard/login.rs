//! Checks passwords, signatures and bearer tokens, and slows down addresses that keep failing.
//!
//! A client learns only that its login failed; the audit log has the reason. An unknown user gets a
//! decoy credential, so that neither the answer nor its time tells which users exist.

use config::FrontEnd;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use access::limits::ITERATIONS;
use access::{AuthMethod, Credential, ScramHash, Secret};
use ring::hmac;

use super::front_ends::{AuthenticationTooWeak, ConnectionInfo};
use super::quotas::DefaultRateLimit;
use super::{ListenerState, SecurityGuard};
use crate::audit::Event;
use crate::caller::{Authentication, Caller, CredentialDetail};
use crate::certificate::Certificate;
use crate::limits::FAILED_LOGIN_DELAY_MAX;
use crate::oauth::Claims;

/// A login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Authentication failed: the credentials are not valid.")]
pub struct LoginFailed;

/// Why a protocol other than Kafka rejects a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The connection or the kind of login is too weak. The credentials were not checked.
    #[error(transparent)]
    TooWeak(#[from] AuthenticationTooWeak),
    /// The credentials are wrong.
    #[error(transparent)]
    Failed(#[from] LoginFailed),
}

/// The user that a client claimed to be, and why the login failed.
#[derive(Debug)]
pub(super) struct LoginRejection(String, String);

impl LoginRejection {
    pub(super) fn new(user: &str, reason: impl std::fmt::Display) -> LoginRejection {
        LoginRejection(user.to_owned(), reason.to_string())
    }
}

impl SecurityGuard {
    /// Authenticates a client of a protocol other than Kafka by password. Each attempt counts
    /// against the connection rate limit of its address, which slows down guessing.
    #[env::boxed]
    pub async fn log_in(
        &self,
        user: &str,
        password: &str,
        connection_info @ ConnectionInfo { address, .. }: ConnectionInfo,
    ) -> Result<Caller, LoginError> {
        self.check_password_allowed(connection_info)?;

        let result = if self
            .throttle_connection(DefaultRateLimit::RemoteAddresses, address)
            .await
        {
            // Clients of MQTT, AMQP, NATS and added protocols are often devices, which reconnect by
            // the thousand. Each password check takes a core for about a millisecond, so only a few
            // of theirs run at once.
            let may_come_in_bursts = !matches!(
                connection_info.front_end,
                FrontEnd::Http | FrontEnd::RocketMq
            );
            let _permit = if may_come_in_bursts {
                self.password_check_permits.acquire().await.ok()
            } else {
                None
            };
            // No Kafka listener is involved, so no JAAS users apply.
            self.check_password(None, user, password, address).await
        } else {
            Err(LoginRejection::new(user, "too many attempts in a second"))
        };
        Ok(self.finish_login("password", "", address, result).await?)
    }

    /// Authenticates a client of a protocol other than Kafka by an OAuth bearer token, with the
    /// issuer that a Kafka listener for clients trusts.
    #[env::boxed]
    pub async fn log_in_bearer(
        &self,
        token: &str,
        connection_info @ ConnectionInfo { address, .. }: ConnectionInfo,
    ) -> Result<Caller, LoginError> {
        self.check_client_certificate(connection_info)?;
        let requirements = &self.config.auth_requirements;
        let is_exempt = requirements.exempt.contains(&connection_info.front_end);
        let mut oauth_listeners = self
            .listeners
            .iter()
            .filter(|listener| listener.token_issuer.is_some());
        // A protocol that the operator has exempted may fall back to the issuer of any listener.
        let fallback = if is_exempt {
            oauth_listeners.clone().next()
        } else {
            None
        };
        let listener = oauth_listeners
            .find(|listener| requirements.oauth_listener.as_ref() == Some(&listener.settings.name))
            .or(fallback);
        let result = self
            .check_bearer(listener.map(Arc::as_ref), token, address)
            .await;
        Ok(self
            .finish_login("bearer token", "", address, result)
            .await?)
    }

    /// Authenticates a request by the HMAC-SHA1 `signature` of `message`, as RocketMQ's clients
    /// sign theirs. The key is the [`Credential::signing_key`] of the user's SCRAM-SHA-512
    /// credential.
    #[env::boxed]
    pub async fn log_in_signed(
        &self,
        user: &str,
        message: &[u8],
        signature: &[u8],
        connection_info @ ConnectionInfo { address, .. }: ConnectionInfo,
    ) -> Result<Caller, LoginError> {
        self.check_password_allowed(connection_info)?;
        let (credential, caller) = self.look_up_credential(user, ScramHash::Sha512, address);
        let key = hmac::Key::new(
            hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            credential.signing_key().as_bytes(),
        );
        let result =
            password_check_result(user, caller, hmac::verify(&key, message, signature).is_ok());

        // Such clients sign every request, so only failures go to the audit log.
        if let Ok(caller) = result {
            return Ok(caller);
        }
        Ok(self.finish_login("signature", "", address, result).await?)
    }

    /// The secret of the delegation token with this id. `None` if tokens are off.
    #[must_use]
    pub fn token_secret(&self, id: &str) -> Option<Secret> {
        Some(ScramHash::Sha512.sign(self.config.token_key.as_ref()?, id.as_bytes()))
    }

    /// Returns a user's credential, and the caller that a correct password proves. An unknown user
    /// gets a decoy credential and no caller, so that the login takes the same course.
    pub(super) fn look_up_credential(
        &self,
        user: &str,
        hash: ScramHash,
        address: IpAddr,
    ) -> (Credential, Option<Caller>) {
        let decoy = self.decoy_credential(user, hash);
        let policy = self.policy.load();
        let Some(credential) = policy
            .users()
            .get(user)
            .and_then(|credentials| credentials.get(&hash))
        else {
            return (decoy, None);
        };
        let method = AuthMethod::Password(policy.password_version(user).unwrap_or_default());
        let detail = CredentialDetail::Password {
            hash,
            salt: credential.salt.clone(),
        };
        (
            credential.clone(),
            Caller::authenticated(&policy, user, address, method, detail).ok(),
        )
    }

    /// Makes up a credential for an unknown user. Its salt is the same at each attempt, like that
    /// of a real one.
    pub(super) fn decoy_credential(&self, user: &str, hash: ScramHash) -> Credential {
        let key = self.decoy_key.load();
        let salt = ScramHash::Sha256.sign(&key, user.as_bytes());
        Credential::new(hash, &key, &salt.expose()[..16], *ITERATIONS.start())
    }

    /// Checks a password against the JAAS users of `listener`, and then against the user's
    /// strongest stored credential.
    pub(super) async fn check_password(
        &self,
        listener: Option<&ListenerState>,
        user: &str,
        password: &str,
        address: IpAddr,
    ) -> Result<Caller, LoginRejection> {
        let jaas_password = listener.and_then(|listener| listener.settings.plain_users.get(user));
        let mut jaas_rejection = None;
        if jaas_password.is_some_and(|expected| expected.matches(password.as_bytes())) {
            match Caller::authenticated(
                &self.policy.load(),
                user,
                address,
                AuthMethod::Jaas,
                CredentialDetail::None,
            ) {
                Ok(caller) => return Ok(caller),
                // The JAAS entry is revoked, but a new user with this name may have the same
                // password.
                Err(revocation) => jaas_rejection = Some(LoginRejection::new(user, revocation)),
            }
        }

        let strongest = self
            .policy
            .load()
            .users()
            .get(user)
            .and_then(|credentials| credentials.keys().max().copied());
        // An unknown user is checked against a decoy credential, so that the time taken does not
        // tell whether the user exists.
        let hash = strongest.unwrap_or(ScramHash::Sha512);
        let (credential, caller) = self.look_up_credential(user, hash, address);
        let password = Secret::new(password);
        let password_matches =
            env::blocking(move || credential.verify_password(hash, password.expose())).await;
        password_check_result(user, caller, password_matches.unwrap_or(false))
            .map_err(|rejection| jaas_rejection.unwrap_or(rejection))
    }

    /// Checks an OAuth bearer token with the issuer that `listener` trusts. The returned caller
    /// expires with the token.
    pub(super) async fn check_bearer(
        &self,
        listener: Option<&ListenerState>,
        token: &str,
        address: IpAddr,
    ) -> Result<Caller, LoginRejection> {
        let issuer = listener.and_then(|listener| listener.token_issuer.as_ref());
        let issuer = issuer.ok_or_else(|| LoginRejection::new("", "OAUTHBEARER is off"))?;
        let Claims {
            user,
            issued_ms,
            expires_ms,
        } = issuer
            .check(token)
            .await
            .map_err(|reason| LoginRejection::new("", reason))?;

        let (method, detail) = (
            AuthMethod::Bearer { issued_ms },
            CredentialDetail::Bearer { expires_ms },
        );
        let mut caller = Caller::authenticated(&self.policy.load(), &user, address, method, detail)
            .map_err(|revocation| LoginRejection::new(&user, revocation))?;
        caller.expires_ms = Some(expires_ms);
        Ok(caller)
    }

    /// Creates the caller for a verified client certificate that maps to `user`. Fails if the
    /// policy has revoked that login. `issuers` has the issuer of each certificate in its chain.
    pub(super) fn authenticate_certificate(
        &self,
        user: &str,
        certificate: &Certificate,
        issuers: Vec<String>,
        address: IpAddr,
    ) -> io::Result<Caller> {
        let key_id = certificate.key_id.clone();
        let method = AuthMethod::Certificate {
            key_id,
            issued_ms: certificate.issued_ms,
        };
        let detail = CredentialDetail::Certificate { issuers };
        Caller::authenticated(&self.policy.load(), user, address, method, detail).map_err(
            |revocation| {
                let reason = format!(
                    "the certificate of '{}' is refused: {revocation}",
                    certificate.subject
                );
                io::Error::new(io::ErrorKind::InvalidData, reason)
            },
        )
    }

    /// Writes the outcome of a login to the audit log. Delays a failure, twice as long for each
    /// recent failure from that address.
    pub(super) async fn finish_login(
        &self,
        mechanism: &str,
        listener: &str,
        address: IpAddr,
        result: Result<Caller, LoginRejection>,
    ) -> Result<Caller, LoginFailed> {
        match result {
            Ok(caller) => {
                self.audit_event(Event::Login, &caller, [mechanism, listener, "accepted"]);
                Ok(caller)
            }
            Err(LoginRejection(user, reason)) => {
                self.audit_event(
                    Event::LoginFailed,
                    &Caller::new(&user, address, Authentication::None),
                    [mechanism, listener, &reason],
                );

                let earlier_failures = self
                    .login_failures
                    .lock()
                    .record_failure(address.to_canonical(), self.env.clock.monotonic());
                let delay = self
                    .config
                    .failed_login_delay
                    .saturating_mul(2_u32.saturating_pow(earlier_failures));
                env::clock::sleep(delay.min(FAILED_LOGIN_DELAY_MAX)).await;
                Err(LoginFailed)
            }
        }
    }
}

/// Turns a password check into the authenticated caller, or into the reason for the audit log.
/// `caller` is `None` for an unknown user.
pub(super) fn password_check_result(
    user: &str,
    caller: Option<Caller>,
    password_matches: bool,
) -> Result<Caller, LoginRejection> {
    let caller = caller.ok_or_else(|| LoginRejection::new(user, "no such user or token"))?;
    password_matches
        .then_some(caller)
        .ok_or_else(|| LoginRejection::new(user, "wrong password"))
}

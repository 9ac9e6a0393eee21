//! Checks passwords, signatures and bearer tokens, and slows down addresses that keep failing.
//!
//! A client learns only that its login failed; the audit log has the reason. An unknown user gets a decoy
//! credential, so that neither the answer nor its time tells which users exist.

use config::FrontEnd;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use access::limits::ITERATIONS;
use access::{Credential, Hash, Method, Secret};
use ring::hmac;

use super::front_ends::{Entrance, TooWeak};
use super::{Gate, Guard};
use crate::audit::Event;
use crate::caller::{Caller, Detail, Proof};
use crate::certificate::Certificate;
use crate::limits::FAILED_LOGIN_DELAY_MAX;
use crate::oauth::Claims;

/// A login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Authentication failed: the credentials are not valid.")]
pub struct LoginFailed;

/// Why a protocol other than Kafka refuses a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TurnedAway {
    /// The connection or the kind of login is too weak. The credentials were not checked.
    #[error(transparent)]
    TooWeak(#[from] TooWeak),
    /// The credentials are wrong.
    #[error(transparent)]
    Failed(#[from] LoginFailed),
}

/// The user that a client claimed to be, and why the login failed.
#[derive(Debug)]
pub(super) struct Refused(String, String);

impl Refused {
    pub(super) fn new(user: &str, reason: impl std::fmt::Display) -> Refused {
        Refused(user.to_owned(), reason.to_string())
    }
}

impl Guard {
    /// Logs in with a password. Each attempt counts as a new connection of its address, which limits guessing.
    #[env::boxed]
    pub async fn log_in(
        &self,
        user: &str,
        password: &str,
        entrance @ Entrance { address, .. }: Entrance,
    ) -> Result<Caller, TurnedAway> {
        self.check_entrance_with_password(entrance)?;

        // Where clients log in, a remote address without a quota of its own gets a default rate limit.
        let has_login = true;
        let checked = if self.wait_for_turn(has_login, address).await {
            // Clients of MQTT, AMQP, NATS and added protocols are often devices, which reconnect by the thousand. Each password check
            // takes a core for about a millisecond, so only a few of theirs run at once.
            let may_come_in_bursts =
                !matches!(entrance.front_end, FrontEnd::Http | FrontEnd::RocketMq);
            let _permit =
                if may_come_in_bursts { self.device_logins.acquire().await.ok() } else { None };
            self.check_password(None, user, password, address).await
        } else {
            Err(Refused::new(user, "too many attempts in a second"))
        };
        Ok(self.conclude("password", "", address, checked).await?)
    }

    /// Logs in with a token of the issuer that a Kafka listener for clients trusts.
    #[env::boxed]
    pub async fn log_in_bearer(
        &self,
        token: &str,
        entrance @ Entrance { address, .. }: Entrance,
    ) -> Result<Caller, TurnedAway> {
        self.check_entrance(entrance)?;
        let demands = &self.config.demands;
        let is_exempt = demands.exempt.contains(&entrance.front_end);
        let mut issuing = self.gates.iter().filter(|gate| gate.issuer.is_some());
        // An exempt front end may fall back to the issuer of any listener.
        let fallback = if is_exempt { issuing.clone().next() } else { None };
        let gate =
            issuing.find(|it| demands.issuer.as_ref() == Some(&it.settings.name)).or(fallback);
        let checked = self.check_bearer(gate.map(Arc::as_ref), token, address).await;
        Ok(self.conclude("bearer token", "", address, checked).await?)
    }

    /// Logs in with the HMAC-SHA1 of a message, made with the user's [`Credential::signing_key`].
    #[env::boxed]
    pub async fn log_in_signed(
        &self,
        user: &str,
        message: &[u8],
        signature: &[u8],
        entrance @ Entrance { address, .. }: Entrance,
    ) -> Result<Caller, TurnedAway> {
        self.check_entrance_with_password(entrance)?;
        let (credential, caller) = self.look_up(user, Hash::Sha512, address);
        let key = hmac::Key::new(
            hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            credential.signing_key().as_bytes(),
        );
        let checked = judge(user, caller, hmac::verify(&key, message, signature).is_ok());

        // Such clients sign every request, so only failures go to the audit log.
        if let Ok(caller) = checked {
            return Ok(caller);
        }
        Ok(self.conclude("signature", "", address, checked).await?)
    }

    /// The secret of the delegation token with this id. `None` if tokens are off.
    #[must_use]
    pub fn token_secret(&self, id: &str) -> Option<Secret> {
        Some(Hash::Sha512.sign(self.config.token_key.as_ref()?, id.as_bytes()))
    }

    /// Returns a user's credential, and the caller that a correct password proves. An unknown user gets a decoy credential and no caller,
    /// so that the login takes the same course.
    pub(super) fn look_up(
        &self,
        user: &str,
        hash: Hash,
        address: IpAddr,
    ) -> (Credential, Option<Caller>) {
        let decoy = self.decoy(user, hash);
        let policy = self.policy.load();
        let Some(found) = policy.users().get(user).and_then(|all| all.get(&hash)) else {
            return (decoy, None);
        };
        let method = Method::Password(policy.incarnation(user).unwrap_or_default());
        let detail = Detail::Password { hash, salt: found.salt.clone() };
        (found.clone(), Caller::of_user(&policy, user, address, method, detail).ok())
    }

    /// Makes up a credential for an unknown user. Its salt is the same at each attempt, like that of a real one.
    pub(super) fn decoy(&self, user: &str, hash: Hash) -> Credential {
        let key = self.decoy_key.load();
        let salt = Hash::Sha256.sign(&key, user.as_bytes());
        Credential::new(hash, &key, &salt.expose()[..16], *ITERATIONS.start())
    }

    /// Checks a password against the users in the settings of the listener `gate`, and then against the user's strongest stored credential.
    pub(super) async fn check_password(
        &self,
        gate: Option<&Gate>,
        user: &str,
        password: &str,
        address: IpAddr,
    ) -> Result<Caller, Refused> {
        let in_settings = gate.and_then(|gate| gate.settings.plain_users.get(user));
        let mut ended_entry = None;
        if in_settings.is_some_and(|known| known.matches(password.as_bytes())) {
            match Caller::of_user(&self.policy.load(), user, address, Method::Jaas, Detail::None) {
                Ok(caller) => return Ok(caller),
                // A new user with this name may have the same password.
                Err(ended) => ended_entry = Some(Refused::new(user, ended)),
            }
        }

        let strongest =
            self.policy.load().users().get(user).and_then(|all| all.keys().max().copied());
        let hash = strongest.unwrap_or(Hash::Sha512);
        let (credential, caller) = self.look_up(user, hash, address);
        let password = Secret::new(password);
        let is_right = env::blocking(move || credential.accepts(hash, password.expose())).await;
        judge(user, caller, is_right.unwrap_or(false)).map_err(|why| ended_entry.unwrap_or(why))
    }

    /// Checks a bearer token with the issuer of the listener `gate`. The returned caller expires
    /// with the token.
    pub(super) async fn check_bearer(
        &self,
        gate: Option<&Gate>,
        token: &str,
        address: IpAddr,
    ) -> Result<Caller, Refused> {
        let issuer = gate.and_then(|gate| gate.issuer.as_ref());
        let issuer = issuer.ok_or_else(|| Refused::new("", "OAUTHBEARER is off"))?;
        let Claims { user, issued_ms, expires_ms } =
            issuer.check(token).await.map_err(|why| Refused::new("", why))?;

        let (method, detail) = (Method::Bearer { issued_ms }, Detail::Bearer { expires_ms });
        let mut caller = Caller::of_user(&self.policy.load(), &user, address, method, detail)
            .map_err(|ended| Refused::new(&user, ended))?;
        caller.expires_ms = Some(expires_ms);
        Ok(caller)
    }

    /// The caller that a verified certificate with the name `user` proves. `issuers` has the issuer
    /// of each certificate in its chain.
    pub(super) fn check_certificate(
        &self,
        user: &str,
        certificate: &Certificate,
        issuers: Vec<String>,
        address: IpAddr,
    ) -> io::Result<Caller> {
        let key_id = certificate.key_id.clone();
        let method = Method::Certificate { key_id, issued_ms: certificate.issued_ms };
        let detail = Detail::Certificate { issuers };
        Caller::of_user(&self.policy.load(), user, address, method, detail).map_err(|ended| {
            let reason =
                format!("the certificate of '{}' is refused: {ended}", certificate.subject);
            io::Error::new(io::ErrorKind::InvalidData, reason)
        })
    }

    /// Writes the outcome of a login to the audit log. Delays a failure, twice as long for each recent failure from that address.
    pub(super) async fn conclude(
        &self,
        how: &str,
        listener: &str,
        address: IpAddr,
        checked: Result<Caller, Refused>,
    ) -> Result<Caller, LoginFailed> {
        match checked {
            Ok(caller) => {
                self.record(Event::Login, &caller, [how, listener, "accepted"]);
                Ok(caller)
            }
            Err(Refused(user, reason)) => {
                self.record(
                    Event::LoginFailed,
                    &Caller::new(&user, address, Proof::None),
                    [how, listener, &reason],
                );

                let earlier =
                    self.failures.lock().count(address.to_canonical(), self.env.clock.monotonic());
                let delay =
                    self.config.failed_login_delay.saturating_mul(2_u32.saturating_pow(earlier));
                env::clock::sleep(delay.min(FAILED_LOGIN_DELAY_MAX)).await;
                Err(LoginFailed)
            }
        }
    }
}

/// The outcome of a password check. `caller` is `None` for an unknown user, and `is_right` says that the password matched.
pub(super) fn judge(user: &str, caller: Option<Caller>, is_right: bool) -> Result<Caller, Refused> {
    let caller = caller.ok_or_else(|| Refused::new(user, "no such user or token"))?;
    is_right.then_some(caller).ok_or_else(|| Refused::new(user, "wrong password"))
}

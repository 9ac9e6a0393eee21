//! The server's side of SASL: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

use std::net::IpAddr;
use std::sync::Arc;

use access::scram::{Mechanism, ScramClientFirst, split_gs2_header};
use access::{AuthMethod, Credential, ScramHash};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::login::{LoginFailed, LoginRejection, password_check_result};
use super::{ListenerState, SecurityGuard};
use crate::caller::{Caller, CredentialDetail};
use crate::random::random_text;

/// A login that waits for the client's next message.
#[derive(Debug)]
pub struct SaslExchange {
    guard: Arc<SecurityGuard>,
    listener: Arc<ListenerState>,
    mechanism: Mechanism,
    address: IpAddr,
    scram_state: Option<ScramState>,
}

/// SCRAM after its first round.
#[derive(Debug)]
struct ScramState {
    client_first: ScramClientFirst,
    nonce: String,
    credential: Credential,
    caller: Option<Caller>,
}

/// How a login goes on.
#[derive(Debug)]
pub enum SaslStep {
    /// The client has to answer.
    More(Box<SaslExchange>),
    /// The client has logged in.
    Done(Caller),
}

impl SecurityGuard {
    /// The mechanisms of a listener.
    #[must_use]
    pub fn mechanisms(&self, listener: &str) -> &[Mechanism] {
        self.find_listener(listener)
            .map_or(&[], |state| &state.settings.mechanisms)
    }

    /// Begins a SASL exchange on a listener. `None` if the listener does not have the mechanism.
    #[must_use]
    pub fn begin_sasl(
        self: &Arc<SecurityGuard>,
        listener_name: &str,
        mechanism: &str,
        address: IpAddr,
    ) -> Option<Box<SaslExchange>> {
        let listener = self.find_listener(listener_name)?.clone();
        let mechanism = Mechanism::from_name(mechanism)
            .filter(|mechanism| listener.settings.mechanisms.contains(mechanism))?;
        Some(Box::new(SaslExchange {
            guard: self.clone(),
            listener,
            mechanism,
            address,
            scram_state: None,
        }))
    }
}

impl SaslExchange {
    /// Handles one SASL message of the client. Returns the server's reply, and either the exchange
    /// to continue or the authenticated caller. The caller's session ends at the listener's
    /// re-authentication limit at the latest.
    #[env::boxed]
    pub async fn step(
        mut self: Box<SaslExchange>,
        message: &[u8],
    ) -> Result<(String, SaslStep), LoginFailed> {
        let message = std::str::from_utf8(message).unwrap_or_default();
        let mut server_final = None;
        let result = match (self.mechanism, self.scram_state.take()) {
            (Mechanism::Plain, _) => self.authenticate_plain(message).await,
            (Mechanism::OauthBearer, _) => self.authenticate_bearer(message).await,
            (Mechanism::Scram(hash), None) => match ScramClientFirst::parse(message) {
                Some(client_first) => {
                    return Ok((
                        self.scram_server_first(hash, client_first),
                        SaslStep::More(self),
                    ));
                }
                None => Err(malformed()),
            },
            (
                Mechanism::Scram(hash),
                Some(ScramState {
                    client_first,
                    nonce,
                    credential,
                    caller,
                }),
            ) => {
                server_final = client_first.verify(hash, &credential, &nonce, message);
                password_check_result(&client_first.user, caller, server_final.is_some())
            }
        };

        let SaslExchange {
            guard,
            listener,
            mechanism,
            address,
            ..
        } = *self;
        let mut caller = guard
            .finish_login(mechanism.name(), &listener.settings.name, address, result)
            .await?;
        let reauth_deadline_ms = listener
            .settings
            .reauth_ms_max
            .map(|ms| guard.env.clock.wall_ms().saturating_add(ms));
        caller.expires_ms = caller
            .expires_ms
            .into_iter()
            .chain(reauth_deadline_ms)
            .min();
        Ok((server_final.unwrap_or_default(), SaslStep::Done(caller)))
    }

    /// Checks a SASL/PLAIN message. The authorization identity must be empty or the user's own.
    async fn authenticate_plain(&self, message: &str) -> Result<Caller, LoginRejection> {
        let fields: Vec<_> = message.splitn(4, '\0').collect();
        match fields[..] {
            [authzid, user, password]
                if ["", user].contains(&authzid) && !user.is_empty() && !password.is_empty() =>
            {
                self.guard
                    .check_password(Some(&self.listener), user, password, self.address)
                    .await
            }
            _ => Err(malformed()),
        }
    }

    /// Checks the token in a SASL/OAUTHBEARER message. The authorization identity, if there is one,
    /// must be the token's user.
    async fn authenticate_bearer(&self, message: &str) -> Result<Caller, LoginRejection> {
        let (authzid, rest) = split_gs2_header(message).ok_or_else(malformed)?;
        let pairs = rest
            .strip_prefix('\x01')
            .and_then(|rest| rest.strip_suffix("\x01\x01"));
        let auth_value = pairs.and_then(|pairs| {
            pairs
                .split('\x01')
                .find_map(|pair| pair.strip_prefix("auth=")?.split_once(' '))
        });
        let (_, token) = auth_value
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))
            .ok_or_else(malformed)?;
        let caller = self
            .guard
            .check_bearer(Some(&self.listener), token.trim(), self.address)
            .await?;

        match authzid {
            Some(other) if other != caller.name() => Err(LoginRejection::new(
                caller.name(),
                "it wants to act as another user",
            )),
            _ => Ok(caller),
        }
    }

    /// Builds SCRAM's server-first message, and stores what is needed to check the client's proof.
    /// An unknown user or delegation token gets a decoy challenge, so that it cannot be told from a
    /// known one.
    fn scram_server_first(&mut self, hash: ScramHash, client_first: ScramClientFirst) -> String {
        let (credential, caller) = if client_first.is_token {
            self.delegation_token_credential(&client_first.user, hash)
                .unwrap_or_else(|| (self.guard.decoy_credential(&client_first.user, hash), None))
        } else {
            self.guard
                .look_up_credential(&client_first.user, hash, self.address)
        };
        let nonce = random_text(&self.guard.env);
        let challenge = client_first.server_first_message(&credential, &nonce);
        self.scram_state = Some(ScramState {
            client_first,
            nonce,
            credential,
            caller,
        });
        challenge
    }

    /// The SCRAM credential of a delegation token, and the caller that it proves. `None` if the
    /// token is unknown, has expired or relies on a CA that is no longer trusted. Its password is
    /// its secret in Base64.
    fn delegation_token_credential(
        &self,
        id: &str,
        hash: ScramHash,
    ) -> Option<(Credential, Option<Caller>)> {
        let policy = self.guard.policy();
        let token = policy
            .tokens()
            .get(id)
            .filter(|token| self.guard.env.clock.wall_ms() < token.expires_ms)?;
        if !self.guard.trusts_token(token) {
            return None;
        }

        let password = STANDARD.encode(self.guard.token_secret(id)?.expose());
        let owner = token.owner.strip_prefix("User:")?;
        let method = AuthMethod::Token(id.to_owned());
        let mut caller =
            Caller::authenticated(&policy, owner, self.address, method, CredentialDetail::None)
                .ok()?;
        caller.expires_ms = Some(token.expires_ms);
        // The salt is that of an unknown token's decoy, so that the challenge does not tell whether
        // the token exists.
        Some((
            Credential::from_password(
                hash,
                password.as_bytes(),
                &self.guard.decoy_credential(id, hash).salt,
            ),
            Some(caller),
        ))
    }
}

fn malformed() -> LoginRejection {
    LoginRejection::new("", "the message is malformed")
}

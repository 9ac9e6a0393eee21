//! The server's side of SASL: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

use std::net::IpAddr;
use std::sync::Arc;

use access::scram::{Mechanism, ScramClientFirst, split_header};
use access::{Credential, Hash, Method};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::login::{LoginFailed, Refused, judge};
use super::{Gate, Guard};
use crate::caller::{Caller, Detail};
use crate::random::random_text;

/// A login that waits for the client's next message.
#[derive(Debug)]
pub struct Login {
    guard: Arc<Guard>,
    gate: Arc<Gate>,
    mechanism: Mechanism,
    address: IpAddr,
    challenged: Option<Challenged>,
}

/// SCRAM after its first round.
#[derive(Debug)]
struct Challenged {
    hello: ScramClientFirst,
    nonce: String,
    credential: Credential,
    caller: Option<Caller>,
}

/// How a login goes on.
#[derive(Debug)]
pub enum Step {
    /// The client has to answer.
    More(Box<Login>),
    /// The client has logged in.
    Done(Caller),
}

impl Guard {
    /// The mechanisms of a listener.
    #[must_use]
    pub fn mechanisms(&self, listener: &str) -> &[Mechanism] {
        self.gate(listener).map_or(&[], |gate| &gate.settings.mechanisms)
    }

    /// Begins a login. `None` if the listener does not have the mechanism.
    #[must_use]
    pub fn begin_login(
        self: &Arc<Guard>,
        listener: &str,
        mechanism: &str,
        address: IpAddr,
    ) -> Option<Box<Login>> {
        let gate = self.gate(listener)?.clone();
        let mechanism =
            Mechanism::named(mechanism).filter(|it| gate.settings.mechanisms.contains(it))?;
        Some(Box::new(Login { guard: self.clone(), gate, mechanism, address, challenged: None }))
    }
}

impl Login {
    /// Handles one SASL message of the client. Returns the reply, and whether the login is complete.
    #[env::boxed]
    pub async fn step(mut self: Box<Login>, message: &[u8]) -> Result<(String, Step), LoginFailed> {
        let message = std::str::from_utf8(message).unwrap_or_default();
        let mut answer = None;
        let checked = match (self.mechanism, self.challenged.take()) {
            (Mechanism::Plain, _) => self.plain(message).await,
            (Mechanism::OauthBearer, _) => self.bearer(message).await,
            (Mechanism::Scram(hash), None) => match ScramClientFirst::parse(message) {
                Some(hello) => return Ok((self.challenge(hash, hello), Step::More(self))),
                None => Err(malformed()),
            },
            (Mechanism::Scram(hash), Some(Challenged { hello, nonce, credential, caller })) => {
                answer = hello.verify(hash, &credential, &nonce, message);
                judge(&hello.user, caller, answer.is_some())
            }
        };

        let Login { guard, gate, mechanism, address, .. } = *self;
        let mut caller =
            guard.conclude(mechanism.name(), &gate.settings.name, address, checked).await?;
        let limit =
            gate.settings.session_ms_max.map(|ms| guard.env.clock.wall_ms().saturating_add(ms));
        caller.expires_ms = caller.expires_ms.into_iter().chain(limit).min();
        Ok((answer.unwrap_or_default(), Step::Done(caller)))
    }

    /// Checks a PLAIN message. The identity to act as must be empty or the user's own.
    async fn plain(&self, message: &str) -> Result<Caller, Refused> {
        let fields: Vec<_> = message.splitn(4, '\0').collect();
        match fields[..] {
            [acts_as, user, password]
                if ["", user].contains(&acts_as) && !user.is_empty() && !password.is_empty() =>
            {
                self.guard.check_password(Some(&self.gate), user, password, self.address).await
            }
            _ => Err(malformed()),
        }
    }

    /// Checks the token in an OAUTHBEARER message. The identity to act as, if there is one, must be the token's user.
    async fn bearer(&self, message: &str) -> Result<Caller, Refused> {
        let (acts_as, rest) = split_header(message).ok_or_else(malformed)?;
        let pairs = rest.strip_prefix('\x01').and_then(|it| it.strip_suffix("\x01\x01"));
        let given = pairs.and_then(|pairs| {
            pairs.split('\x01').find_map(|it| it.strip_prefix("auth=")?.split_once(' '))
        });
        let (_, token) = given
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))
            .ok_or_else(malformed)?;
        let caller = self.guard.check_bearer(Some(&self.gate), token.trim(), self.address).await?;

        match acts_as {
            Some(other) if other != caller.name() => {
                Err(Refused::new(caller.name(), "it wants to act as another user"))
            }
            _ => Ok(caller),
        }
    }

    /// Answers SCRAM's first message, and stores what the second round needs. An unknown user or token gets a decoy challenge.
    fn challenge(&mut self, hash: Hash, hello: ScramClientFirst) -> String {
        let (credential, caller) = if hello.is_token {
            self.token(&hello.user, hash)
                .unwrap_or_else(|| (self.guard.decoy(&hello.user, hash), None))
        } else {
            self.guard.look_up(&hello.user, hash, self.address)
        };
        let nonce = random_text(&self.guard.env);
        let challenge = hello.challenge(&credential, &nonce);
        self.challenged = Some(Challenged { hello, nonce, credential, caller });
        challenge
    }

    /// The credential of a delegation token, and the caller that it proves. `None` if the token is unknown or has expired. Its password is
    /// its secret in Base64.
    fn token(&self, id: &str, hash: Hash) -> Option<(Credential, Option<Caller>)> {
        let policy = self.guard.policy();
        let token =
            policy.tokens().get(id).filter(|it| self.guard.env.clock.wall_ms() < it.expires_ms)?;
        if !self.guard.trusts_token(token) {
            return None;
        }

        let password = STANDARD.encode(self.guard.token_secret(id)?.expose());
        let owner = token.owner.strip_prefix("User:")?;
        let method = Method::Token(id.to_owned());
        let mut caller =
            Caller::of_user(&policy, owner, self.address, method, Detail::None).ok()?;
        caller.expires_ms = Some(token.expires_ms);
        Some((
            Credential::of_password(hash, password.as_bytes(), &self.guard.decoy(id, hash).salt),
            Some(caller),
        ))
    }
}

fn malformed() -> Refused {
    Refused::new("", "the message is malformed")
}

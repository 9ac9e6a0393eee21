//! The client's side of SASL. When a login expires, the broker closes the connection, and a new one logs in.

use access::Credential;
use access::scram::{Mechanism, ScramClientFirst};
use bytes::Bytes;
use env::Env;
use wire::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use wire::{ApiKey, ErrorCode};

use super::link::Link;
use super::versions::Versions;
use crate::error::ClientError;
use crate::options::Login;

/// The version of both requests. Every broker since Kafka 2.2 has it.
const VERSION: i16 = 1;

impl Login {
    /// Logs in. With SCRAM, returns the credential that the broker has.
    pub(super) async fn run(
        &self,
        env: &Env,
        link: &Link,
        versions: &Versions,
    ) -> Result<Option<Credential>, ClientError> {
        // Check the version first, because an older broker would close the connection without an error.
        let key = ApiKey::SaslAuthenticate;
        if let Err(theirs @ Some(_)) = versions.common(key, &(VERSION..=VERSION)) {
            let address = link.address.to_string();
            return Err(ClientError::UnsupportedApi { address, api: key.name(), theirs });
        }

        let request = SaslHandshakeRequest { mechanism: self.mechanism.name().into() };
        let frame = link.exchange(&request, VERSION, link.request_timeout).await?;
        let response = link.decode::<SaslHandshakeRequest>(frame, VERSION)?;
        if let Err(code) = ErrorCode::from_wire(response.error_code).ok() {
            let offered: Vec<&str> = response.mechanisms.iter().map(|it| it.as_str()).collect();
            return Err(self.failed(
                code,
                Some(&format!("The listener has the mechanisms [{}].", offered.join(", "))),
            ));
        }
        let user = &self.user;
        let password = self.password.expose_text();
        let hash = match self.mechanism {
            Mechanism::Plain => {
                return self.send(link, format!("\0{user}\0{password}")).await.map(|_| None);
            }
            Mechanism::OauthBearer => return self.show_token(link).await.map(|()| None),
            Mechanism::Scram(hash) => hash,
        };
        let unproven = || {
            self.failed(
                ErrorCode::SaslAuthenticationFailed,
                Some("The broker did not prove that it knows the user."),
            )
        };
        let hello = ScramClientFirst::new(
            user,
            self.is_token,
            &format!("{:x}", u128::from_le_bytes(env.random.id())),
        );
        let challenge = self.send(link, hello.message()).await?;
        let proof = hello
            .prove(hash, password.as_bytes(), &String::from_utf8_lossy(&challenge))
            .ok_or_else(unproven)?;
        let farewell = self.send(link, proof.answer).await?;
        if proof.farewell.matches(&farewell) { Ok(Some(proof.credential)) } else { Err(unproven()) }
    }

    /// Logs in with OAUTHBEARER: sends the bearer token and its extensions.
    async fn show_token(&self, link: &Link) -> Result<(), ClientError> {
        let token = match &self.tokens {
            Some(source) => source.token().await?,
            None => self.password.clone(),
        };
        let extensions = self.extensions.iter().map(|(name, value)| format!("{name}={value}\x01"));
        let message = format!(
            "n,,\x01auth=Bearer {}\x01{}\x01",
            token.expose_text(),
            String::from_iter(extensions)
        );

        // A refusal has no error code, but a reason in JSON (RFC 7628).
        let refusal = self.send(link, message).await?;
        if refusal.is_empty() {
            return Ok(());
        }
        let reason =
            format!("The broker refuses the token: {:.200}", String::from_utf8_lossy(&refusal));
        Err(self.failed(ErrorCode::SaslAuthenticationFailed, Some(&reason)))
    }

    /// Sends one SASL message, and returns the broker's answer.
    async fn send(&self, link: &Link, message: String) -> Result<Bytes, ClientError> {
        let request = SaslAuthenticateRequest { auth_bytes: message.into() };
        let frame = link.exchange(&request, VERSION, link.request_timeout).await?;
        let response = link.decode::<SaslAuthenticateRequest>(frame, VERSION)?;
        ErrorCode::from_wire(response.error_code)
            .ok()
            .map_err(|code| self.failed(code, response.error_message.as_deref()))?;
        Ok(response.auth_bytes)
    }

    fn failed(&self, code: ErrorCode, message: Option<&str>) -> ClientError {
        ClientError::broker("SaslAuthenticate", format!("user '{}'", self.user), code, message)
    }
}

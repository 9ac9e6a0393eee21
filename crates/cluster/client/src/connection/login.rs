//! The client's side of SASL. When a login expires, the broker closes the connection, and a new one
//! logs in.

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
const SASL_API_VERSION: i16 = 1;

impl Login {
    /// Authenticates a new connection with SASL: the handshake, then PLAIN, OAUTHBEARER or SCRAM.
    /// Returns the user's credential after SCRAM, and `None` otherwise.
    pub(super) async fn authenticate(
        &self,
        env: &Env,
        link: &Link,
        versions: &Versions,
    ) -> Result<Option<Credential>, ClientError> {
        // Check the version first, because an older broker would close the connection without an
        // error.
        let key = ApiKey::SaslAuthenticate;
        if let Err(broker_versions @ Some(_)) =
            versions.highest_common(key, &(SASL_API_VERSION..=SASL_API_VERSION))
        {
            let address = link.address.to_string();
            return Err(ClientError::UnsupportedApi {
                address,
                api: key.name(),
                broker_versions,
            });
        }

        let request = SaslHandshakeRequest {
            mechanism: self.mechanism.name().into(),
        };
        let frame = link
            .round_trip(&request, SASL_API_VERSION, link.request_timeout)
            .await?;
        let response = link.decode::<SaslHandshakeRequest>(frame, SASL_API_VERSION)?;
        if let Err(code) = ErrorCode::from_wire(response.error_code).ok() {
            let mechanisms: Vec<&str> = response
                .mechanisms
                .iter()
                .map(|name| name.as_str())
                .collect();
            return Err(self.authentication_error(
                code,
                Some(&format!(
                    "The listener has the mechanisms [{}].",
                    mechanisms.join(", ")
                )),
            ));
        }
        let user = &self.user;
        let password = self.password.expose_text();
        let hash = match self.mechanism {
            Mechanism::Plain => {
                return self
                    .send_sasl_message(link, format!("\0{user}\0{password}"))
                    .await
                    .map(|_| None);
            }
            Mechanism::OauthBearer => {
                return self.authenticate_oauth_bearer(link).await.map(|()| None);
            }
            Mechanism::Scram(hash) => hash,
        };
        let bad_server_proof = || {
            self.authentication_error(
                ErrorCode::SaslAuthenticationFailed,
                Some("The broker did not prove that it knows the user."),
            )
        };
        let client_first = ScramClientFirst::new(
            user,
            self.is_delegation_token,
            &format!("{:x}", u128::from_le_bytes(env.random.id())),
        );
        let server_first = self.send_sasl_message(link, client_first.message()).await?;
        let proof = client_first
            .client_final(
                hash,
                password.as_bytes(),
                &String::from_utf8_lossy(&server_first),
            )
            .ok_or_else(bad_server_proof)?;
        let server_final = self.send_sasl_message(link, proof.message).await?;
        // SCRAM is mutual: the server's final message must have the signature that the client
        // expects.
        if proof.expected_server_final.matches(&server_final) {
            Ok(Some(proof.credential))
        } else {
            Err(bad_server_proof())
        }
    }

    /// Authenticates with SASL/OAUTHBEARER: sends the bearer token and its extensions.
    async fn authenticate_oauth_bearer(&self, link: &Link) -> Result<(), ClientError> {
        let token = match &self.token_source {
            Some(source) => source.token().await?,
            None => self.password.clone(),
        };
        let extensions = self
            .extensions
            .iter()
            .map(|(name, value)| format!("{name}={value}\x01"));
        let message = format!(
            "n,,\x01auth=Bearer {}\x01{}\x01",
            token.expose_text(),
            String::from_iter(extensions)
        );

        // A rejection has no error code, but a reason in JSON (RFC 7628).
        let rejection = self.send_sasl_message(link, message).await?;
        if rejection.is_empty() {
            return Ok(());
        }
        let reason = format!(
            "The broker refuses the token: {:.200}",
            String::from_utf8_lossy(&rejection)
        );
        Err(self.authentication_error(ErrorCode::SaslAuthenticationFailed, Some(&reason)))
    }

    /// Sends one SASL message in a SaslAuthenticate request, and returns the broker's SASL message.
    async fn send_sasl_message(&self, link: &Link, message: String) -> Result<Bytes, ClientError> {
        let request = SaslAuthenticateRequest {
            auth_bytes: message.into(),
        };
        let frame = link
            .round_trip(&request, SASL_API_VERSION, link.request_timeout)
            .await?;
        let response = link.decode::<SaslAuthenticateRequest>(frame, SASL_API_VERSION)?;
        ErrorCode::from_wire(response.error_code)
            .ok()
            .map_err(|code| self.authentication_error(code, response.error_message.as_deref()))?;
        Ok(response.auth_bytes)
    }

    fn authentication_error(&self, code: ErrorCode, message: Option<&str>) -> ClientError {
        ClientError::broker(
            "SaslAuthenticate",
            format!("user '{}'", self.user),
            code,
            message,
        )
    }
}

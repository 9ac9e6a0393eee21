//! The client's side of SASL. When a login expires, the broker closes the connection, and a new one logs in.

use access::Credential;
use access::scram::{Hello, Mechanism};
use bytes::Bytes;
use env::Env;
use wire::ErrorCode;
use wire::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};

use super::link::Link;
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
    ) -> Result<Option<Credential>, ClientError> {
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
        let (user, password) = (&self.user, self.password.expose_text());
        let hash = match self.mechanism {
            Mechanism::Plain => {
                return self.send(link, format!("\0{user}\0{password}")).await.map(|_| None);
            }
            Mechanism::OauthBearer => {
                return self
                    .send(link, format!("n,,\x01auth=Bearer {password}\x01\x01"))
                    .await
                    .map(|_| None);
            }
            Mechanism::Scram(hash) => hash,
        };
        let unproven = || {
            self.failed(
                ErrorCode::SaslAuthenticationFailed,
                Some("The broker did not prove that it knows the user."),
            )
        };
        let hello =
            Hello::new(user, self.is_token, &format!("{:x}", u128::from_le_bytes(env.random.id())));
        let challenge = self.send(link, hello.message()).await?;
        let proof = hello
            .prove(hash, password.as_bytes(), &String::from_utf8_lossy(&challenge))
            .ok_or_else(unproven)?;
        let farewell = self.send(link, proof.answer).await?;
        if proof.farewell.matches(&farewell) { Ok(Some(proof.credential)) } else { Err(unproven()) }
    }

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

//! How a new node gets the cluster's authority.
//!
//! A token is `walser-TICKET@HOST:PORT`. The ticket has the fingerprint of the CA's certificate, an
//! expiry, and an HMAC of both under the CA's key. The new node trusts only that fingerprint, and
//! sends the ticket inside TLS. Any member can check the HMAC without asking others, so this also
//! works while the cluster has no majority.

use std::io;
use std::time::Duration;

use access::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::KeyStoreSource;
use env::Env;
use env::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::authority::CertificateAuthority;
use crate::error::{SetupError, with_context};
use crate::limits::{FETCH_WITHIN, STORE_BYTES_MAX};
use crate::tls::{self, FINGERPRINT_BYTES};

const TOKEN_PREFIX: &str = "walser-";
const SIGNED_BYTES: usize = FINGERPRINT_BYTES + size_of::<i64>();
const TICKET_BYTES: usize = SIGNED_BYTES + 32;

impl CertificateAuthority {
    /// A token with which nodes can join through the member at `address` until `expires_ms`.
    #[must_use]
    pub fn join_token(&self, address: &str, expires_ms: i64) -> String {
        let mut ticket = tls::fingerprint(&self.certificate);
        ticket.extend(expires_ms.to_be_bytes());
        ticket.extend(self.hmac(&ticket).expose());
        format!("{TOKEN_PREFIX}{}@{address}", URL_SAFE_NO_PAD.encode(ticket))
    }

    /// Serves a joining node: reads the ticket from its join token, which is signed with the CA's
    /// key and has an expiry. Responds to a valid one with the CA's key and certificates, and to
    /// any other with nothing. Returns whether it was valid.
    pub(crate) async fn serve_join_request(
        &self,
        env: &Env,
        mut stream: Stream,
    ) -> io::Result<bool> {
        let mut ticket = [0; TICKET_BYTES];
        stream.read_exact(&mut ticket).await?;
        let (signed, signature) = ticket.split_at(SIGNED_BYTES);
        let expires_ms = signed
            .last_chunk()
            .map_or(0, |bytes| i64::from_be_bytes(*bytes));
        let is_valid = self.hmac(signed).matches(signature) && env.clock.wall_ms() < expires_ms;
        // Write errors are ignored: the audit log has to know of a valid ticket even if the peer
        // leaves early.
        let response = if is_valid {
            self.secret_pem()
        } else {
            Secret::default()
        };
        let _ = stream.write_all(response.expose()).await;
        let _ = stream.shutdown().await;
        Ok(is_valid)
    }

    /// Whether a join token was made with a CA that this one trusts.
    pub(crate) fn trusts_join_token(&self, token: &Secret) -> bool {
        decode_ticket(token).is_some_and(|ticket| {
            self.trusted()
                .any(|certificate| ticket.starts_with(&tls::fingerprint(certificate)))
        })
    }

    /// Fetches the cluster's CA from one of `members` (`host:port`) with a join token. The token's
    /// ticket begins with the CA's fingerprint, which is all that the connection trusts. Retries
    /// for a while, because a member may be starting.
    pub(crate) async fn fetch(
        env: &Env,
        token: &Secret,
        members: &[String],
    ) -> Result<CertificateAuthority, SetupError> {
        let Some(ticket) = decode_ticket(token) else {
            return Err(SetupError(
                "the token is incomplete; copy the whole line of 'walser cluster token'".to_owned(),
            ));
        };

        let pinned_env = tls::dial_to_join(env, &ticket[..FINGERPRINT_BYTES])?;
        let mut last_error =
            SetupError("the token names no other member; add one with --join HOST:PORT".to_owned());
        let deadline = env::clock::Deadline::after(FETCH_WITHIN);
        for member in members
            .iter()
            .cycle()
            .take_while(|_| !deadline.has_passed())
        {
            let response = env::clock::timeout(
                FETCH_WITHIN / 3,
                request_authority(&pinned_env, member, &ticket),
            )
            .await;
            match response.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
                Ok(pem) if pem.is_empty() => {
                    return Err(SetupError(format!(
                        "{member} refuses the token, which may have expired; 'walser cluster token' prints a new one"
                    )));
                }
                Ok(pem) => {
                    return CertificateAuthority::from_store(
                        env,
                        &KeyStoreSource::Text(Secret::new(pem)),
                    );
                }
                Err(error) => {
                    last_error = with_context(format!("cannot join through {member}"))(error);
                }
            }
            env::clock::sleep(Duration::from_millis(200)).await;
        }
        Err(last_error)
    }
}

/// Decodes the ticket in a token. Returns `None` if the token is incomplete.
fn decode_ticket(token: &Secret) -> Option<Vec<u8>> {
    let text = token
        .expose_text()
        .split('@')
        .next()?
        .strip_prefix(TOKEN_PREFIX)?;
    URL_SAFE_NO_PAD
        .decode(text)
        .ok()
        .filter(|ticket| ticket.len() == TICKET_BYTES)
}

/// Sends the ticket of a join token to a member of the cluster, and returns the CA in PEM. The
/// response is empty if the member rejects the ticket.
async fn request_authority(env: &Env, member: &str, ticket: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = tls::connect(env, member).await?;
    stream.write_all(ticket).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    stream
        .take(STORE_BYTES_MAX)
        .read_to_end(&mut response)
        .await?;
    Ok(response)
}

//! How a new node gets the cluster's authority.
//!
//! A token is `walser-TICKET@HOST:PORT`. The ticket has the fingerprint of the authority's certificate, an expiry,
//! and the authority's seal over both. The new node trusts only that fingerprint, and sends the ticket inside TLS.
//! Any member can check the seal without asking others, so this also works while the cluster has no majority.

use std::io;
use std::time::Duration;

use access::Secret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::Store;
use env::Env;
use env::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::authority::Authority;
use crate::error::{SetupError, because};
use crate::limits::{FETCH_WITHIN, STORE_BYTES_MAX};
use crate::tls::{self, FINGERPRINT_BYTES};

const PREFIX: &str = "walser-";
const SEALED_BYTES: usize = FINGERPRINT_BYTES + size_of::<i64>();
const TICKET_BYTES: usize = SEALED_BYTES + 32;

impl Authority {
    /// A token with which nodes can join through the member at `address` until `expires_ms`.
    #[must_use]
    pub fn join_token(&self, address: &str, expires_ms: i64) -> String {
        let mut ticket = tls::fingerprint(&self.certificate);
        ticket.extend(expires_ms.to_be_bytes());
        ticket.extend(self.seal(&ticket).expose());
        format!("{PREFIX}{}@{address}", URL_SAFE_NO_PAD.encode(ticket))
    }

    /// Reads the ticket of a joining node, and answers a valid one with the authority's key and certificates. Returns whether it was valid.
    pub(crate) async fn hand_out(&self, env: &Env, mut stream: Stream) -> io::Result<bool> {
        let mut ticket = [0; TICKET_BYTES];
        stream.read_exact(&mut ticket).await?;
        let (sealed, seal) = ticket.split_at(SEALED_BYTES);
        let expires_ms = sealed.last_chunk().map_or(0, |bytes| i64::from_be_bytes(*bytes));
        let is_valid = self.seal(sealed).matches(seal) && env.clock.wall_ms() < expires_ms;
        // Write errors are ignored: the audit log has to know of a valid ticket even if the peer leaves early.
        let answer = if is_valid { self.secret_pem() } else { Secret::default() };
        let _ = stream.write_all(answer.expose()).await;
        let _ = stream.shutdown().await;
        Ok(is_valid)
    }

    /// Whether a token was made with an authority that this one trusts.
    pub(crate) fn knows_issuer_of(&self, token: &Secret) -> bool {
        ticket_of(token).is_some_and(|ticket| {
            self.trusted().any(|certificate| ticket.starts_with(&tls::fingerprint(certificate)))
        })
    }

    /// Fetches the cluster's authority from one of `members` with a join token. Retries for a while, because a member may be starting.
    pub(crate) async fn fetch(
        env: &Env,
        token: &Secret,
        members: &[String],
    ) -> Result<Authority, SetupError> {
        let Some(ticket) = ticket_of(token) else {
            return Err(SetupError(
                "the token is incomplete; copy the whole line of 'walser cluster token'".to_owned(),
            ));
        };

        let pinned = tls::dial_to_join(env, &ticket[..FINGERPRINT_BYTES])?;
        let mut failure =
            SetupError("the token names no other member; add one with --join HOST:PORT".to_owned());
        let deadline = env::clock::Deadline::after(FETCH_WITHIN);
        for member in members.iter().cycle().take_while(|_| !deadline.has_passed()) {
            let answer = env::clock::timeout(FETCH_WITHIN / 3, ask(&pinned, member, &ticket)).await;
            match answer.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
                Ok(pem) if pem.is_empty() => {
                    return Err(SetupError(format!(
                        "{member} refuses the token, which may have expired; 'walser cluster token' prints a new one"
                    )));
                }
                Ok(pem) => return Authority::read(env, &Store::Text(Secret::new(pem))),
                Err(error) => failure = because(format!("cannot join through {member}"))(error),
            }
            env::clock::sleep(Duration::from_millis(200)).await;
        }
        Err(failure)
    }
}

/// Decodes the ticket in a token. Returns `None` if the token is incomplete.
fn ticket_of(token: &Secret) -> Option<Vec<u8>> {
    let text = token.expose_text().split('@').next()?.strip_prefix(PREFIX)?;
    URL_SAFE_NO_PAD.decode(text).ok().filter(|ticket| ticket.len() == TICKET_BYTES)
}

/// Sends a ticket to a member, and returns the authority in PEM. The answer is empty if the member refuses the ticket.
async fn ask(env: &Env, member: &str, ticket: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = tls::connect(env, member).await?;
    stream.write_all(ticket).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    stream.take(STORE_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(answer)
}

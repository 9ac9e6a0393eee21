//! Opens a session with the relay: connection, TLS and login.
//!
//! lettre speaks SMTP, and `security` does the TLS. For STARTTLS the relay takes its stream back
//! from lettre, and begins a second session on the encrypted stream. That also discards all that
//! arrived before the handshake, as RFC 3207 demands.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use env::Env;
use env::net::Stream;
use lettre::transport::smtp::Error;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::Starttls;
use lettre::transport::smtp::extension::{ClientId, Extension};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::outcome::{redact, root_cause};
use crate::table::ChannelTable;

pub(super) struct Relay {
    plain_env: Env,
    /// Its handshake is TLS, unless `tls` is [`Tls::None`].
    tls_env: Env,
    /// `host:port`.
    address: String,
    pub(super) tls: Tls,
    /// The user and the password.
    credentials: Option<(String, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tls {
    None,
    /// STARTTLS on a plain connection.
    Upgrade,
    Implicit,
}

impl Relay {
    /// Reads the SMTP relay's address, TLS mode and credentials from a channel's table. Only a
    /// relay on loopback goes without TLS by default.
    pub(super) fn from_table(table: &ChannelTable<'_>) -> Result<Relay, String> {
        let url = table.url(
            "url",
            ["smtps", "smtp"],
            "the relay, as in \"smtps://mail.school.example\"",
        )?;
        if url.path() != "/" || url.query().is_some() {
            return Err("url must end after the relay's host and port".to_owned());
        }

        let host = url.host().unwrap_or_default();
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || host
                .trim_matches(['[', ']'])
                .parse()
                .is_ok_and(|ip: IpAddr| ip.is_loopback());
        let tls = match (
            url.scheme_str(),
            table.choice("tls", &["starttls", "none"])?,
        ) {
            (Some("smtps"), None) => Tls::Implicit,
            (Some("smtps"), Some(_)) => return Err("tls is only for smtp://; remove it".to_owned()),
            (_, Some("none")) => Tls::None,
            (_, None) if is_loopback && table.string("ca_file")?.is_none() => Tls::None,
            _ => Tls::Upgrade,
        };

        let credentials = match (table.string("user")?, table.string("password")?) {
            (Some(user), Some(password)) => Some((user.to_owned(), password.to_owned())),
            (None, None) => None,
            _ => return Err("user and password belong together; set both or neither".to_owned()),
        };
        let port = url
            .port_u16()
            .unwrap_or(if tls == Tls::Implicit { 465 } else { 587 });
        let plain_env = table.env.clone();
        let tls_env = table.client_env(tls != Tls::None)?;
        Ok(Relay {
            plain_env,
            tls_env,
            address: format!("{host}:{port}"),
            tls,
            credentials,
        })
    }

    /// Empty without a login.
    pub(super) fn password(&self) -> &str {
        self.credentials
            .as_ref()
            .map_or("", |(_, password)| password)
    }

    /// Opens an SMTP session with the relay, with TLS and authentication as configured. The client
    /// calls itself `domain` in EHLO.
    pub(super) async fn connect(&self, domain: &str) -> Result<AsyncSmtpConnection, String> {
        let name = ClientId::Domain(domain.to_owned());
        let env = if self.tls == Tls::Implicit {
            &self.tls_env
        } else {
            &self.plain_env
        };
        let stream = security::connect(env, &self.address).await;
        let stream = stream.map_err(|error| format!("cannot connect: {error}"))?;
        let (mut smtp, shared) = start_session(stream, b"", &name).await?;

        if self.tls == Tls::Upgrade {
            if !smtp.server_info().supports_feature(Extension::StartTls) {
                return Err(
                    "the relay offers no STARTTLS; use smtps, or set tls = \"none\"".to_owned(),
                );
            }

            smtp.command(Starttls)
                .await
                .map_err(|error| describe_error("STARTTLS", &error, &[]))?;
            let stream = shared
                .lock()
                .take()
                .ok_or("STARTTLS: the connection is closed")?;
            let stream = self.tls_env.net.run_handshake(stream, &self.address).await;
            let stream = stream.map_err(|error| format!("STARTTLS: {error}"))?;
            // A server does not greet again after the handshake, but lettre waits for a greeting.
            smtp = start_session(stream, b"220 ready\r\n", &name).await?.0;
        }

        if let Some((user, password)) = &self.credentials {
            let credentials = Credentials::new(user.clone(), password.clone());
            let reply = smtp
                .auth(&[Mechanism::Plain, Mechanism::Login], &credentials)
                .await;
            // The relay's words are left out, because they could echo the encoded password.
            reply.map_err(|error| match error.status() {
                Some(code) => format!("authentication: SMTP {code}"),
                None if error.is_client() => {
                    "authentication: the relay offers neither PLAIN nor LOGIN".to_owned()
                }
                None => "authentication: no valid answer".to_owned(),
            })?;
        }
        Ok(smtp)
    }
}

/// A stream that lettre uses until its owner takes it out.
type SharedStream = Arc<Mutex<Option<Stream>>>;

/// Starts an SMTP session on `stream`: reads the server's greeting, and says EHLO with `name`. Also
/// returns a handle through which the caller can take the stream back for STARTTLS.
///
/// `injected_greeting` is read as if the server had sent it first. It is empty on a new connection.
/// After STARTTLS, it replaces the greeting that the SMTP library waits for, but that a server does
/// not repeat.
async fn start_session(
    stream: Stream,
    injected_greeting: &'static [u8],
    name: &ClientId,
) -> Result<(AsyncSmtpConnection, SharedStream), String> {
    let shared = Arc::new(Mutex::new(Some(stream)));
    let transport = Box::new(Transport {
        greeting: injected_greeting,
        stream: shared.clone(),
    });
    let smtp = AsyncSmtpConnection::connect_with_transport(transport, name).await;
    Ok((
        smtp.map_err(|error| describe_error("greeting", &error, &[]))?,
        shared,
    ))
}

#[derive(Debug)]
struct Transport {
    /// What lettre reads before the first byte of the stream.
    greeting: &'static [u8],
    stream: SharedStream,
}

impl Transport {
    fn poll<T>(
        &self,
        poll: impl FnOnce(Pin<&mut Stream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match self.stream.lock().as_mut() {
            Some(stream) => poll(Pin::new(stream)),
            None => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncTokioStream for Transport {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl AsyncRead for Transport {
    /// Reads from the SMTP connection. First comes the made-up greeting that the SMTP library
    /// expects after STARTTLS, if there is one.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.greeting.is_empty() {
            self.poll(|stream| stream.poll_read(context, into))
        } else {
            Pin::new(&mut self.greeting).poll_read(context, into)
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(|stream| stream.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|stream| stream.poll_shutdown(context))
    }
}

pub(super) fn describe_error(step: &str, error: &Error, secrets: &[&str]) -> String {
    let text = redact(&root_cause(error), secrets);
    match error.status() {
        Some(code) => format!("{step}: SMTP {code} {text}"),
        None => format!("{step}: {text}"),
    }
}

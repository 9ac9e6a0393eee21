//! The settings of a connection.

use std::fmt;

use crate::error::Error;

/// How a [`Bus`](crate::Bus) is opened. The constructors of [`Bus`](crate::Bus) use the defaults.
#[derive(Clone, Default)]
#[must_use]
pub struct Options {
    pub(crate) user: Option<(String, String)>,
    pub(crate) token: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) listens_anywhere: bool,
    #[cfg(feature = "tls")]
    pub(crate) tls: Option<config::TlsSettings>,
}

impl Options {
    /// Logs in with a password.
    pub fn user(self, name: &str, password: &str) -> Options {
        Options {
            user: Some((name.to_owned(), password.to_owned())),
            ..self
        }
    }

    /// Logs in with a bearer token.
    pub fn token(self, token: &str) -> Options {
        Options {
            token: Some(token.to_owned()),
            ..self
        }
    }

    /// Connects only with TLS. It trusts the authorities in a PEM file, or else those of the
    /// operating system.
    #[cfg(feature = "tls")]
    pub fn tls(self, authorities: Option<&std::path::Path>) -> Options {
        let trust = authorities
            .map(|path| config::KeyStoreSource::File(path.to_owned(), Default::default()));
        Options {
            tls: Some(config::TlsSettings {
                truststore: trust,
                ..Default::default()
            }),
            ..self
        }
    }

    /// Names the queue group of this program's services and actors. It is `q` otherwise, as in
    /// other NATS clients.
    pub fn group(self, name: &str) -> Options {
        Options {
            group: Some(name.to_owned()),
            ..self
        }
    }

    /// Lets [`Options::listen`] take an address that other machines can reach. A hub has no login
    /// and no TLS, so any client can read and call everything.
    pub fn listen_anywhere(self) -> Options {
        Options {
            listens_anywhere: true,
            ..self
        }
    }

    pub(crate) fn has_tls_or_credentials(&self) -> bool {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return true;
        }
        self.user.is_some() || self.token.is_some()
    }
}

/// Leaves out the secrets.
impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.user.as_ref().map(|(name, _)| name);
        f.debug_struct("Options")
            .field("user", &user)
            .finish_non_exhaustive()
    }
}

pub(crate) fn cannot_open(address: &str, reason: impl fmt::Display) -> Error {
    Error::Open {
        address: address.to_owned(),
        reason: reason.to_string(),
    }
}

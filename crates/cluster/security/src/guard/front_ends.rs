//! TLS for the protocols other than Kafka (the front ends). Their logins must be at least as strong
//! as those on the Kafka listeners.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use config::{ClientAuth, FrontEnd, KeyStoreSource, TlsSettings};
use env::net::Stream;

use super::SecurityGuard;
use crate::audit::Event;
use crate::authority::CertificateAuthority;
use crate::caller::Caller;
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::Keyring;
use crate::tls::{IncomingHandshake, PeerRole, TlsMaterial};

/// How a client has reached a front end.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionInfo {
    /// The address that it connects from.
    pub address: IpAddr,
    pub(super) front_end: FrontEnd,
    has_certificate: bool,
}

impl ConnectionInfo {
    /// A connection without TLS.
    #[must_use]
    pub fn new(front_end: FrontEnd, address: IpAddr) -> ConnectionInfo {
        ConnectionInfo {
            address: address.to_canonical(),
            front_end,
            has_certificate: false,
        }
    }
}

/// A login is weaker than the Kafka listeners require. The text tells the client what is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("This broker demands {requirement}.{}", setting.map(|name| format!(" Its operator can lift that with {name}=true.")).unwrap_or_default())]
pub struct AuthenticationTooWeak {
    requirement: &'static str,
    setting: Option<&'static str>,
}

impl SecurityGuard {
    /// Runs the server's side of TLS for a protocol other than Kafka (a front end), and records in
    /// `connection_info` whether the client has a valid certificate. The calling code must apply a
    /// timeout.
    ///
    /// The server presents the certificate of the Kafka listener that requires client certificates,
    /// unless the operator has exempted the protocol from those. Otherwise it uses the first
    /// listener with TLS, or else a temporary certificate that no client trusts.
    #[env::boxed]
    pub async fn accept_tls(
        &self,
        stream: Stream,
        alpn: &[&[u8]],
        connection_info: &mut ConnectionInfo,
    ) -> io::Result<Stream> {
        let requirements = &self.config.auth_requirements;
        let is_exempt = requirements.exempt.contains(&connection_info.front_end);
        let mtls_listener = if is_exempt {
            None
        } else {
            requirements.mtls_listener.as_ref()
        };
        let mtls_keyring =
            mtls_listener.and_then(|name| self.find_listener(name)?.keyring.as_deref());
        let (stream, _) = self
            .tls_handshake(mtls_keyring, stream, alpn, connection_info)
            .await?;
        Ok(stream)
    }

    /// Runs the server's side of TLS for a protocol other than Kafka. If a Kafka listener
    /// authenticates clients by certificate alone, this does the same, and also returns the caller.
    #[env::boxed]
    pub async fn accept_tls_with_login(
        &self,
        stream: Stream,
        alpn: &[&[u8]],
        connection_info: &mut ConnectionInfo,
    ) -> io::Result<(Stream, Option<Caller>)> {
        let listener = self
            .config
            .auth_requirements
            .certificate_login_listener
            .as_ref();
        let Some(keyring) = listener.and_then(|name| self.find_listener(name)?.keyring.as_deref())
        else {
            return Ok((self.accept_tls(stream, alpn, connection_info).await?, None));
        };
        let (stream, certificate) = self
            .tls_handshake(Some(keyring), stream, alpn, connection_info)
            .await?;
        let Some(certificate) = certificate else {
            return Ok((stream, None));
        };

        let Some(user) = keyring.principal_mapping.user_of(&certificate.subject) else {
            return Ok((stream, None));
        };

        // Only delegation tokens need the issuers, and only Kafka's listeners create those.
        match self.authenticate_certificate(
            &user,
            &certificate,
            Vec::new(),
            connection_info.address,
        ) {
            Ok(caller) => {
                // The empty name stands for a listener that is not Kafka's.
                self.audit_certificate_login(&caller, "", &certificate);
                Ok((stream, Some(caller)))
            }
            Err(error) => {
                let anonymous = self.anonymous(connection_info.address);
                self.audit_event(
                    Event::LoginFailed,
                    &anonymous,
                    ["TLS", "", &error.to_string()],
                );
                Err(error)
            }
        }
    }

    /// Runs the server's side of TLS for a protocol other than Kafka, and returns the client's
    /// certificate if there is one. `mtls_keyring` belongs to the Kafka listener that checks client
    /// certificates. Without it, the client is not asked for one.
    async fn tls_handshake(
        &self,
        mtls_keyring: Option<&Keyring>,
        stream: Stream,
        alpn: &[&[u8]],
        connection_info: &mut ConnectionInfo,
    ) -> io::Result<(Stream, Option<Certificate>)> {
        let config = match (mtls_keyring, self.keyrings().next()) {
            (Some(keyring), _) => keyring.tls_configs.load().for_front_ends.clone(),
            (None, Some(keyring)) => keyring.tls_configs.load().without_client_auth.clone(),
            (None, None) => self
                .fallback_tls_config
                .get_or_init(|| self.create_fallback_tls_config())
                .clone()
                .map_err(io::Error::other)?,
        };

        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
        let handshake = async {
            let connection = IncomingHandshake::read(stream)
                .await?
                .accept(Arc::new(config))
                .await?;
            match mtls_keyring {
                Some(keyring) => keyring.admit(connection, PeerRole::Client),
                None => Ok((connection.into_stream(None), None)),
            }
        };
        let (stream, certificate) = Box::pin(handshake).await?;
        connection_info.has_certificate = certificate.is_some();
        Ok((stream, certificate))
    }

    /// Fails if the connection lacks a required client certificate. Call it before any login is
    /// used, including a cached one.
    pub fn check_client_certificate(
        &self,
        connection_info: ConnectionInfo,
    ) -> Result<(), AuthenticationTooWeak> {
        let lacks_certificate = self.config.auth_requirements.mtls_listener.is_some()
            && !connection_info.has_certificate;
        if lacks_certificate {
            return self.reject_unless_exempt(connection_info, "TLS with a client certificate");
        }
        Ok(())
    }

    /// Fails if the connection lacks a required client certificate, or if the broker requires
    /// bearer tokens. Call it before a login with a password, or with a key derived from one.
    pub(super) fn check_password_allowed(
        &self,
        connection_info: ConnectionInfo,
    ) -> Result<(), AuthenticationTooWeak> {
        self.check_client_certificate(connection_info)?;
        if self.config.auth_requirements.requires_token {
            return self.reject_unless_exempt(connection_info, "a bearer token");
        }
        Ok(())
    }

    /// Rejects a connection that misses `requirement`, unless the operator has exempted its
    /// protocol (front end).
    fn reject_unless_exempt(
        &self,
        connection_info: ConnectionInfo,
        requirement: &'static str,
    ) -> Result<(), AuthenticationTooWeak> {
        if !self
            .config
            .auth_requirements
            .exempt
            .contains(&connection_info.front_end)
        {
            return Err(AuthenticationTooWeak {
                requirement,
                setting: connection_info.front_end.exemption_setting(),
            });
        }
        Ok(())
    }

    /// Builds a TLS configuration with a certificate from a new, temporary authority, for a node
    /// that has no listener with TLS.
    fn create_fallback_tls_config(&self) -> Result<Arc<rustls::ServerConfig>, SetupError> {
        let keys = Some(KeyStoreSource::Text(
            CertificateAuthority::create(&self.env)?
                .issue_for_node(&self.env, &self.certificate_hosts)?,
        ));
        TlsMaterial::load(
            &self.env,
            &TlsSettings {
                keystore: keys,
                ..TlsSettings::default()
            },
        )?
        .server_config(ClientAuth::None)
    }
}

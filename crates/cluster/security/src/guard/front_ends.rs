//! TLS for the protocols other than Kafka (the front ends). Their logins must be at least as strong as those on the Kafka listeners.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use config::{ClientAuth, FrontEnd, Store, TlsSettings};
use env::net::Stream;

use super::Guard;
use crate::audit::Event;
use crate::authority::Authority;
use crate::caller::Caller;
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::Keyring;
use crate::tls::{Incoming, Material, PeerRole};

/// How a client has reached a front end.
#[derive(Clone, Copy, Debug)]
pub struct Entrance {
    /// The address that it connects from.
    pub address: IpAddr,
    pub(super) front_end: FrontEnd,
    has_certificate: bool,
}

impl Entrance {
    /// A connection without TLS.
    #[must_use]
    pub fn new(front_end: FrontEnd, address: IpAddr) -> Entrance {
        Entrance { address: address.to_canonical(), front_end, has_certificate: false }
    }
}

/// A login is weaker than the Kafka listeners require. The text tells the client what is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("This broker demands {lacks}.{}", setting.map(|it| format!(" Its operator can lift that with {it}=true.")).unwrap_or_default())]
pub struct TooWeak {
    lacks: &'static str,
    setting: Option<&'static str>,
}

impl Guard {
    /// Runs the server's side of TLS, and notes a valid client certificate in `entrance`. The server presents the certificate of the
    /// listener that demands client certificates, else that of the first listener with TLS, else a throwaway one that no client trusts. The
    /// calling code must apply a timeout.
    #[env::boxed]
    pub async fn accept_tls(
        &self,
        stream: Stream,
        alpn: &[&[u8]],
        entrance: &mut Entrance,
    ) -> io::Result<Stream> {
        let demands = &self.config.demands;
        let is_exempt = demands.exempt.contains(&entrance.front_end);
        let demanding = if is_exempt { None } else { demands.certificate.as_ref() };
        let demanding = demanding.and_then(|name| self.gate(name)?.keyring.as_deref());
        let (stream, _) = self.shake_hands(demanding, stream, alpn, entrance).await?;
        Ok(stream)
    }

    /// Like [`Guard::accept_tls`]. Where a certificate alone logs a Kafka client in, it also returns that caller.
    #[env::boxed]
    pub async fn accept_tls_with_login(
        &self,
        stream: Stream,
        alpn: &[&[u8]],
        entrance: &mut Entrance,
    ) -> io::Result<(Stream, Option<Caller>)> {
        let listener = self.config.demands.certificate_login.as_ref();
        let Some(keyring) = listener.and_then(|name| self.gate(name)?.keyring.as_deref()) else {
            return Ok((self.accept_tls(stream, alpn, entrance).await?, None));
        };
        let (stream, certificate) = self.shake_hands(Some(keyring), stream, alpn, entrance).await?;
        let Some(certificate) = certificate else { return Ok((stream, None)) };

        let Some(user) = keyring.mapping.user(&certificate.subject) else {
            return Ok((stream, None));
        };

        // Only delegation tokens need the issuers, and only Kafka's listeners create those.
        match self.check_certificate(&user, &certificate, Vec::new(), entrance.address) {
            Ok(caller) => {
                self.record_certificate(&caller, "", &certificate);
                Ok((stream, Some(caller)))
            }
            Err(error) => {
                let stranger = self.anonymous(entrance.address);
                self.record(Event::LoginFailed, &stranger, ["TLS", "", &error.to_string()]);
                Err(error)
            }
        }
    }

    /// Runs the server's side of TLS, and returns the client's certificate if there is one. `demanding` has the keys of the listener that
    /// checks client certificates. Without it, the client is not asked for one.
    async fn shake_hands(
        &self,
        demanding: Option<&Keyring>,
        stream: Stream,
        alpn: &[&[u8]],
        entrance: &mut Entrance,
    ) -> io::Result<(Stream, Option<Certificate>)> {
        let config = match (demanding, self.keyrings().next()) {
            (Some(keyring), _) => keyring.current.load().for_front_ends.clone(),
            (None, Some(keyring)) => keyring.current.load().for_anyone.clone(),
            (None, None) => self
                .throwaway
                .get_or_init(|| self.make_throwaway())
                .clone()
                .map_err(io::Error::other)?,
        };

        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = alpn.iter().map(|it| it.to_vec()).collect();
        let handshake = async {
            let connection = Incoming::read(stream).await?.accept(Arc::new(config)).await?;
            match demanding {
                Some(keyring) => keyring.admit(connection, PeerRole::Client),
                None => Ok((connection.into_stream(None), None)),
            }
        };
        let (stream, certificate) = Box::pin(handshake).await?;
        entrance.has_certificate = certificate.is_some();
        Ok((stream, certificate))
    }

    /// Fails if the connection lacks a required client certificate. Call it before any login is used, including a cached one.
    pub fn check_entrance(&self, entrance: Entrance) -> Result<(), TooWeak> {
        let lacks_certificate =
            self.config.demands.certificate.is_some() && !entrance.has_certificate;
        self.refuse_if(lacks_certificate, entrance, "TLS with a client certificate")
    }

    /// Like [`Guard::check_entrance`], and also fails if the broker demands bearer tokens. Call it before a login with a password, or with
    /// a key derived from one.
    pub(super) fn check_entrance_with_password(&self, entrance: Entrance) -> Result<(), TooWeak> {
        self.check_entrance(entrance)?;
        self.refuse_if(self.config.demands.token, entrance, "a bearer token")
    }

    /// Fails if a requirement `is_missing`, unless the operator has exempted the front end. `lacks` names the requirement.
    fn refuse_if(
        &self,
        is_missing: bool,
        entrance: Entrance,
        lacks: &'static str,
    ) -> Result<(), TooWeak> {
        if is_missing && !self.config.demands.exempt.contains(&entrance.front_end) {
            return Err(TooWeak { lacks, setting: entrance.front_end.exemption() });
        }
        Ok(())
    }

    /// Builds a TLS configuration with a certificate from a new, temporary authority, for a node that has no listener with TLS.
    fn make_throwaway(&self) -> Result<Arc<rustls::ServerConfig>, SetupError> {
        let keys = Some(Store::Text(
            Authority::create(&self.env)?.issue_for_node(&self.env, &self.hosts)?,
        ));
        Material::load(&self.env, &TlsSettings { keys, ..TlsSettings::default() })?
            .server(ClientAuth::None)
    }
}

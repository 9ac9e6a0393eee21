//! TLS for the front ends beside Kafka's, and the rule that they ask for no less than its listeners.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use config::{ClientAuth, FrontEnd, Store, TlsSettings};
use env::net::Stream;

use super::Guard;
use crate::authority::Authority;
use crate::caller::{Caller, Proof};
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

/// A login shows less than a Kafka client has to. The text tells the client what is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("This broker demands {lacks}.{}", setting.map(|it| format!(" Its operator can lift that with {it}=true.")).unwrap_or_default())]
pub struct TooWeak {
    lacks: &'static str,
    setting: Option<&'static str>,
}

impl Guard {
    /// Runs the server's side of TLS, and notes a valid client certificate in `entrance`. It shows the certificate of
    /// the listener that demands one, else that of the first with TLS, else one that nobody has reason to trust. The
    /// caller limits the time.
    #[env::boxed]
    pub async fn accept_tls(
        &self,
        stream: Stream,
        alpn: &[&[u8]],
        entrance: &mut Entrance,
    ) -> io::Result<Stream> {
        let demands = &self.config.demands;
        let demanding =
            demands.certificate.as_ref().filter(|_| !demands.exempt.contains(&entrance.front_end));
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
        let (stream, shown) = self.shake_hands(Some(keyring), stream, alpn, entrance).await?;
        let Some(shown) = shown else { return Ok((stream, None)) };

        let user = keyring.mapping.user(&shown.subject);
        let caller = user.map(|user| Caller::new(&user, entrance.address, Proof::External));
        if let Some(caller) = &caller {
            self.record_certificate(caller, "", &shown);
        }
        Ok((stream, caller))
    }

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
        let (stream, shown) = Box::pin(handshake).await?;
        entrance.has_certificate = shown.is_some();
        Ok((stream, shown))
    }

    /// Checks a connection before a login is used on it, also one that a front end remembers.
    pub fn check_entrance(&self, entrance: Entrance) -> Result<(), TooWeak> {
        let lacks = self.config.demands.certificate.is_some() && !entrance.has_certificate;
        self.refuse_if(lacks, entrance, "TLS with a client certificate")
    }

    /// Checks a connection before it logs in with a password, or with a key that follows from one.
    pub(super) fn check_entrance_with_password(&self, entrance: Entrance) -> Result<(), TooWeak> {
        self.check_entrance(entrance)?;
        self.refuse_if(self.config.demands.token, entrance, "a bearer token")
    }

    fn refuse_if(
        &self,
        is_missing: bool,
        entrance: Entrance,
        lacks: &'static str,
    ) -> Result<(), TooWeak> {
        match is_missing && !self.config.demands.exempt.contains(&entrance.front_end) {
            true => Err(TooWeak { lacks, setting: entrance.front_end.exemption() }),
            false => Ok(()),
        }
    }

    fn make_throwaway(&self) -> Result<Arc<rustls::ServerConfig>, SetupError> {
        let keys = Some(Store::Text(
            Authority::create(&self.env)?.issue_for_node(&self.env, &self.hosts)?,
        ));
        Material::load(&self.env, &TlsSettings { keys, ..TlsSettings::default() })?
            .server(ClientAuth::None)
    }
}

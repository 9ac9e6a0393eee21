//! TLS on rustls: the configurations of both sides, and outgoing connections.
//!
//! Nodes use the same ports as clients. They name their purpose in the handshake (ALPN), so that
//! the server can demand a certificate from them alone. Sessions are not resumed: every connection
//! shows a certificate that is valid now.

mod peers;
pub(crate) mod renewal;
mod stream;
mod verify;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use access::Secret;
use config::{ClientAuth, KeyStoreSource, TlsSettings};
use env::net::{Handshake, PendingStream, Stream};
use env::{Env, Net};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

pub(crate) use self::peers::{Peer, PeerRole, TlsPeers};
pub use self::stream::Secured;
pub(crate) use self::stream::{IncomingHandshake, TlsConnection};
pub(crate) use self::verify::{FINGERPRINT_BYTES, fingerprint};
use self::verify::{NodeVerifier, ServerVerifier, Trust};
use crate::certificate::Certificate;
use crate::error::{SetupError, with_context};
use crate::store::{self, StoreContents};

/// The purpose of a connection between two nodes.
pub(crate) const ALPN_NODE: &[u8] = b"walser-node";

/// The purpose of a connection on which a new node shows its token.
pub(crate) const ALPN_JOIN: &[u8] = b"walser-join";

/// The algorithms and the cipher suites that Walser has.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; the other provider is a large C build"
)]
pub(crate) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The keys, certificates and versions that TLS settings name, read and checked.
#[derive(Debug)]
pub(crate) struct TlsMaterial {
    provider: Arc<CryptoProvider>,
    clock: Arc<WallClock>,
    versions: Vec<&'static SupportedProtocolVersion>,
    certified_key: Option<Arc<CertifiedKey>>,
    roots: Option<Arc<RootCertStore>>,
    /// The certificates of the truststore, as they are.
    trusted: Vec<CertificateDer<'static>>,
    ignores_host: bool,
    /// The local certificate and its issuers.
    pub(crate) chain: Vec<Certificate>,
}

impl TlsMaterial {
    /// Reads the keystore and the truststore, and selects the enabled versions and cipher suites.
    /// An empty list enables all.
    pub(crate) fn load(env: &Env, settings: &TlsSettings) -> Result<TlsMaterial, SetupError> {
        let is_enabled = |list: &[String], name: &str| {
            list.is_empty() || list.iter().any(|enabled| enabled == name)
        };
        let mut provider = provider();
        provider.cipher_suites.retain(|suite| {
            // rustls spells the suites of TLS 1.3 `TLS13_…`, and the settings use the standard
            // `TLS_…`.
            is_enabled(
                &settings.suites,
                &format!("{:?}", suite.suite()).replace("TLS13", "TLS"),
            )
        });

        let versions = [
            ("TLSv1.3", &rustls::version::TLS13),
            ("TLSv1.2", &rustls::version::TLS12),
        ];
        let mut material = TlsMaterial {
            provider: Arc::new(provider),
            clock: Arc::new(WallClock(env.clock.clone())),
            versions: versions
                .into_iter()
                .filter(|(name, _)| is_enabled(&settings.versions, name))
                .map(|(_, version)| version)
                .collect(),
            certified_key: None,
            roots: None,
            trusted: Vec::new(),
            ignores_host: settings.ignores_host,
            chain: Vec::new(),
        };

        if let Some(keys) = &settings.keystore {
            let StoreContents { key, certificates } =
                StoreContents::load(env, keys, &settings.key_password)?;
            let name = store::name(keys);
            let key = key.ok_or_else(|| {
                SetupError(format!(
                    "{name} has no private key; put it beside the certificates"
                ))
            })?;
            material.chain = certificates
                .iter()
                .map(|der| Certificate::parse(der))
                .collect::<Result<_, _>>()?;
            if material
                .provider
                .key_provider
                .load_private_key(key.clone_key())
                .is_err()
            {
                return Err(SetupError(format!(
                    "Walser cannot use the key in {name}; it takes RSA with 2,048 to 4,096 bits, ECDSA with P-256 or P-384, and Ed25519"
                )));
            }
            let certified_key = CertifiedKey::from_der(certificates, key, &material.provider)
                .map_err(with_context(format!("{name} needs a certificate of version 3 that belongs to its key, before any other")))?;
            material.certified_key = Some(Arc::new(certified_key));
        }

        if let Some(trust) = &settings.truststore {
            material.trusted =
                StoreContents::load(env, trust, &settings.key_password)?.certificates;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(material.trusted.iter().cloned());
            material.roots = Some(Arc::new(roots));
        }
        Ok(material)
    }

    /// Like [`TlsMaterial::load`], but with the key and the certificates of `other`.
    pub(crate) fn load_with_keys_of(
        env: &Env,
        settings: &TlsSettings,
        other: &TlsMaterial,
    ) -> Result<TlsMaterial, SetupError> {
        let material = TlsMaterial::load(
            env,
            &TlsSettings {
                keystore: None,
                ..settings.clone()
            },
        )?;
        Ok(TlsMaterial {
            certified_key: other.certified_key.clone(),
            chain: other.chain.clone(),
            ..material
        })
    }

    /// Builds the server's TLS configuration for clients. `client_auth` says whether it asks for
    /// their certificates.
    pub(crate) fn server_config(
        &self,
        client_auth: ClientAuth,
    ) -> Result<Arc<ServerConfig>, SetupError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(
            self.truststore_roots(),
            self.provider.clone(),
        );
        let verifier = match client_auth {
            ClientAuth::None => Ok(WebPkiClientVerifier::no_client_auth()),
            ClientAuth::Requested => verifier.allow_unauthenticated().build(),
            ClientAuth::Required => verifier.build(),
        };
        self.server_config_with_verifier(
            verifier.map_err(with_context("the truststore cannot be used"))?,
        )
    }

    /// Builds the server's configuration for other nodes, which have to present a certificate.
    pub(crate) fn server_config_for_nodes(&self) -> Result<Arc<ServerConfig>, SetupError> {
        let algorithms = self.provider.signature_verification_algorithms;
        self.server_config_with_verifier(Arc::new(NodeVerifier {
            roots: self.truststore_roots(),
            algorithms,
        }))
    }

    pub(crate) fn has_same_truststore(&self, other: &TlsMaterial) -> bool {
        self.trusted == other.trusted
    }

    /// Describes the certificates of the truststore, except malformed ones.
    pub(crate) fn trusted_certificates(&self) -> Vec<Certificate> {
        self.trusted
            .iter()
            .filter_map(|der| Certificate::parse(der).ok())
            .collect()
    }

    /// The time at which a handshake checks certificates now.
    pub(crate) fn now(&self) -> UnixTime {
        self.clock
            .current_time()
            .unwrap_or(UnixTime::since_unix_epoch(Duration::ZERO))
    }

    /// Whether a peer's certificate comes from one of the trusted CAs, or is itself in the
    /// truststore. It is checked as of its handshake, so that mere expiry closes no connection.
    pub(crate) fn trusts(&self, peer: &Peer) -> bool {
        let Some((leaf, issuers)) = peer.chain.split_first() else {
            return false;
        };
        let roots = self.truststore_roots();
        let verifier: Arc<dyn ClientCertVerifier> = match peer.role {
            PeerRole::Node => {
                let algorithms = self.provider.signature_verification_algorithms;
                Arc::new(NodeVerifier { roots, algorithms })
            }
            PeerRole::Client => {
                match WebPkiClientVerifier::builder_with_provider(roots, self.provider.clone())
                    .build()
                {
                    Ok(verifier) => verifier,
                    Err(_) => return false,
                }
            }
        };
        self.trusted.contains(leaf)
            || verifier
                .verify_client_cert(leaf, issuers, peer.verified_at)
                .is_ok()
    }

    /// The authorities in the truststore. Unlike a client, a server never trusts those of the
    /// operating system.
    fn truststore_roots(&self) -> Arc<RootCertStore> {
        self.roots
            .clone()
            .unwrap_or_else(|| Arc::new(RootCertStore::empty()))
    }

    /// Builds a server's configuration that checks client certificates with `verifier`, and never
    /// resumes a session.
    fn server_config_with_verifier(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<Arc<ServerConfig>, SetupError> {
        let certified_key = self
            .certified_key
            .clone()
            .ok_or_else(|| SetupError("a listener with TLS needs a key".to_owned()))?;
        let mut config =
            ServerConfig::builder_with_details(self.provider.clone(), self.clock.clone())
                .with_protocol_versions(&self.versions)
                .map_err(with_context(NO_USABLE_CIPHER_ERROR))?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key)));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// Builds the client's TLS configuration, which offers the protocol `alpn`. Without a
    /// truststore it trusts the CAs of the operating system.
    pub(crate) fn client_config(
        &self,
        alpn: Option<&[u8]>,
    ) -> Result<Arc<ClientConfig>, SetupError> {
        let roots = self
            .roots
            .clone()
            .unwrap_or_else(|| Arc::new(system_roots()));
        self.client_config_with_trust(Trust::Roots(roots), alpn)
    }

    /// Builds a client's TLS configuration that checks servers against `trust`, and offers the
    /// protocol `alpn`.
    fn client_config_with_trust(
        &self,
        trust: Trust,
        alpn: Option<&[u8]>,
    ) -> Result<Arc<ClientConfig>, SetupError> {
        let algorithms = self.provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_details(self.provider.clone(), self.clock.clone())
            .with_protocol_versions(&self.versions)
            .map_err(with_context(NO_USABLE_CIPHER_ERROR))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier {
                trust,
                trusted: self.trusted.clone(),
                ignores_host: self.ignores_host,
                algorithms,
            }));

        let mut config = match self.certified_key.clone() {
            Some(certified_key) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified_key)))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.extend(alpn.map(<[u8]>::to_vec));
        Ok(Arc::new(config))
    }
}

const NO_USABLE_CIPHER_ERROR: &str =
    "ssl.enabled.protocols and ssl.cipher.suites leave nothing that Walser has";

#[derive(Debug)]
struct WallClock(Arc<dyn env::Clock>);

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(
            self.0.wall_ms().try_into().ok()?,
        )))
    }
}

/// Puts TLS on outgoing connections.
#[derive(Debug)]
struct Dialer(Arc<ClientConfig>);

impl Handshake for Dialer {
    fn run(&self, stream: Stream, host: &str) -> PendingStream {
        let dialing = TlsConnection::dial(self.0.clone(), host.to_owned(), stream);
        Box::pin(async move { Ok(dialing.await?.into_stream(None)) })
    }
}

/// A copy of `env` whose outgoing connections begin with this handshake.
pub(crate) fn env_with_handshake(env: &Env, handshake: impl Handshake + 'static) -> Env {
    Env {
        net: Net::Layered(Arc::new(env.net.clone()), Arc::new(handshake)),
        ..env.clone()
    }
}

/// Puts TLS on connections that have begun in the clear.
#[derive(Clone, Debug)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// Reads the files of the settings.
    pub fn new(env: &Env, settings: &TlsSettings) -> Result<Connector, SetupError> {
        Ok(Connector(
            TlsMaterial::load(env, settings)?.client_config(None)?,
        ))
    }

    /// Shakes hands with the server that has this name or address.
    pub async fn secure(self, stream: Stream, host: String) -> io::Result<Secured> {
        Ok(TlsConnection::dial(self.0, host, stream).await?.into())
    }
}

/// A copy of `env` that uses TLS on all outgoing connections.
pub fn dial_with_tls(env: &Env, settings: &TlsSettings) -> Result<Env, SetupError> {
    Ok(env_with_handshake(
        env,
        Dialer(TlsMaterial::load(env, settings)?.client_config(None)?),
    ))
}

/// A copy of `env` that dials with TLS. It trusts the authorities in this file, or else those of
/// the operating system.
pub fn dial_trusting(env: &Env, authorities: Option<&Path>) -> Result<Env, SetupError> {
    let trust = authorities.map(|path| KeyStoreSource::File(path.to_owned(), Secret::default()));
    dial_with_tls(
        env,
        &TlsSettings {
            truststore: trust,
            ..TlsSettings::default()
        },
    )
}

/// A copy of `env` that presents its certificate as a node's. A node that waits for its cluster
/// answers only such peers.
pub fn dial_as_node(env: &Env, settings: &TlsSettings) -> Result<Env, SetupError> {
    Ok(env_with_handshake(
        env,
        Dialer(TlsMaterial::load(env, settings)?.client_config(Some(ALPN_NODE))?),
    ))
}

/// A copy of `env` for joining a cluster. Its outgoing TLS connections trust only the CA with this
/// fingerprint, and check no host name.
pub(crate) fn dial_to_join(env: &Env, fingerprint: &[u8]) -> Result<Env, SetupError> {
    let material = TlsMaterial::load(
        env,
        &TlsSettings {
            ignores_host: true,
            ..TlsSettings::default()
        },
    )?;
    Ok(env_with_handshake(
        env,
        Dialer(
            material
                .client_config_with_trust(Trust::Pinned(fingerprint.to_vec()), Some(ALPN_JOIN))?,
        ),
    ))
}

/// Connects to the first address of a host that accepts.
#[env::boxed]
pub async fn connect(env: &Env, host_and_port: &str) -> io::Result<Stream> {
    env.net
        .run_handshake(connect_plain(env, host_and_port).await?, host_and_port)
        .await
}

/// Connects to the first address of a host that accepts, without the TLS handshake that `env` may
/// have.
pub(crate) async fn connect_plain(env: &Env, host_and_port: &str) -> io::Result<Stream> {
    let mut last_error = io::ErrorKind::NotFound.into();
    for address in env.net.resolve(host_and_port).await? {
        match env.net.connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// The authorities of the operating system. A system without any, such as the container image, gets
/// those of Mozilla.
fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);

    // An operator who names the CAs gets no others, even if there are none.
    let has_explicit_roots = ["SSL_CERT_FILE", "SSL_CERT_DIR"]
        .iter()
        .any(|variable| std::env::var_os(variable).is_some());
    if roots.is_empty() && !has_explicit_roots {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
}

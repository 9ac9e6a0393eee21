//! Checks the certificate of a server or a node. rustls does each check; this file chooses the
//! roots, and whether the host has to match. It checks by itself only a certificate that is in the
//! truststore, such as a self-signed one.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use x509_parser::prelude::X509Version;

use crate::certificate::Certificate;

pub(crate) const FINGERPRINT_BYTES: usize = ring::digest::SHA256_OUTPUT_LEN;

pub(crate) fn fingerprint(certificate: &[u8]) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, certificate)
        .as_ref()
        .to_vec()
}

#[derive(Debug)]
pub(super) enum Trust {
    Roots(Arc<RootCertStore>),
    /// The authority with this fingerprint. The server sends its certificate along.
    Pinned(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) trust: Trust,
    /// A server that shows one of these needs no issuer.
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) ignores_host: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Checks the expiry and the host of a certificate that is itself in the truststore. rustls
    /// would reject most self-signed certificates, because `openssl req -x509` marks them as CAs.
    fn check_trusted(
        &self,
        der: &CertificateDer<'_>,
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = Certificate::parse(der).map_err(|_| CertificateError::BadEncoding)?;
        let now_ms = i64::try_from(now.as_secs())
            .unwrap_or(i64::MAX)
            .saturating_mul(1_000);
        if now_ms > certificate.expires_ms {
            return Err(CertificateError::Expired.into());
        }

        // As in libpq and Java, the common name counts if the certificate lists no hosts.
        let has_common_name = certificate.hosts.is_empty()
            && certificate
                .common_name
                .is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()));
        if self.ignores_host || has_common_name {
            return Ok(());
        }
        verify_server_name(&ParsedCertificate::try_from(der)?, host)
    }
}

/// A form of certificate that libpq and Java accept, and rustls does not.
#[derive(Debug, thiserror::Error)]
enum OutdatedCertificate {
    #[error(
        "the server's certificate has X.509 version 1; issue one of version 3, with the host in subjectAltName"
    )]
    Version1,
    #[error("the server's certificate has no subjectAltName; issue one that lists the host there")]
    NoHosts,
}

/// Replaces a verification error of rustls with a clearer one if the certificate has X.509 version
/// 1 or no subjectAltName.
fn explain_outdated_certificate(der: &CertificateDer<'_>, error: Error) -> Error {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(der) else {
        return error;
    };
    let cause = if parsed.version() == X509Version::V1 {
        OutdatedCertificate::Version1
    } else if matches!(parsed.subject_alternative_name(), Ok(None)) {
        OutdatedCertificate::NoHosts
    } else {
        return error;
    };
    Error::Other(OtherError(Arc::new(cause)))
}

impl ServerCertVerifier for ServerVerifier {
    /// Accepts a server certificate that is itself in the truststore, or that chains to a trusted
    /// root or to the CA with the pinned fingerprint. Checks the host unless that is turned off.
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.iter().any(|trusted| trusted == leaf) {
            return self
                .check_trusted(leaf, host, now)
                .map(|()| ServerCertVerified::assertion());
        }

        let mut pinned_roots = RootCertStore::empty();
        let roots = match &self.trust {
            Trust::Roots(roots) => &**roots,
            Trust::Pinned(expected_fingerprint) => {
                pinned_roots.add_parsable_certificates(
                    issuers
                        .iter()
                        .filter(|issuer| fingerprint(issuer) == *expected_fingerprint)
                        .cloned(),
                );
                &pinned_roots
            }
        };
        let parsed = ParsedCertificate::try_from(leaf)
            .map_err(|error| explain_outdated_certificate(leaf, error))?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            roots,
            issuers,
            now,
            self.algorithms.all,
        )?;
        if !self.ignores_host {
            verify_server_name(&parsed, host)
                .map_err(|error| explain_outdated_certificate(leaf, error))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    /// Verifies the server's handshake signature. For a certificate that is itself in the
    /// truststore, it uses only the public key.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls cannot read a certificate of version 1, which `openssl x509 -req -signkey` makes.
        if self.trusted.iter().any(|trusted| trusted == leaf)
            && let Ok((_, parsed)) = x509_parser::parse_x509_certificate(leaf)
        {
            let key = parsed.public_key().raw.into();
            return verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms);
        }
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Checks a node that dials this one. It has to present a server certificate, because every node
/// has one, and public authorities issue no client certificates.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    /// Verifies a connecting node's certificate as a server certificate, because every node has
    /// one, and public CAs issue no client certificates.
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &self.roots,
            issuers,
            now,
            self.algorithms.all,
        )?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

//! Decides whether a renewed certificate may replace the working one.
//!
//! A node does not know what its clients trust. So it refuses a certificate only for a defect that
//! the working one does not have, and a setup that it cannot verify renews as it likes.

use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::{TlsMaterial, system_roots};
use crate::certificate::Certificate;

/// The peers that check the certificate of a listener.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CertificateAudience<'a> {
    /// The host that the listener advertises.
    pub host: Option<&'a str>,
    /// Other nodes dial the listener, and check it against a truststore like this node's.
    pub has_nodes: bool,
}

/// How a certificate names a host, from the worst to the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum HostMatch {
    Absent,
    /// Only some clients accept this.
    CommonName,
    AlternativeName,
}

impl TlsMaterial {
    /// Says why this renewed certificate must not replace the one that is `in_use`, as the end of a
    /// sentence such as "has expired". `None` if it may.
    ///
    /// Only a defect that the old certificate lacks counts. `audience` has the host that clients
    /// expect in the certificate.
    pub(crate) fn renewal_defect(
        &self,
        in_use: &TlsMaterial,
        audience: CertificateAudience<'_>,
    ) -> Option<String> {
        if self.chain_der() == in_use.chain_der() {
            return None;
        }

        let now_ms = self.clock.0.wall_ms();
        let new = self.chain.first()?;
        let old = in_use.chain.first()?;
        if now_ms > new.expires_ms {
            return Some("has expired".to_owned());
        }
        // Nothing is lost by replacing a certificate that no client accepts.
        if !(old.not_before_ms..=old.expires_ms).contains(&now_ms) {
            return None;
        }
        if now_ms < new.not_before_ms {
            return Some("is not valid yet, and will be loaded once it is".to_owned());
        }

        if old.is_for_servers && !new.is_for_servers {
            return Some("is not for servers: it lacks serverAuth or digitalSignature".to_owned());
        }
        if new.is_authority && !old.is_authority && !self.is_in_truststore(self.chain_der()) {
            return Some("is that of a CA, which many clients refuse from a server".to_owned());
        }

        if let Some(host) = audience.host
            && self.host_match(host) < in_use.host_match(host)
        {
            return Some(format!("does not list the advertised host {host}"));
        }
        self.chain_defect(in_use, audience)
    }

    /// Says why peers could not trace this renewed certificate to a CA although they could trace
    /// the one `in_use`: an intermediate is missing, or other nodes do not trust the issuer. `None`
    /// if nothing suggests that.
    fn chain_defect(
        &self,
        in_use: &TlsMaterial,
        audience: CertificateAudience<'_>,
    ) -> Option<String> {
        let (new, issuers) = self.chain.split_first()?;
        let issuer = &new.issuer;
        let has_issuer = issuers.iter().any(|other| other.subject == *issuer);
        let missing_issuer_error =
            format!("lacks the certificate of its issuer {issuer}, which has to follow it");

        // The truststore may have the intermediate, but clients usually have only the root.
        if !has_issuer && in_use.intermediates().any(|other| other.subject == *issuer) {
            return Some(missing_issuer_error);
        }
        if self.is_in_truststore(self.chain_der()) {
            return None;
        }

        let was_in_truststore = self.is_in_truststore(in_use.chain_der());
        if was_in_truststore && audience.has_nodes {
            return Some(format!(
                "would be refused by the other nodes: its issuer {issuer} does not lead to a CA in \
                 the truststore. Append the missing intermediate certificates, or add the new CA to \
                 the truststore of every node"
            ));
        }
        if has_issuer {
            return None;
        }

        // The issuer may be left out if the old certificate needed none, or if a public CA has
        // signed the new one directly.
        let public_roots = system_roots();
        let needed_issuer = was_in_truststore
            || in_use.intermediates().next().is_some()
            || self.chains_to(in_use.chain_der(), &public_roots);
        (needed_issuer && !self.chains_to(self.chain_der(), &public_roots))
            .then_some(missing_issuer_error)
    }

    fn chain_der(&self) -> &[CertificateDer<'static>] {
        self.certified_key
            .as_ref()
            .map_or(&[], |certified_key| &certified_key.cert)
    }

    fn intermediates(&self) -> impl Iterator<Item = &Certificate> {
        self.chain
            .iter()
            .skip(1)
            .filter(|issuer| issuer.subject != issuer.issuer)
    }

    /// Whether the truststore has the first certificate of `chain`, or a CA that the chain leads
    /// to.
    fn is_in_truststore(&self, chain: &[CertificateDer<'static>]) -> bool {
        chain
            .first()
            .is_some_and(|leaf| self.trusted.contains(leaf))
            || self.chains_to(chain, &self.truststore_roots())
    }

    fn chains_to(&self, chain: &[CertificateDer<'static>], roots: &RootCertStore) -> bool {
        let Some((leaf, issuers)) = chain.split_first() else {
            return false;
        };
        let Ok(leaf) = ParsedCertificate::try_from(leaf) else {
            return false;
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, roots, issuers, self.now(), algorithms)
            .is_ok()
    }

    /// Tells how the local certificate names `host`. The common name counts only if there are no
    /// subject alternative names.
    fn host_match(&self, host: &str) -> HostMatch {
        let parsed = self
            .chain_der()
            .first()
            .and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
        if let (Some(leaf), Ok(name)) = (parsed, ServerName::try_from(host))
            && verify_server_name(&leaf, &name).is_ok()
        {
            return HostMatch::AlternativeName;
        }

        let without_hosts = self.chain.first().filter(|leaf| leaf.hosts.is_empty());
        match without_hosts.and_then(|leaf| leaf.common_name.as_deref()) {
            Some(name) if name.eq_ignore_ascii_case(host) => HostMatch::CommonName,
            _ => HostMatch::Absent,
        }
    }
}

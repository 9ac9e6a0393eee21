//! Decides whether a renewed certificate may replace the working one.
//!
//! A node does not know what its clients trust. So it refuses a certificate only for a defect that the
//! working one does not have, and a setup that it cannot verify renews as it likes.

use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::{Material, system_roots};
use crate::certificate::Certificate;

/// The peers that check the certificate of a listener.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Audience<'a> {
    /// The host that the listener advertises.
    pub host: Option<&'a str>,
    /// Other nodes dial the listener, and check it against a truststore like this node's.
    pub has_nodes: bool,
}

/// How a certificate names a host, from the worst to the best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Naming {
    Absent,
    /// Only some clients accept this.
    CommonName,
    AlternativeName,
}

impl Material {
    /// Why this certificate must not replace the `working` one. Both are judged by the new truststore.
    pub(crate) fn objection(&self, working: &Material, audience: Audience<'_>) -> Option<String> {
        if self.own_der() == working.own_der() {
            return None;
        }

        let now_ms = self.clock.0.wall_ms();
        let new = self.chain.first()?;
        let old = working.chain.first()?;
        if now_ms > new.expires_ms {
            return Some("has expired".to_owned());
        }
        // Nothing is lost by replacing a certificate that no client accepts.
        if !(old.begins_ms..=old.expires_ms).contains(&now_ms) {
            return None;
        }
        if now_ms < new.begins_ms {
            return Some("is not valid yet, and will be loaded once it is".to_owned());
        }

        if old.is_for_servers && !new.is_for_servers {
            return Some("is not for servers: it lacks serverAuth or digitalSignature".to_owned());
        }
        if new.is_authority && !old.is_authority && !self.is_in_truststore(self.own_der()) {
            return Some("is that of a CA, which many clients refuse from a server".to_owned());
        }

        if let Some(host) = audience.host
            && self.naming_of(host) < working.naming_of(host)
        {
            return Some(format!("does not list the advertised host {host}"));
        }
        self.objection_to_issuer(working, audience)
    }

    fn objection_to_issuer(&self, working: &Material, audience: Audience<'_>) -> Option<String> {
        let (new, issuers) = self.chain.split_first()?;
        let issuer = &new.issuer;
        let has_issuer = issuers.iter().any(|other| other.subject == *issuer);
        let lacks_issuer =
            format!("lacks the certificate of its issuer {issuer}, which has to follow it");

        // The truststore may have the intermediate, but clients usually have only the root.
        if !has_issuer && working.intermediates().any(|other| other.subject == *issuer) {
            return Some(lacks_issuer);
        }
        if self.is_in_truststore(self.own_der()) {
            return None;
        }

        let was_in_truststore = self.is_in_truststore(working.own_der());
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

        let public = system_roots();
        let needed_issuer = was_in_truststore
            || working.intermediates().next().is_some()
            || self.leads_to(working.own_der(), &public);
        (needed_issuer && !self.leads_to(self.own_der(), &public)).then_some(lacks_issuer)
    }

    fn own_der(&self) -> &[CertificateDer<'static>] {
        self.own.as_ref().map_or(&[], |own| &own.cert)
    }

    fn intermediates(&self) -> impl Iterator<Item = &Certificate> {
        self.chain.iter().skip(1).filter(|issuer| issuer.subject != issuer.issuer)
    }

    /// Whether the truststore has the first certificate of `chain`, or a CA that the chain leads to.
    fn is_in_truststore(&self, chain: &[CertificateDer<'static>]) -> bool {
        chain.first().is_some_and(|own| self.trusted.contains(own))
            || self.leads_to(chain, &self.named_roots())
    }

    fn leads_to(&self, chain: &[CertificateDer<'static>], roots: &RootCertStore) -> bool {
        let Some((own, issuers)) = chain.split_first() else { return false };
        let Ok(own) = ParsedCertificate::try_from(own) else { return false };
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&own, roots, issuers, self.now(), algorithms)
            .is_ok()
    }

    fn naming_of(&self, host: &str) -> Naming {
        let parsed = self.own_der().first().and_then(|own| ParsedCertificate::try_from(own).ok());
        if let (Some(own), Ok(name)) = (parsed, ServerName::try_from(host))
            && verify_server_name(&own, &name).is_ok()
        {
            return Naming::AlternativeName;
        }

        let without_hosts = self.chain.first().filter(|own| own.hosts.is_empty());
        match without_hosts.and_then(|own| own.common_name.as_deref()) {
            Some(name) if name.eq_ignore_ascii_case(host) => Naming::CommonName,
            _ => Naming::Absent,
        }
    }
}

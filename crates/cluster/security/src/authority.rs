//! The cluster's own certificate authority: it issues the certificates of nodes and clients.
//!
//! Every node has the authority's key, so none depends on another to renew its certificate. The
//! authority's PEM text has that key, its certificate, and the certificates of further authorities
//! that are trusted while one replaces the other.

mod signer;

use std::path::PathBuf;
use std::time::Duration;

use access::{ScramHash, Secret};
use config::KeyStoreSource;
use env::Env;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use self::signer::Signer;
use crate::certificate::{self, Certificate};
use crate::error::{SetupError, with_context};
use crate::limits::{
    AUTHORITY_DAYS, DAY_MS, EXPIRY_NOTICE_MS, NODE_CERTIFICATE_DAYS, STORE_BYTES_MAX,
};
use crate::security_dir::{ReadableBy, SecurityDir, write_if_changed};
use crate::store::{self, StoreContents};

/// The common name of every node. No client gets a certificate with it.
const NODE_COMMON_NAME: &str = "walser-node";

/// A certificate authority with its key, and the other authorities that a node trusts beside it.
#[derive(Debug)]
pub struct CertificateAuthority {
    key: PrivateKeyDer<'static>,
    pub(crate) certificate: CertificateDer<'static>,
    also_trusted: Vec<CertificateDer<'static>>,
}

impl CertificateAuthority {
    /// Creates a self-signed CA with a new key. Its name follows from its key, so that two CAs
    /// differ in a truststore.
    pub fn create(env: &Env) -> Result<CertificateAuthority, SetupError> {
        let key = KeyPair::generate().map_err(with_context("cannot create a key"))?;
        let id = key
            .public_key_raw()
            .last_chunk()
            .map_or(0, |bytes| u32::from_be_bytes(*bytes));

        let mut params = certificate_params(env, &format!("Walser CA {id:08x}"), AUTHORITY_DAYS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params
            .self_signed(&key)
            .map_err(with_context("cannot sign"))?;

        CertificateAuthority::from_store(
            env,
            &KeyStoreSource::Text(Secret::new(key.serialize_pem() + &certificate.pem())),
        )
    }

    /// Loads a node's CA from its security directory, or from the external location that is
    /// recorded there. `None` if it has none.
    pub fn load(
        env: &Env,
        security_dir: &SecurityDir,
    ) -> Result<Option<CertificateAuthority>, SetupError> {
        match CertificateAuthority::external_location(env, security_dir) {
            Some(path) => CertificateAuthority::from_file(env, path).map(Some),
            None => CertificateAuthority::from_security_dir(env, security_dir),
        }
    }

    /// The value of `cluster.authority.location` at the node's last start, as recorded in its
    /// security directory.
    #[must_use]
    pub fn external_location(env: &Env, security_dir: &SecurityDir) -> Option<PathBuf> {
        let path = env
            .disk
            .read(&security_dir.ca_location_file(), STORE_BYTES_MAX)
            .ok()?;
        Some(String::from_utf8_lossy(&path).into_owned().into())
    }

    /// Loads the CA whose key is in the node's security directory. `None` if the directory has
    /// never had a CA.
    pub(crate) fn from_security_dir(
        env: &Env,
        security_dir: &SecurityDir,
    ) -> Result<Option<CertificateAuthority>, SetupError> {
        // A lost key is an error, because a new authority in its place would lock out every client.
        if !env.disk.exists(&security_dir.ca_key_file())
            && !env.disk.exists(&security_dir.trusted_cas_file())
        {
            return Ok(None);
        }
        CertificateAuthority::from_file(env, security_dir.ca_key_file()).map(Some)
    }

    /// Reads a PEM file, or a directory with `tls.key` and `tls.crt`.
    pub fn from_file(env: &Env, path: PathBuf) -> Result<CertificateAuthority, SetupError> {
        CertificateAuthority::from_store(env, &KeyStoreSource::File(path, Secret::default()))
    }

    /// Reads a CA from a keystore: its key, its certificate, and any further trusted CAs. Fails
    /// unless all certificates are self-signed CAs, and the key can sign for the first.
    pub(crate) fn from_store(
        env: &Env,
        store: &KeyStoreSource,
    ) -> Result<CertificateAuthority, SetupError> {
        let name = store::name(store);
        let StoreContents { key, certificates } =
            StoreContents::load(env, store, &Secret::default())?;
        let mut certificates = certificates.into_iter();
        let (Some(key), Some(certificate)) = (key, certificates.next()) else {
            return Err(SetupError(format!(
                "{name} has no key; copy it from another node"
            )));
        };
        let authority = CertificateAuthority {
            key,
            certificate,
            also_trusted: certificates.collect(),
        };

        // Nodes trust every certificate in the file. With an intermediate authority's chain, its
        // root could issue certificates of nodes.
        let parsed = authority.certificates()?;
        if let Some(invalid) = parsed.iter().find(|certificate| {
            !certificate.is_authority || certificate.subject != certificate.issuer
        }) {
            return Err(SetupError(format!(
                "{name} has '{}', which is no self-signed CA; for certificates from another CA, set \
                 ssl.keystore.location instead",
                invalid.subject.escape_debug()
            )));
        }

        authority
            .signer()
            .map_err(with_context(format!("cannot use {name}")))?;
        Ok(authority)
    }

    /// Describes the authority that signs, and then the other trusted ones.
    pub fn certificates(&self) -> Result<Vec<Certificate>, SetupError> {
        self.trusted().map(|der| Certificate::parse(der)).collect()
    }

    /// The certificate of the authority that signs.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        pem_block("CERTIFICATE", &self.certificate)
    }

    /// The certificates of all trusted authorities, as clients need them.
    #[must_use]
    pub fn trusted_pem(&self) -> String {
        self.trusted()
            .map(|der| pem_block("CERTIFICATE", der))
            .collect()
    }

    /// The key and all certificates, which [`CertificateAuthority::from_file`] reads.
    #[must_use]
    pub fn secret_pem(&self) -> Secret {
        let tag = match self.key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        Secret::new(pem_block(tag, self.key.secret_der()) + &self.trusted_pem())
    }

    /// Whether this and `other` sign with the same certificate.
    #[must_use]
    pub fn has_same_certificate(&self, other: &CertificateAuthority) -> bool {
        self.certificate == other.certificate
    }

    /// Whether this accepts the certificates that `other` signs.
    #[must_use]
    pub fn trusts(&self, other: &CertificateAuthority) -> bool {
        self.trusted().any(|der| *der == other.certificate)
    }

    /// A copy that also trusts all that `other` trusts.
    #[must_use]
    pub fn with_trust_of(&self, other: &CertificateAuthority) -> CertificateAuthority {
        let is_new =
            |der: &&CertificateDer<'static>| !self.trusted().any(|trusted| trusted == *der);
        let also_trusted = self
            .also_trusted
            .iter()
            .chain(other.trusted().filter(is_new));
        CertificateAuthority {
            also_trusted: also_trusted.cloned().collect(),
            ..self.without_other_trust()
        }
    }

    /// A copy that trusts no other authority.
    #[must_use]
    pub fn without_other_trust(&self) -> CertificateAuthority {
        CertificateAuthority {
            key: self.key.clone_key(),
            certificate: self.certificate.clone(),
            also_trusted: Vec::new(),
        }
    }

    /// Issues a key and a certificate, valid for `days`, with which a client authenticates as
    /// `user`. Returns them in PEM.
    pub fn issue_for_client(&self, env: &Env, user: &str, days: u32) -> Result<Secret, SetupError> {
        // The nodes' name would make the client a node. A name that needs escaping would differ in
        // the certificate's subject.
        if user.is_empty() || user == NODE_COMMON_NAME || certificate::escape(user) != user {
            return Err(SetupError(format!(
                "'{user}' cannot be the name in a client's certificate"
            )));
        }
        self.issue(env, certificate_params(env, user, days))
    }

    /// Issues a key and a server and client certificate for a node with these `hosts`. Returns them
    /// in PEM, followed by the CA's certificate.
    pub fn issue_for_node(&self, env: &Env, hosts: &[String]) -> Result<Secret, SetupError> {
        let mut params = certificate_params(env, NODE_COMMON_NAME, NODE_CERTIFICATE_DAYS);
        let host_params = CertificateParams::new(hosts)
            .map_err(with_context("a host does not fit into a certificate"))?;
        params.subject_alt_names = host_params.subject_alt_names;
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ServerAuth);
        self.issue(env, params)
    }

    /// Generates a key, and signs a leaf certificate for it that allows client authentication.
    /// Returns the key, the certificate and the CA's certificate in PEM.
    fn issue(&self, env: &Env, mut params: CertificateParams) -> Result<Secret, SetupError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages.push(KeyUsagePurpose::DigitalSignature);
        params
            .extended_key_usages
            .push(ExtendedKeyUsagePurpose::ClientAuth);

        let key = KeyPair::generate().map_err(with_context("cannot create a key"))?;
        let serial = certificate::serial_number(env.clock.wall_ms(), key.public_key_raw());
        params.serial_number = Some(serial.into());
        let issuer = Issuer::from_ca_cert_der(&self.certificate, self.signer()?)
            .map_err(with_context("cannot sign"))?;
        let certificate = params
            .signed_by(&key, &issuer)
            .map_err(with_context("cannot sign"))?;
        Ok(Secret::new(
            key.serialize_pem() + &certificate.pem() + &self.certificate_pem(),
        ))
    }

    /// Writes a new key and certificate for the node to its security directory.
    pub fn renew(
        &self,
        env: &Env,
        security_dir: &SecurityDir,
        hosts: &[String],
    ) -> Result<(), SetupError> {
        write_if_changed(
            env,
            &security_dir.node_key_file(),
            self.issue_for_node(env, hosts)?.expose(),
            ReadableBy::Owner,
        )
    }

    /// Renews the node's certificate in its security directory if it is missing, is from another
    /// CA, is revoked, lacks one of `hosts` or expires soon.
    ///
    /// The new certificate keeps the hosts of the old one.
    pub(crate) fn renew_if_due(
        &self,
        env: &Env,
        security_dir: &SecurityDir,
        hosts: &[String],
        is_revoked: impl Fn(&Certificate) -> bool,
    ) -> Result<(), SetupError> {
        let chain = Certificate::read_all(env, &security_dir.node_key_file(), &Secret::default())
            .unwrap_or_default();
        // A usable file has the certificate of the node and that of its CA. Anything else is
        // replaced.
        let [leaf, issuer] = chain.as_slice() else {
            return self.renew(env, security_dir, hosts);
        };
        let is_from_this_ca = *issuer == Certificate::parse(&self.certificate)?;

        let missing_hosts: Vec<String> = hosts
            .iter()
            .filter(|host| !leaf.hosts.contains(host))
            .cloned()
            .collect();
        let is_far_from_expiry = leaf.expires_ms - env.clock.wall_ms() > EXPIRY_NOTICE_MS;
        if is_from_this_ca && missing_hosts.is_empty() && is_far_from_expiry && !is_revoked(leaf) {
            return Ok(());
        }
        self.renew(
            env,
            security_dir,
            &[missing_hosts, leaf.hosts.clone()].concat(),
        )
    }

    /// Writes this CA to a node's security directory. A running node picks it up within seconds.
    pub fn save(&self, env: &Env, security_dir: &SecurityDir) -> Result<(), SetupError> {
        write_if_changed(
            env,
            &security_dir.ca_key_file(),
            self.secret_pem().expose(),
            ReadableBy::Owner,
        )?;
        self.save_trusted(env, security_dir)
    }

    /// Writes the file that clients need.
    pub(crate) fn save_trusted(
        &self,
        env: &Env,
        security_dir: &SecurityDir,
    ) -> Result<(), SetupError> {
        write_if_changed(
            env,
            &security_dir.trusted_cas_file(),
            self.trusted_pem().as_bytes(),
            ReadableBy::Everybody,
        )
    }

    /// The HMAC of `message` under the CA's private key, which only a holder of that key can make
    /// or check.
    pub(crate) fn hmac(&self, message: &[u8]) -> Secret {
        ScramHash::Sha256.sign(&Secret::new(self.key.secret_der()), message)
    }

    pub(crate) fn trusted(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        std::iter::once(&self.certificate).chain(&self.also_trusted)
    }

    fn signer(&self) -> Result<Signer, SetupError> {
        Signer::new(self.key.clone_key(), &self.certificate)
    }
}

fn pem_block(tag: &str, der: &[u8]) -> String {
    let unix = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(tag, der), unix)
}

/// The parameters of a certificate with the common name `name`, which is valid for `days` from now,
/// but no longer than a CA is.
fn certificate_params(env: &Env, name: &str, days: u32) -> CertificateParams {
    let in_days = |days: i64| {
        let time_ms = (env.clock.wall_ms() + days * DAY_MS).max(0);
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(time_ms.unsigned_abs())
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);

    // The clock of a peer may be behind.
    params.not_before = in_days(-1);
    params.not_after = in_days(days.min(AUTHORITY_DAYS).into());
    params
}

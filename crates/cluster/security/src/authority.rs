//! The cluster's own certificate authority: it issues the certificates of nodes and clients.
//!
//! Every node has the authority's key, so none depends on another to renew its certificate. The authority's PEM text has that key, its
//! certificate, and the certificates of further authorities that are trusted while one replaces the other.

mod signer;

use std::path::PathBuf;
use std::time::Duration;

use access::{Hash, Secret};
use config::Store;
use env::Env;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use self::signer::Signer;
use crate::certificate::{self, Certificate};
use crate::error::{SetupError, because};
use crate::folder::{Folder, Readers, update};
use crate::limits::{
    AUTHORITY_DAYS, DAY_MS, EXPIRY_NOTICE_MS, NODE_CERTIFICATE_DAYS, STORE_BYTES_MAX,
};
use crate::store::{self, Contents};

/// The common name of every node. No client gets a certificate with it.
const NODE_NAME: &str = "walser-node";

/// A certificate authority with its key, and the other authorities that a node trusts beside it.
#[derive(Debug)]
pub struct Authority {
    key: PrivateKeyDer<'static>,
    pub(crate) certificate: CertificateDer<'static>,
    also_trusted: Vec<CertificateDer<'static>>,
}

impl Authority {
    /// A new authority. Its name follows from its key, so that two authorities differ in a truststore.
    pub fn create(env: &Env) -> Result<Authority, SetupError> {
        let key = KeyPair::generate().map_err(because("cannot create a key"))?;
        let id = key.public_key_raw().last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));

        let mut wanted = parameters(env, &format!("Walser CA {id:08x}"), AUTHORITY_DAYS);
        wanted.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = wanted.self_signed(&key).map_err(because("cannot sign"))?;

        Authority::read(env, &Store::Text(Secret::new(key.serialize_pem() + &certificate.pem())))
    }

    /// The authority of the node that owns a folder, if it has one.
    pub fn load(env: &Env, folder: &Folder) -> Result<Option<Authority>, SetupError> {
        match Authority::external_location(env, folder) {
            Some(path) => Authority::in_file(env, path).map(Some),
            None => Authority::in_folder(env, folder),
        }
    }

    /// Where the node that owns a folder reads its authority from, if `cluster.authority.location` is set.
    #[must_use]
    pub fn external_location(env: &Env, folder: &Folder) -> Option<PathBuf> {
        let path = env.disk.read(&folder.authority_location(), STORE_BYTES_MAX).ok()?;
        Some(String::from_utf8_lossy(&path).into_owned().into())
    }

    /// The authority whose key is in the folder itself. `None` if the folder has never had an authority.
    pub(crate) fn in_folder(env: &Env, folder: &Folder) -> Result<Option<Authority>, SetupError> {
        // A lost key is an error, because a new authority in its place would lock out every client.
        if !env.disk.exists(&folder.authority()) && !env.disk.exists(&folder.trusted()) {
            return Ok(None);
        }
        Authority::in_file(env, folder.authority()).map(Some)
    }

    /// Reads a PEM file, or a directory with `tls.key` and `tls.crt`.
    pub fn in_file(env: &Env, path: PathBuf) -> Result<Authority, SetupError> {
        Authority::read(env, &Store::File(path, Secret::default()))
    }

    pub(crate) fn read(env: &Env, store: &Store) -> Result<Authority, SetupError> {
        let name = store::name(store);
        let Contents { key, certificates } = Contents::load(env, store, &Secret::default())?;
        let mut certificates = certificates.into_iter();
        let (Some(key), Some(certificate)) = (key, certificates.next()) else {
            return Err(SetupError(format!("{name} has no key; copy it from another node")));
        };
        let authority = Authority { key, certificate, also_trusted: certificates.collect() };

        // Nodes trust every certificate in the file. With an intermediate authority's chain, its root could issue certificates of nodes.
        let described = authority.certificates()?;
        if let Some(unfit) = described.iter().find(|it| !it.is_authority || it.subject != it.issuer)
        {
            return Err(SetupError(format!(
                "{name} has '{}', which is no self-signed CA; for certificates from another CA, set \
                 ssl.keystore.location instead",
                unfit.subject.escape_debug()
            )));
        }

        authority.signer().map_err(because(format!("cannot use {name}")))?;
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
        self.trusted().map(|der| pem_block("CERTIFICATE", der)).collect()
    }

    /// The key and all certificates, which [`Authority::in_file`] reads.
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
    pub fn signs_as(&self, other: &Authority) -> bool {
        self.certificate == other.certificate
    }

    /// Whether this accepts the certificates that `other` signs.
    #[must_use]
    pub fn trusts(&self, other: &Authority) -> bool {
        self.trusted().any(|der| *der == other.certificate)
    }

    /// A copy that also trusts all that `other` trusts.
    #[must_use]
    pub fn trusting(&self, other: &Authority) -> Authority {
        let is_new = |der: &&CertificateDer<'static>| !self.trusted().any(|known| known == *der);
        let also_trusted = self.also_trusted.iter().chain(other.trusted().filter(is_new));
        Authority { also_trusted: also_trusted.cloned().collect(), ..self.alone() }
    }

    /// A copy that trusts no other authority.
    #[must_use]
    pub fn alone(&self) -> Authority {
        Authority {
            key: self.key.clone_key(),
            certificate: self.certificate.clone(),
            also_trusted: Vec::new(),
        }
    }

    /// A key and a certificate with which a client logs in as `user`, in PEM.
    pub fn issue_for_client(&self, env: &Env, user: &str, days: u32) -> Result<Secret, SetupError> {
        if user.is_empty() || user == NODE_NAME || certificate::escape(user) != user {
            return Err(SetupError(format!(
                "'{user}' cannot be the name in a client's certificate"
            )));
        }
        self.issue(env, parameters(env, user, days))
    }

    /// A key and certificates for a node, in PEM.
    pub fn issue_for_node(&self, env: &Env, hosts: &[String]) -> Result<Secret, SetupError> {
        let mut wanted = parameters(env, NODE_NAME, NODE_CERTIFICATE_DAYS);
        let named = CertificateParams::new(hosts)
            .map_err(because("a host does not fit into a certificate"))?;
        wanted.subject_alt_names = named.subject_alt_names;
        wanted.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        self.issue(env, wanted)
    }

    fn issue(&self, env: &Env, mut wanted: CertificateParams) -> Result<Secret, SetupError> {
        wanted.is_ca = IsCa::ExplicitNoCa;
        wanted.use_authority_key_identifier_extension = true;
        wanted.key_usages.push(KeyUsagePurpose::DigitalSignature);
        wanted.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);

        let key = KeyPair::generate().map_err(because("cannot create a key"))?;
        let serial = certificate::serial_number(env.clock.wall_ms(), key.public_key_raw());
        wanted.serial_number = Some(serial.into());
        let issuer = Issuer::from_ca_cert_der(&self.certificate, self.signer()?)
            .map_err(because("cannot sign"))?;
        let certificate = wanted.signed_by(&key, &issuer).map_err(because("cannot sign"))?;
        Ok(Secret::new(key.serialize_pem() + &certificate.pem() + &self.certificate_pem()))
    }

    /// Gives the node of a folder a new key and certificate.
    pub fn renew(&self, env: &Env, folder: &Folder, hosts: &[String]) -> Result<(), SetupError> {
        update(env, &folder.node(), self.issue_for_node(env, hosts)?.expose(), Readers::Owner)
    }

    /// Renews the node's certificate if it is missing, is from another authority, is revoked, lacks a host or expires soon.
    ///
    /// The new certificate keeps the hosts of the old one.
    pub(crate) fn renew_if_due(
        &self,
        env: &Env,
        folder: &Folder,
        hosts: &[String],
        is_revoked: impl Fn(&Certificate) -> bool,
    ) -> Result<(), SetupError> {
        let chain =
            Certificate::in_file(env, &folder.node(), &Secret::default()).unwrap_or_default();
        let [own, issuer] = chain.as_slice() else { return self.renew(env, folder, hosts) };
        let is_from_signer = *issuer == Certificate::parse(&self.certificate)?;

        let missing: Vec<String> =
            hosts.iter().filter(|host| !own.hosts.contains(host)).cloned().collect();
        let lasts = own.expires_ms - env.clock.wall_ms() > EXPIRY_NOTICE_MS;
        if is_from_signer && missing.is_empty() && lasts && !is_revoked(own) {
            return Ok(());
        }
        self.renew(env, folder, &[missing, own.hosts.clone()].concat())
    }

    /// Makes this the authority of the node that owns the folder. A running node follows within seconds.
    pub fn save(&self, env: &Env, folder: &Folder) -> Result<(), SetupError> {
        update(env, &folder.authority(), self.secret_pem().expose(), Readers::Owner)?;
        self.save_trusted(env, folder)
    }

    /// Writes the file that clients need.
    pub(crate) fn save_trusted(&self, env: &Env, folder: &Folder) -> Result<(), SetupError> {
        update(env, &folder.trusted(), self.trusted_pem().as_bytes(), Readers::Everybody)
    }

    /// A signature that only a holder of the key can make or check.
    pub(crate) fn seal(&self, message: &[u8]) -> Secret {
        Hash::Sha256.sign(&Secret::new(self.key.secret_der()), message)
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

/// The parameters of a certificate with this common name, which is valid for so many days from now.
fn parameters(env: &Env, name: &str, days: u32) -> CertificateParams {
    let in_days = |days: i64| {
        let at_ms = (env.clock.wall_ms() + days * DAY_MS).max(0);
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(at_ms.unsigned_abs())
    };
    let mut wanted = CertificateParams::default();
    wanted.distinguished_name = DistinguishedName::new();
    wanted.distinguished_name.push(DnType::CommonName, name);

    // The clock of a peer may be behind.
    wanted.not_before = in_days(-1);
    wanted.not_after = in_days(days.min(AUTHORITY_DAYS).into());
    wanted
}

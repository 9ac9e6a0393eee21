//! The cluster's own certificate authority, and the folder in which a node keeps it.
//!
//! Every node has the authority's key, so none depends on another to renew its certificate. Each file is replaced
//! as a whole, and a key shares its file with its certificate, so a crash never leaves a mismatched pair.

use std::path::{Path, PathBuf};
use std::time::Duration;

use access::{Hash, Secret};
use config::Store;
use env::Env;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;

use crate::certificate::{self, Certificate};
use crate::error::{SetupError, because};
use crate::limits::{AUTHORITY_DAYS, DAY_MS, EXPIRY_NOTICE_MS, NODE_CERTIFICATE_DAYS};
use crate::store::{self, Contents};

/// The common name of every node. No client gets a certificate with it.
const NODE_NAME: &str = "walser-node";

/// The folder `security` in a data directory.
#[derive(Clone, Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// The folder in the directory that has the cluster metadata.
    #[must_use]
    pub fn of(data_dir: &Path) -> Folder {
        Folder(data_dir.join("security"))
    }

    /// The authority's certificate, which clients need. It is the only file that is not secret.
    #[must_use]
    pub fn trusted(&self) -> PathBuf {
        self.0.join("ca.pem")
    }

    /// The key and the certificates of this node.
    #[must_use]
    pub fn node(&self) -> PathBuf {
        self.0.join("node.pem")
    }

    /// The address at which other nodes reach this one, as of its last start.
    #[must_use]
    pub fn address(&self) -> PathBuf {
        self.0.join("address")
    }

    pub(crate) fn audit_log(&self) -> PathBuf {
        self.0.join("audit.log")
    }

    fn authority(&self) -> PathBuf {
        self.0.join("ca-key.pem")
    }

    pub(crate) fn create(&self, env: &Env) -> Result<(), SetupError> {
        let created = env.disk.create_dir_all(&self.0);
        let synced = created.and_then(|()| env.disk.sync_dir(self.0.parent().unwrap_or(&self.0)));
        synced.map_err(because(format!("cannot create {}", self.0.display())))
    }
}

/// Writes a file unless it has this content. So a node also starts on a full disk.
pub(crate) fn update(
    env: &Env,
    path: &Path,
    content: &[u8],
    is_secret: bool,
) -> Result<(), SetupError> {
    let written = match env.disk.read(path, content.len() as u64) {
        Ok(found) if found == content => Ok(()),
        _ if is_secret => env.disk.replace_secret(path, content),
        _ => env.disk.replace(path, content),
    };
    written.map_err(because(format!("cannot write {}", path.display())))
}

/// A certificate authority with its key.
#[derive(Debug)]
pub struct Authority {
    /// The key and the certificate.
    pub(crate) pem: Secret,
    pub(crate) certificate: CertificateDer<'static>,
    key: KeyPair,
}

impl Authority {
    /// A new authority.
    pub fn create(env: &Env) -> Result<Authority, SetupError> {
        let key = KeyPair::generate().map_err(because("cannot create a key"))?;
        let certificate =
            own_parameters(env, &key).self_signed(&key).map_err(because("cannot sign"))?;
        Authority::read(env, &Store::Text(Secret::new(key.serialize_pem() + &certificate.pem())))
    }

    /// The authority in a folder, if there is one.
    pub fn load(env: &Env, folder: &Folder) -> Result<Option<Authority>, SetupError> {
        // A new authority in place of a lost one would lock out every client.
        let is_used = env.disk.exists(&folder.authority()) || env.disk.exists(&folder.trusted());
        is_used
            .then(|| Authority::read(env, &Store::File(folder.authority(), Secret::default())))
            .transpose()
    }

    pub(crate) fn read(env: &Env, store: &Store) -> Result<Authority, SetupError> {
        let Contents { key, certificates } = Contents::load(env, store, &Secret::default())?;
        let key = key.and_then(|key| KeyPair::try_from(&key).ok());
        let Some((key, certificate)) = key.zip(certificates.into_iter().next()) else {
            return Err(SetupError(format!(
                "{} has no key; copy it from another node",
                store::name(store)
            )));
        };
        Ok(Authority { pem: store::read(env, store)?, certificate, key })
    }

    /// The authority's certificate.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        let unix = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        pem::encode_config(&pem::Pem::new("CERTIFICATE", self.certificate.to_vec()), unix)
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
        let issuer = Issuer::new(own_parameters(env, &self.key), &self.key);
        let certificate = wanted.signed_by(&key, &issuer).map_err(because("cannot sign"))?;
        Ok(Secret::new(key.serialize_pem() + &certificate.pem() + &self.certificate_pem()))
    }

    /// Gives the node of a folder a new key and certificate.
    pub fn renew(&self, env: &Env, folder: &Folder, hosts: &[String]) -> Result<(), SetupError> {
        update(env, &folder.node(), self.issue_for_node(env, hosts)?.expose(), true)
    }

    /// Renews the node's certificate if it is missing, lacks a host or expires soon. It keeps its other hosts.
    pub(crate) fn renew_if_due(
        &self,
        env: &Env,
        folder: &Folder,
        hosts: &[String],
    ) -> Result<(), SetupError> {
        let found =
            Certificate::in_file(env, &folder.node(), &Secret::default()).unwrap_or_default();
        let issuer = Certificate::parse(&self.certificate)?.subject;
        let Some(own) = found.first().filter(|own| own.issuer == issuer) else {
            return self.renew(env, folder, hosts);
        };

        let missing: Vec<String> =
            hosts.iter().filter(|host| !own.hosts.contains(host)).cloned().collect();
        if missing.is_empty() && own.expires_ms - env.clock.wall_ms() > EXPIRY_NOTICE_MS {
            return Ok(());
        }
        self.renew(env, folder, &[missing, own.hosts.clone()].concat())
    }

    pub(crate) fn save(&self, env: &Env, folder: &Folder) -> Result<(), SetupError> {
        update(env, &folder.authority(), self.pem.expose(), true)?;
        update(env, &folder.trusted(), self.certificate_pem().as_bytes(), false)
    }

    /// A signature that only a holder of the key can make or check.
    pub(crate) fn seal(&self, message: &[u8]) -> Secret {
        Hash::Sha256.sign(&Secret::new(self.key.serialized_der()), message)
    }
}

/// The name follows from the key, so that two clusters differ in a truststore.
fn own_parameters(env: &Env, key: &KeyPair) -> CertificateParams {
    let id = key.public_key_raw().last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    let mut own = parameters(env, &format!("Walser CA {id:08x}"), AUTHORITY_DAYS);
    own.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    own.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    own
}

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

//! Reads keys and certificates from PEM and PKCS#12. The content tells the format.

use std::path::Path;

use access::Secret;
use config::KeyStoreSource;
use env::Env;
use p12_keystore::{KeyStore, KeyStoreEntry, Pkcs12ImportPolicy};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::{SetupError, with_context};
use crate::limits::STORE_BYTES_MAX;

/// The key and the certificates in a keystore or truststore.
#[derive(Debug, Default)]
pub(crate) struct StoreContents {
    pub(crate) key: Option<PrivateKeyDer<'static>>,
    /// Never empty. The key's own certificate comes first.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

impl StoreContents {
    /// Reads a keystore or truststore in PEM, DER or PKCS#12, and detects the format from its
    /// content. Fails if it has no certificate.
    pub(crate) fn load(
        env: &Env,
        store: &KeyStoreSource,
        key_password: &Secret,
    ) -> Result<StoreContents, SetupError> {
        let bytes = read(env, store)?;
        let contents = match (store, bytes.expose()) {
            (_, [0xfe, 0xed, 0xfe, 0xed, ..]) => Err(
                "it is a JKS file; convert it with keytool -importkeystore -deststoretype pkcs12"
                    .to_owned(),
            ),
            (_, der) if x509_parser::parse_x509_certificate(der).is_ok() => Ok(StoreContents {
                key: None,
                certificates: vec![der.to_vec().into()],
            }),
            // PKCS#12 begins with an ASN.1 sequence whose length is in the long or the indefinite
            // form.
            (KeyStoreSource::File(_, password), der @ [0x30, 0x80..=0x84, ..]) => {
                StoreContents::from_pkcs12(der, password)
            }
            (_, text) => StoreContents::from_pem(text, key_password),
        };

        let contents = contents.map_err(with_context(format!("cannot use {}", name(store))))?;
        if contents.certificates.is_empty() {
            return Err(SetupError(format!(
                "{} has no certificate in PEM or PKCS#12",
                name(store)
            )));
        }
        Ok(contents)
    }

    /// Parses the certificates and the private key in PEM text. `password` decrypts an encrypted
    /// key.
    fn from_pem(text: &[u8], password: &Secret) -> Result<StoreContents, String> {
        // Without the zero bytes, PEM in UTF-16 is ASCII.
        let text: Vec<u8> = text.iter().copied().filter(|byte| *byte != 0).collect();
        let mut contents = StoreContents::default();
        // The library's message may quote the key.
        for block in pem::parse_many(text).map_err(|_| "its PEM text is damaged")? {
            let der = block.contents().to_vec();
            match block.tag() {
                _ if block.headers().get("DEK-Info").is_some() => {
                    return Err(OLD_ENCRYPTION_ERROR.to_owned());
                }
                "CERTIFICATE" => contents.certificates.push(der.into()),
                "PRIVATE KEY" => contents.key = Some(PrivateKeyDer::Pkcs8(der.into())),
                "RSA PRIVATE KEY" => contents.key = Some(PrivateKeyDer::Pkcs1(der.into())),
                "EC PRIVATE KEY" => contents.key = Some(PrivateKeyDer::Sec1(der.into())),
                "ENCRYPTED PRIVATE KEY" => contents.key = Some(decrypt(&der, password)?),
                _ => {}
            }
        }
        Ok(contents)
    }

    /// Parses a PKCS#12 file. The key's certificate chain comes before the trusted certificates.
    fn from_pkcs12(der: &[u8], password: &Secret) -> Result<StoreContents, String> {
        let store = KeyStore::from_pkcs12(der, password.expose_text(), Pkcs12ImportPolicy::Relaxed)
            .map_err(|error| format!("its password is wrong, or it is damaged ({error})"))?;
        let key_chain = store.private_key_chain().map(|(_, chain)| chain);
        let trusted = store.entries().filter_map(|(_, entry)| match entry {
            KeyStoreEntry::Certificate(certificate) => Some(certificate),
            KeyStoreEntry::PrivateKeyChain(_) | KeyStoreEntry::Secret(_) => None,
        });
        let all = key_chain
            .iter()
            .flat_map(|chain| chain.certs())
            .chain(trusted);
        let mut certificates: Vec<CertificateDer<'_>> = all
            .map(|certificate| certificate.as_der().to_vec().into())
            .collect();
        certificates.dedup();
        let key = key_chain.map(|chain| PrivateKeyDer::Pkcs8(chain.key().as_der().to_vec().into()));
        Ok(StoreContents { key, certificates })
    }
}

const OLD_ENCRYPTION_ERROR: &str =
    "its key has an old kind of encryption; convert it with openssl pkcs8 -topk8 -v2 aes256";

fn decrypt(der: &[u8], password: &Secret) -> Result<PrivateKeyDer<'static>, &'static str> {
    let encrypted =
        pkcs8::EncryptedPrivateKeyInfoRef::try_from(der).map_err(|_| OLD_ENCRYPTION_ERROR)?;
    let key = encrypted
        .decrypt(password.expose())
        .map_err(|_| "its key is encrypted, and ssl.key.password does not open it")?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}

/// Reads the bytes of a keystore or truststore. A directory stands for its files `tls.key` and
/// `tls.crt`, which is how Kubernetes mounts a TLS secret.
pub(crate) fn read(env: &Env, store: &KeyStoreSource) -> Result<Secret, SetupError> {
    match store {
        KeyStoreSource::Text(text) => Ok(text.clone()),
        KeyStoreSource::File(path, _) if env.disk.exists(&path.join("tls.crt")) => {
            let key = read_file(env, &path.join("tls.key"))?;
            let certificates = read_file(env, &path.join("tls.crt"))?;
            Ok(Secret::new(
                [key.expose(), b"\n", certificates.expose()].concat(),
            ))
        }
        KeyStoreSource::File(path, _) => read_file(env, path),
    }
}

fn read_file(env: &Env, path: &Path) -> Result<Secret, SetupError> {
    let bytes = env.disk.read(path, STORE_BYTES_MAX);
    bytes
        .map(Secret::new)
        .map_err(with_context(format!("cannot read {}", path.display())))
}

/// The store's name for messages.
pub(crate) fn name(store: &KeyStoreSource) -> String {
    match store {
        KeyStoreSource::File(path, _) => path.display().to_string(),
        KeyStoreSource::Text(_) => "the PEM text in the settings".to_owned(),
    }
}

//! Signs certificates with any key that rustls reads. rcgen itself reads only PKCS#8, and Helm and
//! cert-manager write older forms.

use rcgen::{PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::{SetupError, with_context};
use crate::tls;

/// The schemes of rustls, each with the same algorithm in rcgen.
static SCHEMES: [(SignatureScheme, &SignatureAlgorithm); 4] = [
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        &rcgen::PKCS_ECDSA_P384_SHA384,
    ),
    (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
];

/// The key of an authority, in the form that rcgen needs.
pub(super) struct Signer {
    signer: Box<dyn rustls::sign::Signer>,
    algorithm: &'static SignatureAlgorithm,
    public_key: Vec<u8>,
}

impl Signer {
    /// Prepares a CA's key for signing. Fails unless the certificate belongs to the key, and may
    /// sign certificates for any name.
    pub(super) fn new(
        key: PrivateKeyDer<'static>,
        certificate: &CertificateDer<'_>,
    ) -> Result<Signer, SetupError> {
        let key = tls::provider().key_provider.load_private_key(key);
        let key = key.map_err(with_context("its key is unusable"))?;
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(with_context("a certificate is malformed"))?;
        if key.public_key().as_deref() != Some(parsed.public_key().raw) {
            return Err(SetupError(
                "its first certificate does not belong to its key".to_owned(),
            ));
        }

        // rustls would accept what such an authority issues, but OpenSSL and Java would not.
        let may_sign = parsed
            .key_usage()
            .is_ok_and(|usage| usage.is_none_or(|extension| extension.value.key_cert_sign()));
        if !may_sign {
            return Err(SetupError("its key usage lacks keyCertSign".to_owned()));
        }
        if !matches!(parsed.name_constraints(), Ok(None)) {
            return Err(SetupError(
                "it has name constraints, which nodes cannot meet".to_owned(),
            ));
        }

        for (scheme, algorithm) in SCHEMES {
            if let Some(signer) = key.choose_scheme(&[scheme]) {
                let public_key = parsed.public_key().subject_public_key.data.to_vec();
                return Ok(Signer {
                    signer,
                    algorithm,
                    public_key,
                });
            }
        }
        Err(SetupError(
            "its key is not one of RSA, P-256, P-384 or Ed25519".to_owned(),
        ))
    }
}

impl PublicKeyData for Signer {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer
            .sign(message)
            .map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, GeneralSubtree, KeyPair, KeyUsagePurpose, NameConstraints};

    use super::*;

    fn refusal(change: impl FnOnce(&mut CertificateParams)) -> Option<String> {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::default();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        change(&mut parameters);

        let certificate = parameters.self_signed(&key).unwrap();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        Signer::new(key, certificate.der())
            .err()
            .map(|error| error.to_string())
    }

    #[test]
    fn an_authority_has_to_sign_for_any_name() {
        assert_eq!(refusal(|_| {}), None);

        let unfit = refusal(|params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature]);
        assert!(unfit.unwrap().contains("keyCertSign"));

        let constraints = NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example".to_owned())],
            excluded_subtrees: Vec::new(),
        };
        assert!(
            refusal(|params| params.name_constraints = Some(constraints))
                .unwrap()
                .contains("constraints")
        );
    }
}

//! How the client logs in; `compat/clients/kafka/adapters/login.py` describes the variables.

use std::env::var;
use std::error::Error;

use rskafka::client::{ClientBuilder, Credentials, SaslConfig};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

pub fn add(client: ClientBuilder) -> Result<ClientBuilder, Box<dyn Error>> {
    let Ok(authority) = var("COMPAT_CA") else { return Ok(client) };
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority)?)?;
    let tls = ClientConfig::builder().with_root_certificates(roots);
    if let Ok(own) = var("COMPAT_CERT") {
        let chain = vec![CertificateDer::from_pem_file(&own)?];
        let tls = tls.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(&own)?)?;
        return Ok(client.tls_config(tls.into()));
    }
    let credentials = Credentials::new(var("COMPAT_USER")?, var("COMPAT_PASSWORD")?);
    let client = client.tls_config(tls.with_no_client_auth().into());
    Ok(client.sasl_config(SaslConfig::ScramSha512(credentials)))
}

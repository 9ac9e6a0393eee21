//! TLS in a client's file, for the broker or for the schema registry.

use std::path::Path;

use broker::access::Secret;
use broker::config::{KeyStoreSource, TlsSettings};
use broker::security::limits::STORE_BYTES_MAX;
use env::Env;

use super::error::ClientSettingsError;
use super::file::ClientFile;

/// Reads the TLS settings from the `ssl.*` keys that begin with `prefix`, and loads the client's
/// PEM key and certificate.
pub(super) fn read_settings(
    env: &Env,
    file: &ClientFile,
    prefix: &str,
) -> Result<TlsSettings, ClientSettingsError> {
    let get = |key: &str| file.get_raw(&format!("{prefix}{key}")).map(str::to_owned);
    let mut tls = TlsSettings::read(get);
    tls.ignores_host |= get("ssl.endpoint.identification.algorithm")
        .is_some_and(|algorithm| algorithm.eq_ignore_ascii_case("none"));

    // librdkafka has a file for the certificate and one for the key.
    let mut pem = Vec::new();
    for (path_key, text_key) in [
        ("ssl.key.location", "ssl.keystore.key"),
        ("ssl.certificate.location", "ssl.keystore.certificate.chain"),
    ] {
        let text = match get(path_key).filter(|path| !path.is_empty()) {
            Some(path) => env
                .disk
                .read(Path::new(&path), STORE_BYTES_MAX)
                .map_err(|error| file.error(format_args!("cannot read {path}: {error}")))?,
            None => get(text_key).unwrap_or_default().into_bytes(),
        };
        pem.extend(text);
        pem.push(b'\n');
    }
    // An explicit key store takes precedence over the PEM settings.
    if !pem.trim_ascii().is_empty()
        && file
            .get(&format!("{prefix}ssl.keystore.location"))
            .is_none()
    {
        tls.keystore = Some(KeyStoreSource::Text(Secret::new(pem)));
    }
    Ok(tls)
}

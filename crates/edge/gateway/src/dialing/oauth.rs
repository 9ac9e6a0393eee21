//! The login with OAUTHBEARER, in the settings of Kafka's Java client, of Strimzi's handler, or of
//! librdkafka.

use std::sync::Arc;

use broker::access::Secret;
use broker::access::scram::Mechanism;
use broker::config::{KeyStoreSource, TlsSettings};
use broker::security::{OauthClient, TokenEndpoint, TokenError};
use client::{ClientError, Login, PendingToken, TokenSource};
use env::Env;

use super::error::ClientSettingsError;
use super::file::ClientFile;

const TOKEN_URL_KEY: &str = "sasl.oauthbearer.token.endpoint.url";

#[derive(Debug)]
struct Endpoint(TokenEndpoint);

impl TokenSource for Endpoint {
    fn token(&self) -> PendingToken<'_> {
        Box::pin(async {
            let token = self.0.token().await;
            token.map_err(|TokenError { reason, is_refused }| ClientError::NoToken {
                reason,
                is_refused,
            })
        })
    }
}

/// Builds the credentials for OAUTHBEARER. If the file names no token endpoint, its access token or
/// else `password` is the token.
pub(super) fn oauth_credentials(
    env: &Env,
    file: &ClientFile,
    user: String,
    password: Option<Secret>,
) -> Result<Login, ClientSettingsError> {
    let mut login = Login {
        mechanism: Mechanism::OauthBearer,
        user,
        password: Secret::default(),
        is_delegation_token: false,
        token_source: None,
        extensions: sasl_extensions(file),
    };
    let Some(url) = property_or_jaas_option(file, TOKEN_URL_KEY, &["oauth.token.endpoint.uri"])
    else {
        let token = file
            .jaas_option("oauth.access.token")
            .map(Secret::new)
            .or(password);
        login.password = token.ok_or_else(|| {
            file.error(format_args!(
                "OAUTHBEARER needs {TOKEN_URL_KEY}, or a token as the password"
            ))
        })?;
        return Ok(login);
    };

    // A `file:` URL names a file that holds the token, so it needs no client credentials.
    let client = if url.starts_with("file:") {
        OauthClient::default()
    } else {
        read_oauth_client(file)?
    };
    if login.user.is_empty() {
        login.user.clone_from(&client.id);
    }
    let endpoint = TokenEndpoint::new(env, &url, client)
        .map_err(|error| file.error(format_args!("{TOKEN_URL_KEY}: {error}")))?;
    login.token_source = Some(Arc::new(Endpoint(endpoint)));
    Ok(login)
}

/// The value of a key, or else of one of these options in `sasl.jaas.config`.
fn property_or_jaas_option(file: &ClientFile, key: &str, options: &[&str]) -> Option<String> {
    file.get(key)
        .map(str::to_owned)
        .or_else(|| options.iter().find_map(|name| file.jaas_option(name)))
}

/// Reads the OAuth client's id, secret, scope and TLS settings for the token endpoint.
fn read_oauth_client(file: &ClientFile) -> Result<OauthClient, ClientSettingsError> {
    let id = property_or_jaas_option(
        file,
        "sasl.oauthbearer.client.credentials.client.id",
        &["clientId", "oauth.client.id"],
    );
    let secret = property_or_jaas_option(
        file,
        "sasl.oauthbearer.client.credentials.client.secret",
        &["clientSecret", "oauth.client.secret"],
    );
    let (id, secret) = id.zip(secret).ok_or_else(|| {
        file.error(format_args!(
            "{TOKEN_URL_KEY} needs sasl.oauthbearer.client.id and sasl.oauthbearer.client.secret"
        ))
    })?;

    // Strimzi's handler has its TLS settings among the JAAS options, with the prefix `oauth.`.
    let mut tls = TlsSettings::read(|key| {
        file.jaas_option(key)
            .or_else(|| file.jaas_option(&format!("oauth.{key}")))
    });
    // `probe` is librdkafka's word for the certificate authorities of the operating system.
    if let Some(path) = file
        .get("https.ca.location")
        .filter(|path| *path != "probe")
    {
        tls.truststore = Some(KeyStoreSource::File(path.into(), Secret::default()));
    }
    if let Some(pem) = file.get("https.ca.pem") {
        tls.truststore = Some(KeyStoreSource::Text(Secret::new(pem)));
    }

    Ok(OauthClient {
        id,
        secret: Secret::new(secret),
        scope: property_or_jaas_option(file, "sasl.oauthbearer.scope", &["scope", "oauth.scope"]),
        url_encodes_credentials: file
            .get("sasl.oauthbearer.header.urlencode")
            .is_some_and(|value| value.eq_ignore_ascii_case("true")),
        tls,
    })
}

/// Collects the SASL extensions, as names and values, from the JAAS options and from
/// `sasl.oauthbearer.extensions`.
fn sasl_extensions(file: &ClientFile) -> Vec<(String, String)> {
    let mut extensions = Vec::new();
    for (option, value) in file.jaas_options() {
        let name = ["extension_", "oauth.sasl.extension."]
            .iter()
            .find_map(|prefix| option.strip_prefix(prefix));
        extensions.extend(name.map(|name| (name.to_owned(), value.expose_text().to_owned())));
    }

    let configured_pairs = file
        .get("sasl.oauthbearer.extensions")
        .unwrap_or_default()
        .split(',');
    for (name, value) in configured_pairs.filter_map(|item| item.split_once('=')) {
        extensions.push((name.trim().to_owned(), value.trim().to_owned()));
    }
    extensions
}

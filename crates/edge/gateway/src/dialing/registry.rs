//! The schema registry that a client's file names, in the keys of Confluent's serializers.

use broker::access::Secret;
use broker::config::TlsSettings;
use env::Env;

use super::error::ClientSettingsError;
use super::file::ClientFile;
use super::keys::{REGISTRY_PREFIX, Server};
use super::tls;

const BASIC_SOURCE: &str = "schema.registry.basic.auth.credentials.source";
const BEARER_SOURCE: &str = "schema.registry.bearer.auth.credentials.source";

/// How to reach a schema registry.
#[derive(Debug, Default)]
pub struct RegistryAccess {
    /// Its URL, perhaps with credentials.
    pub url: String,
    /// The user.
    pub user: Option<String>,
    /// Its password.
    pub password: Option<Secret>,
    /// The bearer token, which is used if there is no user.
    pub token: Option<Secret>,
    /// The trusted certificate authorities, and the client's certificate.
    pub tls: TlsSettings,
}

impl ClientFile {
    /// The URL of the schema registry. If the file lists several, returns the first.
    #[must_use]
    pub fn registry_url(&self) -> Option<&str> {
        self.get("schema.registry.url")?.split(',').next()
    }

    /// Reads the URL, credentials and TLS files for the schema registry. `None` if the file names
    /// no registry.
    pub fn registry(&self, env: &Env) -> Result<Option<RegistryAccess>, ClientSettingsError> {
        let Some(url) = self.registry_url() else {
            return Ok(None);
        };
        if self
            .get(BEARER_SOURCE)
            .is_some_and(|source| !source.eq_ignore_ascii_case("STATIC_TOKEN"))
        {
            return Err(self.unsupported_value_error(BEARER_SOURCE, "only STATIC_TOKEN"));
        }
        self.check_keys(Server::Registry)?;

        let (user, password) = match self
            .get(BASIC_SOURCE)
            .map(str::to_ascii_uppercase)
            .as_deref()
        {
            Some("SASL_INHERIT") => (self.user(), self.password()),
            Some("USER_INFO" | "URL") | None => {
                let user_info = self.get("schema.registry.basic.auth.user.info");
                let user_info =
                    user_info.map(|user_info| user_info.split_once(':').unwrap_or((user_info, "")));
                user_info
                    .map(|(user, password)| (user.to_owned(), Secret::new(password)))
                    .unzip()
            }
            Some(_) => {
                return Err(
                    self.unsupported_value_error(BASIC_SOURCE, "URL, USER_INFO and SASL_INHERIT")
                );
            }
        };
        Ok(Some(RegistryAccess {
            url: url.to_owned(),
            user,
            password,
            token: self
                .get("schema.registry.bearer.auth.token")
                .map(Secret::new),
            tls: tls::read_settings(env, self, REGISTRY_PREFIX)?,
        }))
    }
}

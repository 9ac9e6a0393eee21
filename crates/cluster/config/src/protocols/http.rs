//! Typed settings of the HTTP front end.

pub(crate) mod keys;

use crate::broker::BrokerConfig;
use crate::list;
use crate::reader::SettingsReader;

/// The `http.*` settings.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// `http.listeners`
    pub listeners: Vec<String>,
    /// Whether nobody has set `http.listeners`.
    pub has_default_listener: bool,
    /// `http.allowed.origins`, in lower case and without a final slash.
    pub allowed_origins: Vec<String>,
    /// `http.path.prefix`: empty, or with a slash at its start and none at its end.
    pub path_prefix: String,
    /// `http.console.dir`
    pub console_dir: Option<String>,
    /// `http.write.timeout.ms`
    pub write_timeout_ms: u64,
}

impl BrokerConfig {
    /// Reads the `http.*` settings, and normalizes their URLs and the path prefix.
    #[must_use]
    pub fn http(&self) -> HttpConfig {
        let reader = SettingsReader {
            settings: self.settings(),
        };
        let text = |name| reader.text(name).unwrap_or_default();
        let urls = |name| {
            list::items(&text(name))
                .map(|url| url.trim_end_matches('/').to_ascii_lowercase())
                .collect()
        };
        let prefix = text("http.path.prefix");
        HttpConfig {
            listeners: urls("http.listeners"),
            has_default_listener: self.settings().explicit("http.listeners").is_empty(),
            allowed_origins: urls("http.allowed.origins"),
            path_prefix: prefix
                .split('/')
                .filter(|segment| !segment.is_empty())
                .flat_map(|segment| ["/", segment])
                .collect(),
            console_dir: reader.text("http.console.dir"),
            write_timeout_ms: reader.parsed("http.write.timeout.ms"),
        }
    }
}

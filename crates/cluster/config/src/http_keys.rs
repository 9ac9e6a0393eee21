//! The settings of the HTTP front end and of the log's format.

use super::broker::{BrokerConfig, Reader};
use super::key::ConfigKey;
use super::key::Valid::{Any, Directory, OneOf, Range};
use super::key::ValueType::{Int, List, String as Text};
use super::value;

const NO_HTTP: &str = "Kafka serves no HTTP";

pub(crate) const HTTP_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("http.allowed.origins", List, Some(""), Any, "Origins such as https://app.example.com whose web pages may use the HTTP API. A broker without a login also answers to their host names.").not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.console.dir", Text, None, Directory, "Serves the console's files from this directory instead of the embedded ones, for work on the console.").low().not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.listeners", List, Some("127.0.0.1:9644"), Any, "Where the console, the HTTP API and the metrics are served: HOST:PORT or https://HOST:PORT. If the default port is taken, the next free one is used. Empty turns HTTP off.").high().not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.path.prefix", Text, Some(""), Any, "A path such as /walser below which everything is served. A proxy that removes its prefix needs none.").not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.write.timeout.ms", Int, Some("30000"), Range(100, i32::MAX as i64), "An HTTP client that reads nothing of its answer for this long is disconnected.").low().not_in_kafka(NO_HTTP),
    ConfigKey::broker("logging.format", Text, Some("text"), OneOf(&["text", "json"]), "The format of the lines on standard error.").not_in_kafka("Kafka configures this in log4j"),
];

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
    /// The settings of the HTTP front end.
    #[must_use]
    pub fn http(&self) -> HttpConfig {
        let read = Reader { settings: self.settings() };
        let text = |name| read.text(name).unwrap_or_default();
        let urls = |name| {
            value::items(&text(name))
                .map(|it| it.trim_end_matches('/').to_ascii_lowercase())
                .collect()
        };
        let prefix = text("http.path.prefix");
        HttpConfig {
            listeners: urls("http.listeners"),
            has_default_listener: self.settings().explicit("http.listeners").is_empty(),
            allowed_origins: urls("http.allowed.origins"),
            path_prefix: prefix
                .split('/')
                .filter(|it| !it.is_empty())
                .flat_map(|it| ["/", it])
                .collect(),
            console_dir: read.text("http.console.dir"),
            write_timeout_ms: read.parsed("http.write.timeout.ms"),
        }
    }

    /// Whether `logging.format` is `json`.
    #[must_use]
    pub fn logs_json(&self) -> bool {
        Reader { settings: self.settings() }.text("logging.format").as_deref() == Some("json")
    }
}

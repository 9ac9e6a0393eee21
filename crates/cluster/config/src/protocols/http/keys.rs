//! The settings of the HTTP front end.

use crate::key::ConfigKey;
use crate::key::ValidValues::{Any, Directory, Range};
use crate::key::ValueType::{Int, List, String as Text};

const NO_HTTP: &str = "Kafka serves no HTTP";

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("http.allowed.origins", List, Some(""), Any, "The origins, such as https://app.example.com, whose web pages may use the HTTP API (CORS). A broker without authentication also accepts requests addressed to the host names of these origins.").not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.console.dir", Text, None, Directory, "Serves the console's files from this directory instead of the embedded files, for developing the console.").low().not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.listeners", List, Some("127.0.0.1:9644"), Any, "Where the console, the HTTP API and the metrics are served: HOST:PORT or https://HOST:PORT. If the default port is taken, the next free one is used. Empty turns HTTP off.").high().not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.path.prefix", Text, Some(""), Any, "A path prefix, such as /walser, for all HTTP routes. Not needed behind a proxy that strips its own prefix.").not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.write.timeout.ms", Int, Some("30000"), Range(100, i32::MAX as i64), "The broker disconnects an HTTP client that reads none of its response for this long.").low().not_in_kafka(NO_HTTP),
];

//! The settings of the HTTP front end.

use crate::key::ConfigKey;
use crate::key::Valid::{Any, Directory, Range};
use crate::key::ValueType::{Int, List, String as Text};

const NO_HTTP: &str = "Kafka serves no HTTP";

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("http.allowed.origins", List, Some(""), Any, "Origins such as https://app.example.com whose web pages may use the HTTP API. A broker without a login also answers to their host names.").not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.console.dir", Text, None, Directory, "Serves the console's files from this directory instead of the embedded ones, for work on the console.").low().not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.listeners", List, Some("127.0.0.1:9644"), Any, "Where the console, the HTTP API and the metrics are served: HOST:PORT or https://HOST:PORT. If the default port is taken, the next free one is used. Empty turns HTTP off.").high().not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.path.prefix", Text, Some(""), Any, "A path such as /walser below which everything is served. A proxy that removes its prefix needs none.").not_in_kafka(NO_HTTP),
    ConfigKey::broker("http.write.timeout.ms", Int, Some("30000"), Range(100, i32::MAX as i64), "An HTTP client that reads nothing of its answer for this long is disconnected.").low().not_in_kafka(NO_HTTP),
];

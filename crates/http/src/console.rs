//! Serves the files of the console. They are built from `console/` and committed, so cargo needs no
//! Node.

use std::hash::{DefaultHasher, Hasher};
use std::path::Path;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use crate::call::AppState;
use crate::error::Code;
use crate::response::{header_text, response_with_type, set_header};

/// A file in `http.console.dir` may include its source map.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A file that the binary carries.
pub struct StaticFile {
    name: &'static str,
    media_type: &'static str,
    content: &'static [u8],
}

macro_rules! embed {
    ($name:literal, $media:literal) => {
        StaticFile {
            name: $name,
            media_type: $media,
            content: include_bytes!(concat!("../console/dist/", $name)),
        }
    };
}

pub(crate) static FILES: [StaticFile; 4] = [
    embed!("index.html", "text/html; charset=utf-8"),
    embed!("app.js", "text/javascript; charset=utf-8"),
    embed!("app.css", "text/css; charset=utf-8"),
    embed!("icon.svg", "image/svg+xml"),
];

/// The web components for the pages of applications.
pub static WIDGET: StaticFile = embed!("widget.js", "text/javascript; charset=utf-8");

impl StaticFile {
    pub(crate) fn path(&self) -> &'static str {
        self.name.trim_end_matches("index.html")
    }

    /// Responds with this file: the embedded one, or that in `http.console.dir` if that is set.
    /// Responds with 304 if the client's ETag matches.
    pub fn serve(&self, app: &AppState, headers: &HeaderMap) -> Response {
        let read = |dir| {
            app.gateway
                .env()
                .disk
                .read(&Path::new(dir).join(self.name), FILE_BYTES_MAX)
        };
        let content = match app.config.console_dir.as_ref().map(read) {
            None => Bytes::from_static(self.content),
            Some(Ok(content)) => content.into(),
            Some(Err(error)) => {
                return Code::NotFound
                    .with_message(format!("{} in http.console.dir: {error}", self.name))
                    .respond();
            }
        };

        let mut hash = DefaultHasher::new();
        hash.write(&content);
        let etag = format!("\"{:x}\"", hash.finish());
        let mut response = match header_text(headers, "if-none-match") {
            Some(client_etags) if client_etags.contains(&etag) => {
                StatusCode::NOT_MODIFIED.into_response()
            }
            _ => response_with_type(self.media_type, content.into()),
        };
        set_header(&mut response, "etag", &etag);
        response
    }
}

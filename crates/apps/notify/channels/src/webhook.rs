//! Posts a notice as Standard Webhooks describes it.
//!
//! Connections are reused. If a reused one fails, the attempt repeats its request on a new one.
//! That is safe, because the receiver sees the same id.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use env::Env;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode, Uri};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use ring::hmac;
use security::web::{self, Connection};
use serde_json::{Map, Value, json};

use crate::limits::{ANSWER_BYTES_MAX, IDLE_MAX, KEY_BYTES, KEYS_MAX, LINGER, RETRY_AFTER_MAX};
use crate::notice::Notice;
use crate::outcome::{AttemptOutcome, Verdict, root_cause};
use crate::profile::KindDefaults;
use crate::table::{ChannelTable, HTTP_SCHEMES};

pub(crate) struct Webhook {
    env: Env,
    url: Uri,
    keys: Vec<hmac::Key>,
    /// Connections with the monotonic time of their last use, the newest last.
    idle: Mutex<Vec<(Connection, Duration)>>,
    idle_max: usize,
}

impl Webhook {
    pub(crate) const DEFAULTS: KindDefaults = KindDefaults {
        keys: &["secrets"],
        parallel: 16,
        timeout: "15s",
        retries: &["5s", "5m", "30m", "2h", "5h", "10h", "10h"],
    };

    /// Builds a webhook channel from its settings: the URL and the signing secrets. It keeps up to
    /// `parallel` idle connections.
    pub(crate) fn from_table(table: &ChannelTable<'_>, parallel: usize) -> Result<Webhook, String> {
        let url = table.url("url", HTTP_SCHEMES, "the URL that receives the notices")?;
        let secrets = table
            .string_list("secrets")?
            .filter(|secrets| (1..=KEYS_MAX).contains(&secrets.len()));
        let keys = secrets.and_then(|secrets| secrets.into_iter().map(parse_secret).collect()).ok_or_else(|| {
            format!(
                "secrets must list one or two texts, each whsec_ and the base64 of {} to {} bytes; \
                 `openssl rand -base64 32` makes the second part",
                KEY_BYTES.start(),
                KEY_BYTES.end()
            )
        })?;
        let env = table.client_env(url.scheme_str() == Some("https"))?;
        Ok(Webhook {
            env,
            url,
            keys,
            idle: Mutex::default(),
            idle_max: parallel,
        })
    }

    /// Posts a notice once. `Err` is an attempt that ended before a response. Once the status has
    /// arrived, its outcome is stored in `on_timeout`, which the caller uses if the rest takes too
    /// long.
    pub(crate) async fn attempt(
        &self,
        notice: &Notice,
        on_timeout: &mut AttemptOutcome,
    ) -> Result<AttemptOutcome, AttemptOutcome> {
        let (connection, response) = self.post(notice).await?;
        let outcome = self.classify_response(&response);
        // The status decides. The body is read only to free the connection.
        on_timeout.clone_from(&outcome);
        if let Some(Ok(_)) =
            env::clock::timeout(LINGER, web::read_body(response, ANSWER_BYTES_MAX)).await
        {
            let mut idle = self.idle.lock();
            if idle.len() < self.idle_max {
                idle.push((connection, self.env.clock.monotonic()));
            }
        }
        Ok(outcome)
    }

    /// Signs and posts a notice as Standard Webhooks describes it, on an idle connection if one
    /// works, or else on a new one. Posting twice is safe, because the receiver sees the same id.
    async fn post(
        &self,
        notice: &Notice,
    ) -> Result<(Connection, Response<Incoming>), AttemptOutcome> {
        let id = format!("msg_{}", notice.id);
        let timestamp = (self.env.clock.wall_ms() / 1_000).to_string();
        let body = json_body(notice);
        let signatures = sign(&self.keys, &id, &timestamp, &body);
        let headers = [
            ("content-type", "application/json"),
            ("webhook-id", &id),
            ("webhook-timestamp", &timestamp),
            ("webhook-signature", &signatures),
        ];

        let body = Bytes::from(body);
        if let Some(mut connection) = self.take_idle()
            && let Ok(response) = connection
                .send(Method::POST, &self.url, &headers, body.clone())
                .await
        {
            return Ok((connection, response));
        }

        let connection = Connection::open(&self.env, &self.url).await;
        let mut connection = connection.map_err(|error| {
            AttemptOutcome::retry(format!("cannot connect: {}", root_cause(&*error)))
        })?;
        let response = connection
            .send(Method::POST, &self.url, &headers, body)
            .await;
        let response = response.map_err(|error| {
            AttemptOutcome::retry(format!("no answer: {}", root_cause(&*error)))
        })?;
        Ok((connection, response))
    }

    fn take_idle(&self) -> Option<Connection> {
        let now = self.env.clock.monotonic();
        let mut idle = self.idle.lock();
        idle.retain(|(_, used_at)| now.saturating_sub(*used_at) < IDLE_MAX);
        idle.pop().map(|(connection, _)| connection)
    }

    /// The outcome for a response: 2xx is delivered, 410 has failed for good, and any other status
    /// is retried.
    fn classify_response(&self, response: &Response<Incoming>) -> AttemptOutcome {
        let verdict = match response.status() {
            status if status.is_success() => Verdict::Delivered,
            StatusCode::GONE => Verdict::Failed,
            _ => {
                let retry_header = response
                    .headers()
                    .get("retry-after")
                    .and_then(|header| header.to_str().ok());
                Verdict::Retry {
                    not_before: retry_header
                        .and_then(|value| parse_retry_after(value, self.env.clock.wall_ms())),
                }
            }
        };
        AttemptOutcome::new(verdict, format!("HTTP {}", response.status().as_u16()))
    }
}

fn parse_secret(secret: &str) -> Option<hmac::Key> {
    let bytes = STANDARD_NO_PAD
        .decode(secret.strip_prefix("whsec_")?.trim_end_matches('='))
        .ok()?;
    KEY_BYTES
        .contains(&bytes.len())
        .then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

/// The value of `webhook-signature`: one signature for each key.
fn sign(keys: &[hmac::Key], id: &str, timestamp: &str, body: &str) -> String {
    let signed = format!("{id}.{timestamp}.{body}");
    let one = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, signed.as_bytes())));
    keys.iter().map(one).collect::<Vec<_>>().join(" ")
}

/// The JSON body for a notice. Every attempt sends the same one.
fn json_body(notice: &Notice) -> String {
    let fields: Map<String, Value> = notice
        .data
        .iter()
        .map(|(name, value)| (name.clone(), json!(value)))
        .collect();
    let body = json!({
        "type": "notify.message",
        "timestamp": Timestamp::from_millisecond(notice.sent_ms).unwrap_or_default().to_string(),
        "data": {
            "id": notice.id,
            "app": notice.app,
            "user": notice.user,
            "template": notice.template,
            "version": notice.version,
            "item": notice.item,
            "title": notice.title,
            "text": notice.text,
            "data": fields,
            "page": notice.page,
        },
    });
    body.to_string()
}

/// The pause that a `Retry-After` header asks for, in seconds or as a date.
fn parse_retry_after(value: &str, now_ms: i64) -> Option<Duration> {
    let pause = if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        Duration::from_secs(value.parse().unwrap_or(u64::MAX))
    } else {
        let until_ms = DateTimeParser::new()
            .parse_timestamp(value)
            .ok()?
            .as_millisecond();
        Duration::from_millis(until_ms.saturating_sub(now_ms).try_into().ok()?)
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests;

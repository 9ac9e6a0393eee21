//! Sends a notice as a subscription message of a WeChat mini program.
//!
//! WeChat has no idempotency key, and each send spends a consent. So a send whose answer is lost is
//! `Unknown` and never `Retry`. Each send opens its own connection, because a reused one that is
//! dead would look like a lost answer.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::time::Duration;

use bytes::Bytes;
use env::Env;
use hyper::{Method, Uri};
use security::web::{self, Connection};
use serde_json::{Map, Value, json};

use crate::limits::{ANSWER_BYTES_MAX, TOKEN_LIFE_MAX, TOKEN_MARGIN};
use crate::notice::{Notice, is_url};
use crate::outcome::{AttemptOutcome, Verdict, redact, root_cause};
use crate::profile::KindDefaults;
use crate::table::ChannelTable;

/// The codes of a token that is wrong or has ended.
const TOKEN_ERRORS: [i64; 3] = [40001, 40014, 42001];

const DAY_MS: i64 = 86_400_000;
const CHINA_OFFSET_MS: i64 = 8 * 3_600_000;

pub(crate) struct WeChat {
    env: Env,
    base_url: String,
    app_id: String,
    secret: String,
    state: &'static str,
    lang: &'static str,
    /// Held while one attempt asks for a token, so that the others wait for that one.
    token: tokio::sync::Mutex<Option<Token>>,
}

struct Token {
    text: String,
    /// A monotonic time.
    replace_at: Duration,
}

impl WeChat {
    pub(crate) const DEFAULTS: KindDefaults = KindDefaults {
        keys: &["app_id", "secret", "state", "lang"],
        parallel: 16,
        timeout: "15s",
        retries: &["5s", "1m", "5m", "1h"],
    };

    /// Builds a WeChat channel from its settings. An error is a text for the operator.
    pub(crate) fn from_table(table: &ChannelTable<'_>) -> Result<WeChat, String> {
        let base_url = table.base_url(
            "url",
            "the URL of WeChat's API, which docs/guide/notify-channels.md names",
        )?;
        Ok(WeChat {
            app_id: table
                .required_string("app_id", "the mini program's AppID")?
                .to_owned(),
            secret: table
                .required_string("secret", "the mini program's AppSecret")?
                .to_owned(),
            state: table
                .choice("state", &["formal", "trial", "developer"])?
                .unwrap_or("formal"),
            lang: table
                .choice("lang", &["zh_CN", "zh_HK", "zh_TW", "en_US"])?
                .unwrap_or("zh_CN"),
            env: table.client_env(base_url.starts_with("https:"))?,
            base_url,
            token: None.into(),
        })
    }

    /// Sends a notification through WeChat, and once more with a new access token if WeChat rejects
    /// the token. `Err` is an attempt that ended without an error code from WeChat.
    ///
    /// The caller applies the timeout. `on_timeout` is the outcome that it then reports, and
    /// sending updates it.
    pub(crate) async fn attempt(
        &self,
        notice: &Notice,
        on_timeout: &mut AttemptOutcome,
    ) -> Result<AttemptOutcome, AttemptOutcome> {
        let body = self.json_body(notice)?;
        let token = self.access_token(None).await?;
        let (code, outcome) = self.send(&token, body.clone(), on_timeout).await?;
        if !TOKEN_ERRORS.contains(&code) {
            return Ok(outcome);
        }
        let token = self.access_token(Some(&token)).await?;
        Ok(self.send(&token, body, on_timeout).await?.1)
    }

    /// The JSON of the subscription message for a notice. Fails if its template has no id at
    /// WeChat.
    fn json_body(&self, notice: &Notice) -> Result<Bytes, AttemptOutcome> {
        let template = notice.wechat_id.as_ref();
        let template = template
            .ok_or_else(|| AttemptOutcome::new(Verdict::Failed, "the template has no wechat_id"))?;
        let fields: Map<String, Value> = notice
            .data
            .iter()
            .map(|(name, value)| (name.clone(), json!({"value": value})))
            .collect();
        let mut body = json!({
            "touser": notice.openid.as_ref().unwrap_or(&notice.user),
            "template_id": template,
            "data": fields,
            "miniprogram_state": self.state,
            "lang": self.lang,
        });

        // WeChat opens only the mini program's own pages, whose names begin without a slash.
        let page = notice
            .page
            .as_deref()
            .filter(|page| !is_url(page))
            .unwrap_or_default();
        let page = page.trim_start_matches('/');
        if !page.is_empty() {
            body["page"] = page.into();
        }
        Ok(body.to_string().into())
    }

    /// Posts a subscription message. Returns WeChat's `errcode`, and the outcome that it means.
    ///
    /// While the request is under way, `on_timeout` is `Unknown`, because WeChat may have the
    /// message.
    async fn send(
        &self,
        token: &str,
        body: Bytes,
        on_timeout: &mut AttemptOutcome,
    ) -> Result<(i64, AttemptOutcome), AttemptOutcome> {
        let encoded_token = percent_encoded(token);
        let path = format!("/cgi-bin/message/subscribe/send?access_token={encoded_token}");
        let (connection, url) = self.connect(&path).await.map_err(AttemptOutcome::retry)?;
        let unknown = |reason: &str| {
            AttemptOutcome::new(
                Verdict::Unknown,
                format!("WeChat may have the message: {reason}"),
            )
        };
        let previous_on_timeout = std::mem::replace(on_timeout, unknown("no answer in time"));
        let response = post_json(connection, &url, body)
            .await
            .map_err(|reason| unknown(&reason))?;
        let code = response["errcode"]
            .as_i64()
            .ok_or_else(|| unknown("the answer has no errcode"))?;
        *on_timeout = previous_on_timeout;
        let result = describe_response(&response, &[token, &encoded_token, &self.secret]);
        Ok((
            code,
            AttemptOutcome::new(verdict_for_errcode(code, self.env.clock.wall_ms()), result),
        ))
    }

    /// The cached WeChat access token, or a new one if that is about to expire or is the `rejected`
    /// one. The lock stays held, so that only one attempt fetches a token.
    async fn access_token(&self, rejected: Option<&str>) -> Result<String, AttemptOutcome> {
        let mut cached = self.token.lock().await;
        let now = self.env.clock.monotonic();
        cached.take_if(|token| now >= token.replace_at || Some(&*token.text) == rejected);
        if let Some(token) = &*cached {
            return Ok(token.text.clone());
        }

        let token = self
            .fetch_token(now)
            .await
            .map_err(|reason| AttemptOutcome::retry(format!("no token: {reason}")))?;
        Ok(cached.insert(token).text.clone())
    }

    /// Fetches an access token from WeChat's API, and sets the time at which to replace it, shortly
    /// before it expires.
    async fn fetch_token(&self, now: Duration) -> Result<Token, String> {
        // `force_refresh` would end the tokens of the other nodes.
        let body =
            json!({"grant_type": "client_credential", "appid": self.app_id, "secret": self.secret});
        let (connection, url) = self.connect("/cgi-bin/stable_token").await?;
        let response = post_json(connection, &url, body.to_string().into()).await?;
        let text = response["access_token"]
            .as_str()
            .filter(|text| !text.is_empty());
        let text = text
            .ok_or_else(|| describe_response(&response, &[&self.secret]))?
            .to_owned();
        let ttl = Duration::from_secs(response["expires_in"].as_u64().unwrap_or(0));
        Ok(Token {
            text,
            replace_at: now + ttl.min(TOKEN_LIFE_MAX).saturating_sub(TOKEN_MARGIN),
        })
    }

    async fn connect(&self, path: &str) -> Result<(Connection, Uri), String> {
        let url = format!("{}{path}", self.base_url)
            .parse()
            .map_err(|_| "the token is too long")?;
        let connection = Connection::open(&self.env, &url).await;
        Ok((
            connection.map_err(|error| format!("cannot connect: {}", root_cause(&*error)))?,
            url,
        ))
    }
}

/// Posts a JSON `body` to WeChat's API, and parses the JSON response. An error is a short text for
/// the log of attempts.
async fn post_json(mut connection: Connection, url: &Uri, body: Bytes) -> Result<Value, String> {
    let headers = [("content-type", "application/json")];
    let response = connection.send(Method::POST, url, &headers, body).await;
    let response = response.map_err(|error| root_cause(&*error))?;
    if !response.status().is_success() {
        return Err(format!("HTTP {}", response.status().as_u16()));
    }
    let body = web::read_body(response, ANSWER_BYTES_MAX)
        .await
        .map_err(|error| root_cause(&*error))?;
    serde_json::from_slice(&body).map_err(|_| "the answer is not JSON".to_owned())
}

/// What an `errcode` of WeChat means for the delivery.
fn verdict_for_errcode(code: i64, now_ms: i64) -> Verdict {
    match code {
        0 => Verdict::Delivered,
        // The user has not subscribed to this template.
        43101 => Verdict::NoConsent,
        // The quota of a day. It starts anew at midnight in China.
        45009 => {
            let until_midnight_ms =
                DAY_MS - now_ms.saturating_add(CHINA_OFFSET_MS).rem_euclid(DAY_MS);
            Verdict::Retry {
                not_before: Some(Duration::from_millis(until_midnight_ms.unsigned_abs())),
            }
        }
        // Busy; a parallel send to the same user; the quota of a minute.
        -1 | 43108 | 45011 => Verdict::RETRY,
        _ if TOKEN_ERRORS.contains(&code) => Verdict::RETRY,
        _ => Verdict::Failed,
    }
}

fn describe_response(response: &Value, secrets: &[&str]) -> String {
    let message = redact(response["errmsg"].as_str().unwrap_or_default(), secrets);
    match response["errcode"].as_i64() {
        Some(code) => format!("errcode {code} {message}"),
        None => "the answer has no errcode".to_owned(),
    }
}

fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests;

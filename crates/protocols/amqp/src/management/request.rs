//! One request, with the forms of its answers.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use broker::access::Regex;
use http::error::{Code, Error, Result, invalid};
use http::response::json;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use super::shaping;
use crate::admin::definitions::read;
use crate::agent::AmqpAgent;

/// RabbitMQ's largest page.
const PAGE_MAX: usize = 500;
/// The error for a page that does not exist. Its reason begins with this too.
pub(super) const OUT_OF_RANGE: &str = "page_out_of_range";

/// One request.
pub(super) struct Request {
    pub agent: AmqpAgent,
    pub query: Query,
    /// An object, also if the request has no body.
    pub body: Json,
}

#[derive(Deserialize)]
pub(super) struct Query {
    page: Option<usize>,
    page_size: Option<usize>,
    #[serde(default)]
    name: String,
    #[serde(default)]
    use_regex: String,
    #[serde(default)]
    columns: String,
    pub sort: Option<String>,
    #[serde(default)]
    sort_reverse: String,
    #[serde(default, rename = "if-empty")]
    pub if_empty: String,
    #[serde(default, rename = "if-unused")]
    pub if_unused: String,
}

pub(super) fn ok(value: impl serde::Serialize) -> Response {
    json(StatusCode::OK, &value)
}

/// An empty response: 201 if something was created, and otherwise 204.
pub(super) fn done(is_new: bool) -> Response {
    if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT }.into_response()
}

pub(super) fn missing() -> Error {
    Code::NotFound.says("Not Found")
}

impl Request {
    /// Answers with an entry or a list, reduced to the columns that the caller has asked for.
    pub(super) fn show(&self, value: Json) -> Response {
        ok(shaping::select(value, &self.query.columns))
    }

    /// Answers with a list of the kind that RabbitMQ sorts, but does not paginate.
    pub(super) fn whole_list(&self, mut all: Vec<Json>) -> Response {
        if let Some(field) = &self.query.sort {
            shaping::sort(&mut all, field);
        }
        if self.query.sort_reverse == "true" {
            all.reverse();
        }
        self.show(all.into())
    }

    /// Answers with a value, or with 404 if there is none.
    pub(super) fn found(&self, value: Option<impl serde::Serialize>) -> Result<Response> {
        Ok(self.show(json!(value.ok_or_else(missing)?)))
    }

    /// Parses the body as a definition, with the virtual host and the name from the path.
    pub(super) fn definition<T: DeserializeOwned>(&self, host: &str, name: &str) -> Result<T> {
        let mut body = self.body.clone();
        body["vhost"] = json!(host);
        body["name"] = json!(name);

        // Older tools write these as texts.
        for flag in ["durable", "auto_delete", "internal"] {
            body[flag] = body[flag]
                .as_str()
                .and_then(|it| it.parse().ok())
                .map_or_else(|| body[flag].clone(), Json::Bool);
        }

        body["durable"] = json!(body["durable"].as_bool().unwrap_or(false));
        Ok(read(body)?)
    }

    /// Returns the requested page, and a function that builds the response from it. Without `page`, it returns the whole list.
    pub(super) fn page<T>(
        &self,
        mut all: Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> Result<(Vec<T>, impl FnOnce(Vec<Json>) -> Response)> {
        let query = &self.query;
        let total = all.len();
        let regex = Regex::from(format!("(?i){}", query.name));
        let part = query.name.to_lowercase();
        match query.use_regex == "true" {
            _ if query.page.is_none() || part.is_empty() => {}
            true => regex
                .check()
                .map(|()| all.retain(|it| regex.is_match(name(it))))
                .map_err(invalid)?,
            false => all.retain(|it| name(it).to_lowercase().contains(&part)),
        }

        if query.sort_reverse == "true" {
            all.reverse();
        }

        let number = query.page;
        let size = query.page_size.unwrap_or(100);
        let filtered = all.len();
        if let Some(number) = number {
            if number == 0
                || !(1..=PAGE_MAX).contains(&size)
                || number > filtered.div_ceil(size).max(1)
            {
                return Err(invalid(format_args!(
                    "{OUT_OF_RANGE}: page begins at 1, and page_size is 1 to {PAGE_MAX}"
                )));
            }
            all = all.into_iter().skip((number - 1) * size).take(size).collect();
        }

        Ok((all, move |items: Vec<Json>| match number {
            None => self.show(items.into()),
            Some(number) => ok(json!({
                "total_count": total, "filtered_count": filtered, "item_count": items.len(),
                "page": number, "page_size": size, "page_count": filtered.div_ceil(size), "items": shaping::select(items.into(), &query.columns),
            })),
        }))
    }

    /// Answers with a list, which is sorted, filtered and paginated as the query asks.
    pub(super) fn list(&self, mut all: Vec<Json>) -> Result<Response> {
        if let Some(field) = &self.query.sort {
            shaping::sort(&mut all, field);
        }
        let (some, answer) = self.page(all, |it| it["name"].as_str().unwrap_or_default())?;
        Ok(answer(some))
    }
}

pub(super) fn unknown(method: &str, path: &[&str]) -> Error {
    Code::NotFound.says(format_args!("Walser does not serve {method} /api/{:.100}", path.join("/")))
}

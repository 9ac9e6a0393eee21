//! One request, with the forms of its responses.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use broker::access::Regex;
use http::error::{Code, Error, Result, invalid};
use http::response::json;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use super::columns_and_sort;
use crate::admin::definitions::parse_definition;
use crate::agent::AmqpAgent;

/// RabbitMQ's largest page.
const PAGE_SIZE_MAX: usize = 500;
/// The error for a page that does not exist. Its reason begins with this too.
pub(super) const OUT_OF_RANGE: &str = "page_out_of_range";

/// One request to RabbitMQ's management API.
pub(super) struct ManagementRequest {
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

pub(super) fn json_ok(value: impl serde::Serialize) -> Response {
    json(StatusCode::OK, &value)
}

/// An empty response: 201 if something was created, and otherwise 204.
pub(super) fn created_or_no_content(is_new: bool) -> Response {
    if is_new {
        StatusCode::CREATED
    } else {
        StatusCode::NO_CONTENT
    }
    .into_response()
}

pub(super) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

pub(super) fn not_found() -> Error {
    Code::NotFound.with_message("Not Found")
}

impl ManagementRequest {
    /// Responds with an entry or a list, reduced to the columns that the caller has asked for.
    pub(super) fn respond_with_columns(&self, value: Json) -> Response {
        json_ok(columns_and_sort::select_columns(value, &self.query.columns))
    }

    /// Responds with a list of the kind that RabbitMQ sorts as the query asks, but does not
    /// paginate.
    pub(super) fn respond_with_sorted_list(&self, mut entries: Vec<Json>) -> Response {
        if let Some(field) = &self.query.sort {
            columns_and_sort::sort_by_field(&mut entries, field);
        }
        if self.query.sort_reverse == "true" {
            entries.reverse();
        }
        self.respond_with_columns(entries.into())
    }

    /// Responds with a value, or with 404 if there is none.
    pub(super) fn respond_or_not_found(
        &self,
        value: Option<impl serde::Serialize>,
    ) -> Result<Response> {
        Ok(self.respond_with_columns(json!(value.ok_or_else(not_found)?)))
    }

    /// Parses the body as the definition of a queue, an exchange or a policy, with the virtual host
    /// and the name from the path.
    pub(super) fn parse_body_as_definition<T: DeserializeOwned>(
        &self,
        vhost: &str,
        name: &str,
    ) -> Result<T> {
        let mut body = self.body.clone();
        body["vhost"] = json!(vhost);
        body["name"] = json!(name);

        // Older tools write these flags as strings.
        for flag in ["durable", "auto_delete", "internal"] {
            body[flag] = body[flag]
                .as_str()
                .and_then(|text| text.parse().ok())
                .map_or_else(|| body[flag].clone(), Json::Bool);
        }

        // Unlike in a definitions file, `durable` is false unless the body sets it.
        body["durable"] = json!(body["durable"].as_bool().unwrap_or(false));
        Ok(parse_definition(body)?)
    }

    /// Filters `items` by name and cuts out the page that the query asks for. Returns that page,
    /// and a function that builds the response from its entries in JSON. Without the parameter
    /// `page`, it returns the whole list, unfiltered.
    pub(super) fn paginate<T>(
        &self,
        mut items: Vec<T>,
        name_of: impl Fn(&T) -> &str,
    ) -> Result<(Vec<T>, impl FnOnce(Vec<Json>) -> Response)> {
        let query = &self.query;
        let total_count = items.len();
        let regex = Regex::from(format!("(?i){}", query.name));
        let name_filter = query.name.to_lowercase();
        match query.use_regex == "true" {
            _ if query.page.is_none() || name_filter.is_empty() => {}
            true => regex
                .check()
                .map(|()| items.retain(|item| regex.is_match(name_of(item))))
                .map_err(invalid)?,
            false => items.retain(|item| name_of(item).to_lowercase().contains(&name_filter)),
        }

        if query.sort_reverse == "true" {
            items.reverse();
        }

        let page_number = query.page;
        let page_size = query.page_size.unwrap_or(100);
        let filtered_count = items.len();
        if let Some(page_number) = page_number {
            if page_number == 0
                || !(1..=PAGE_SIZE_MAX).contains(&page_size)
                || page_number > filtered_count.div_ceil(page_size).max(1)
            {
                return Err(invalid(format_args!(
                    "{OUT_OF_RANGE}: page begins at 1, and page_size is 1 to {PAGE_SIZE_MAX}"
                )));
            }
            items = items
                .into_iter()
                .skip((page_number - 1) * page_size)
                .take(page_size)
                .collect();
        }

        Ok((items, move |entries: Vec<Json>| match page_number {
            None => self.respond_with_columns(entries.into()),
            Some(page_number) => json_ok(json!({
                "total_count": total_count, "filtered_count": filtered_count, "item_count": entries.len(),
                "page": page_number, "page_size": page_size, "page_count": filtered_count.div_ceil(page_size), "items": columns_and_sort::select_columns(entries.into(), &query.columns),
            })),
        }))
    }

    /// Responds with a list, which is sorted, filtered and paginated as the query asks.
    pub(super) fn respond_with_page(&self, mut entries: Vec<Json>) -> Result<Response> {
        if let Some(field) = &self.query.sort {
            columns_and_sort::sort_by_field(&mut entries, field);
        }
        let (page_entries, respond) =
            self.paginate(entries, |entry| entry["name"].as_str().unwrap_or_default())?;
        Ok(respond(page_entries))
    }
}

pub(super) fn unknown_route(method: &str, path: &[&str]) -> Error {
    Code::NotFound.with_message(format_args!(
        "Walser does not serve {method} /api/{:.100}",
        path.join("/")
    ))
}

//! Filters, sorts, paginates and projects lists according to RabbitMQ's query parameters.

use crate::aggregate::{self, PeerResults};
use crate::error::ApiError;
use crate::samples::Range;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use leveret_engine::auth::Pattern;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};
use std::cmp::Ordering;

#[cfg(test)]
mod tests;

/// Default page size.
const PAGE_SIZE_DEFAULT: usize = 100;

/// Maximum page size for clients.
const PAGE_SIZE_MAX: usize = 500;

/// The list options in a request's query string.
#[derive(Debug, Default)]
pub(crate) struct ListQuery {
    /// The raw query parameters.
    pairs: Vec<(String, String)>,
    /// The requested page. A parse error is deferred until the list is built, so that a 404 takes
    /// precedence.
    page: Option<Result<Page, ApiError>>,
    name: Option<NameFilter>,
    sort: Option<String>,
    sort_reverse: bool,
    columns: Vec<String>,
    pub(crate) ranges: Ranges,
    /// Whether to omit queue statistics.
    // rabbitmq: disable_stats
    pub(crate) without_stats: bool,
    /// Whether to include message counts even without statistics.
    // rabbitmq: enable_queue_totals
    pub(crate) with_totals: bool,
}

/// The requested page of a list.
#[derive(Clone, Copy, Debug)]
struct Page {
    /// The page number, starting at 1.
    number: usize,
    /// Items per page.
    size: usize,
}

impl Page {
    /// Returns the number of items on this page and all earlier ones.
    fn upto(self) -> usize {
        self.number.saturating_mul(self.size)
    }
}

/// The sample ranges that the query requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ranges {
    /// For queue lengths, such as `messages`.
    pub(crate) lengths: Option<Range>,
    /// For `message_stats`.
    pub(crate) messages: Option<Range>,
    /// For bytes received and sent.
    pub(crate) data: Option<Range>,
}

#[derive(Clone, Debug)]
enum NameFilter {
    /// A lower-case substring of the name.
    Substring(String),
    Pattern(Pattern),
    /// An invalid regular expression, which matches no name.
    // rabbitmq: rabbit_mgmt_util filter_value
    Invalid,
}

impl NameFilter {
    fn matches(&self, name: &str) -> bool {
        match self {
            Self::Substring(part) => name.to_lowercase().contains(part),
            Self::Pattern(pattern) => pattern.matches(name),
            Self::Invalid => false,
        }
    }
}

/// A list item that is converted to JSON lazily, so that a long list converts only one page.
pub(crate) trait Row {
    /// Returns the name that the filter matches.
    fn name(&self) -> Option<&str>;

    /// Returns the item's vhost, if it has one. The default sort order is by vhost, then name.
    fn vhost(&self) -> Option<&str>;

    /// Returns the value of a sort column, or `None` if that requires [`Self::to_json`]. For a
    /// given column, either all rows of a list return `None` or none do.
    fn column(&self, column: &str) -> Option<Value>;

    /// Converts the item to JSON.
    fn to_json(&self) -> Value;
}

/// An item that is already JSON.
impl Row for Value {
    fn name(&self) -> Option<&str> {
        self.get("name").and_then(Self::as_str)
    }

    fn vhost(&self) -> Option<&str> {
        self.get("vhost").and_then(Self::as_str)
    }

    fn column(&self, column: &str) -> Option<Value> {
        let path: Vec<&str> = column.split('.').collect();
        Some(find(self, &path).cloned().unwrap_or_default())
    }

    fn to_json(&self) -> Value {
        self.clone()
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ListQuery {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri)
            .map_err(|error| ApiError::bad_request(error.body_text()))?;
        let page_size_max =
            if aggregate::is_local_only(parts) { usize::MAX } else { PAGE_SIZE_MAX };
        Self::new(pairs, page_size_max)
    }
}

impl ListQuery {
    fn new(pairs: Vec<(String, String)>, page_size_max: usize) -> Result<Self, ApiError> {
        let get =
            |key: &str| pairs.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str());
        let is_true = |key: &str| get(key) == Some("true");
        let page = get("page").map(|number| page(number, get("page_size"), page_size_max));
        let name = get("name").filter(|text| !text.is_empty());
        Ok(Self {
            page,
            name: name.map(|text| name_filter(text, is_true("use_regex"))),
            sort: get("sort").filter(|text| !text.is_empty()).map(str::to_owned),
            sort_reverse: is_true("sort_reverse"),
            columns: get("columns")
                .map(|text| text.split(',').map(str::to_owned).collect())
                .unwrap_or_default(),
            ranges: Ranges {
                lengths: range(get("lengths_age"), get("lengths_incr"))?,
                messages: range(get("msg_rates_age"), get("msg_rates_incr"))?,
                data: range(get("data_rates_age"), get("data_rates_incr"))?,
            },
            without_stats: is_true("disable_stats"),
            with_totals: is_true("enable_queue_totals"),
            pairs,
        })
    }

    /// Returns the list as a response, with the query applied.
    // rabbitmq: rabbit_mgmt_util reply_list_or_paginate
    pub(crate) fn reply<R: Row>(&self, rows: Vec<R>) -> Result<Response, ApiError> {
        self.shape(rows).map(|shaped| axum::Json(shaped).into_response())
    }

    /// Like [`Self::reply`], but merges in the peers' results for [`Self::peer_query`].
    pub(crate) fn reply_with<R: Row>(
        &self,
        rows: Vec<R>,
        mut peers: PeerResults,
    ) -> Result<Response, ApiError> {
        let parts = std::mem::take(&mut peers.parts);
        let shaped = if parts.is_empty() { self.shape(rows) } else { self.join(rows, parts) };
        shaped.map(|shaped| peers.mark_missing(axum::Json(shaped).into_response()))
    }

    /// Returns a single object as a response, reduced to the requested columns.
    pub(crate) fn reply_one(&self, item: &Value) -> Result<Response, ApiError> {
        Ok(axum::Json(self.project_one(item)).into_response())
    }

    /// Returns the query string to send to peers. For page n, it requests pages 1 to n, since any
    /// of those items can end up on the merged page.
    pub(crate) fn peer_query(&self) -> String {
        let mut pairs: Vec<(&str, String)> = Vec::new();
        for (key, value) in &self.pairs {
            match &**key {
                "page" => pairs.push(("page", "1".to_owned())),
                "page_size" => {}
                // Merging needs the sort columns, even if the client did not request them.
                "columns" => {
                    let sort = self.sort.as_deref().into_iter();
                    let more = sort.chain(["name", "vhost"]).map(|column| format!(",{column}"));
                    pairs.push(("columns", format!("{value}{}", more.collect::<String>())));
                }
                key => pairs.push((key, value.clone())),
            }
        }
        if let Some(Ok(page)) = &self.page {
            pairs.push(("page_size", page.upto().to_string()));
        }
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let pairs = pairs.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value)));
        pairs.collect::<Vec<_>>().join("&")
    }

    /// Returns the query string without filtering, sorting, paging and columns, for results that
    /// are merged before these are applied.
    pub(crate) fn unshaped_query(&self) -> String {
        let mut whole = Self { pairs: self.pairs.clone(), ..Self::default() };
        let shapes = ["columns", "name", "page", "page_size", "sort", "sort_reverse", "use_regex"];
        whole.pairs.retain(|(key, _)| !shapes.contains(&&**key));
        whole.peer_query()
    }

    /// Merges the local rows with the peers' results.
    fn join<R: Row>(&self, rows: Vec<R>, parts: Vec<Value>) -> Result<Value, ApiError> {
        let page = self.page.clone().transpose()?;
        let whole = Self {
            page: page.map(|page| Ok(Page { number: 1, size: page.upto() })),
            columns: Vec::new(),
            pairs: Vec::new(),
            name: self.name.clone(),
            sort: self.sort.clone(),
            ..*self
        };
        let Some(page) = page else {
            let mut all: Vec<Value> = rows.iter().map(Row::to_json).collect();
            for part in parts {
                if let Value::Array(items) = part {
                    all.extend(items);
                }
            }
            return Ok(Value::Array(self.project(whole.sorted(all, usize::MAX))));
        };
        let mut all = Vec::new();
        let (mut total, mut filtered) = (0, 0);
        let own = whole.shape(rows)?;
        for mut part in std::iter::once(own).chain(parts) {
            total += part["total_count"].as_u64().unwrap_or(0) as usize;
            filtered += part["filtered_count"].as_u64().unwrap_or(0) as usize;
            if let Value::Array(items) = part["items"].take() {
                all.extend(items);
            }
        }
        self.page_of(page, whole.sorted(all, usize::MAX), (total, filtered))
    }

    fn shape<R: Row>(&self, rows: Vec<R>) -> Result<Value, ApiError> {
        let has_column = |column: &str| rows.first().is_none_or(|row| row.column(column).is_some());
        match self.page.clone().transpose()? {
            // Convert only the rows on the page to JSON.
            Some(page) if self.sort.as_deref().is_none_or(has_column) => self.paginate(page, rows),
            Some(page) => self.paginate(page, rows.iter().map(Row::to_json).collect()),
            // The name filter applies only to paginated requests.
            None => {
                let shown = self.sorted(rows.iter().map(Row::to_json).collect(), usize::MAX);
                Ok(Value::Array(self.project(shown)))
            }
        }
    }

    fn paginate<R: Row>(&self, page: Page, mut rows: Vec<R>) -> Result<Value, ApiError> {
        let total = rows.len();
        if let Some(filter) = &self.name {
            rows.retain(|row| row.name().is_some_and(|name| filter.matches(name)));
        }
        let filtered = rows.len();
        self.page_of(page, self.sorted(rows, page.upto()), (total, filtered))
    }

    fn page_of<R: Row>(
        &self,
        Page { number, size }: Page,
        rows: Vec<R>,
        (total, filtered): (usize, usize),
    ) -> Result<Value, ApiError> {
        let first = (number - 1).saturating_mul(size);
        if first >= filtered && number > 1 {
            let reason =
                format!("Page out of range, page: {number} page size: {size}, len: {filtered}");
            return Err(ApiError::bad("page_out_of_range", reason));
        }
        let items: Vec<Value> = rows.iter().skip(first).take(size).map(Row::to_json).collect();
        Ok(json!({
            "total_count": total,
            "item_count": items.len(),
            "filtered_count": filtered,
            "page": number,
            "page_size": size,
            "page_count": filtered.div_ceil(size),
            "items": self.project(items),
        }))
    }

    /// Sorts by the requested column, or else by vhost and name. Unnamed rows keep their order.
    /// Rows after the first `upto` may be dropped.
    // rabbitmq: rabbit_mgmt_util reply_list
    fn sorted<R: Row>(&self, mut rows: Vec<R>, upto: usize) -> Vec<R> {
        if let Some(column) = &self.sort {
            let mut keyed: Vec<_> = rows.into_iter().map(|row| (row.column(column), row)).collect();
            keyed.sort_by(|(a, _), (b, _)| compare(a.as_ref(), b.as_ref()));
            rows = keyed.into_iter().map(|(_, row)| row).collect();
        } else if rows.first().is_some_and(|row| row.name().is_some()) {
            return self.sort_by_vhost_and_name(rows, upto);
        }
        if self.sort_reverse {
            rows.reverse();
        }
        rows
    }

    fn sort_by_vhost_and_name<R: Row>(&self, mut rows: Vec<R>, upto: usize) -> Vec<R> {
        let order = |a: &R, b: &R| {
            let order = (a.vhost(), a.name()).cmp(&(b.vhost(), b.name()));
            if self.sort_reverse { order.reverse() } else { order }
        };
        // Sort only the rows up to the end of the requested page.
        if upto < rows.len() {
            rows.select_nth_unstable_by(upto, order);
            rows.truncate(upto);
        }
        rows.sort_by(order);
        rows
    }

    fn project(&self, items: Vec<Value>) -> Vec<Value> {
        if self.columns.is_empty() {
            return items;
        }
        items.iter().map(|item| self.project_one(item)).collect()
    }

    fn project_one(&self, item: &Value) -> Value {
        if self.columns.is_empty() {
            return item.clone();
        }
        let paths: Vec<Vec<&str>> =
            self.columns.iter().map(|column| column.split('.').collect()).collect();
        select(item, &paths.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }
}

/// Parses the `page` and `page_size` parameters.
// rabbitmq: rabbit_mgmt_util pagination_params
fn page(page: &str, size: Option<&str>, size_max: usize) -> Result<Page, ApiError> {
    let number = |text: &str| {
        text.parse::<i64>().map_err(|_| ApiError::bad_request("Pagination parameters are invalid"))
    };
    let (page, size) = (number(page)?, size.map(number).transpose()?);
    let fits = |n: i64, max: usize| usize::try_from(n).ok().filter(|n| (1..=max).contains(n));
    let default = PAGE_SIZE_DEFAULT as i64;
    match (fits(page, usize::MAX), fits(size.unwrap_or(default), size_max)) {
        (Some(number), Some(size)) => Ok(Page { number, size }),
        _ => {
            let size = size.map_or_else(|| "undefined".to_owned(), |size| size.to_string());
            let reason =
                format!("Invalid pagination parameters: page number {page}, page size {size}");
            Err(ApiError::bad("invalid_pagination_parameters", reason))
        }
    }
}

/// Parses a sample range from an age and a step in seconds. Returns `None` unless both are given.
fn range(age: Option<&str>, step: Option<&str>) -> Result<Option<Range>, ApiError> {
    let (Some(age), Some(step)) = (age, step) else { return Ok(None) };
    let ms = |text: &str| match text.parse::<u64>() {
        Ok(seconds) if seconds > 0 => Ok(seconds.saturating_mul(1000)),
        _ => Err(ApiError::bad_value("not_integer", text)),
    };
    Ok(Some(Range { age_ms: ms(age)?, step_ms: ms(step)? }))
}

fn name_filter(text: &str, use_regex: bool) -> NameFilter {
    if !use_regex {
        return NameFilter::Substring(text.to_lowercase());
    }
    Pattern::new(&format!("(?i){text}")).map_or(NameFilter::Invalid, NameFilter::Pattern)
}

fn find<'a>(item: &'a Value, path: &[&str]) -> Option<&'a Value> {
    path.iter().try_fold(item, |value, key| value.get(key))
}

/// Projects a value onto the given paths. Arrays are projected item by item, and scalars are
/// returned whole.
// rabbitmq: rabbit_mgmt_util extract_column_items, seen with 3.10 and 4.3
fn select(value: &Value, paths: &[&[&str]]) -> Value {
    if paths.iter().any(|path| path.is_empty()) {
        return value.clone();
    }
    match value {
        Value::Object(fields) => {
            let mut kept = Map::new();
            for (name, field) in fields {
                let inner: Vec<&[&str]> = paths
                    .iter()
                    .filter_map(|path| path.split_first())
                    .filter_map(|(first, rest)| (*first == name.as_str()).then_some(rest))
                    .collect();
                if inner.is_empty() {
                    continue;
                }
                // `arguments` is atomic: its keys are not columns.
                let whole = name == "arguments";
                let part = if whole { field.clone() } else { select(field, &inner) };
                kept.insert(name.clone(), part);
            }
            // RabbitMQ renders an empty object as an empty list.
            if kept.is_empty() { Value::Array(Vec::new()) } else { Value::Object(kept) }
        }
        Value::Array(items) => items.iter().map(|item| select(item, paths)).collect(),
        plain => plain.clone(),
    }
}

/// Orders absent values first, then numbers, booleans and everything else.
fn compare(a: Option<&Value>, b: Option<&Value>) -> Ordering {
    let rank = |value: Option<&Value>| match value {
        None | Some(Value::Null) => 0,
        Some(Value::Number(_)) => 1,
        Some(Value::Bool(_)) => 2,
        Some(_) => 3,
    };
    match (a, b) {
        (Some(Value::Number(x)), Some(Value::Number(y))) => {
            x.as_f64().unwrap_or_default().total_cmp(&y.as_f64().unwrap_or_default())
        }
        (Some(Value::String(x)), Some(Value::String(y))) => x.cmp(y),
        (Some(Value::Bool(x)), Some(Value::Bool(y))) => x.cmp(y),
        _ => rank(a).cmp(&rank(b)),
    }
}

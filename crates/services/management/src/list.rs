//! Filters, sorts, paginates and projects lists according to RabbitMQ's query parameters.

mod columns;
mod rows;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use rows::{Key, PeerStats, Row, Rows};
pub(crate) use stream::{JsonObject, JsonStream, LISTING, Pieces};

use crate::aggregate::PeerResults;
use crate::error::ApiError;
use crate::filter::{FILTERING, Filter};
use crate::json;
use crate::samples::Range;
use axum::body::Bytes;
use axum::response::Response;
use columns::Columns;
use leveret_api as api;
use leveret_model::view::BoxFuture;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::cmp::Ordering;
use std::sync::Arc;

/// Default page size.
const PAGE_SIZE_DEFAULT: usize = 100;

/// Maximum page size for clients.
const PAGE_SIZE_MAX: usize = 500;

/// The list options in a request's query string.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListQuery {
    /// The raw query parameters.
    pairs: Arc<[(String, String)]>,
    /// The requested page. A parse error is deferred until the list is built, so that a 404 takes
    /// precedence.
    page: Option<Result<Page, ApiError>>,
    name: Option<NameFilter>,
    /// Whether `name` also matches client-provided connection names.
    matches_client_name: bool,
    sort: Option<String>,
    sort_reverse: bool,
    columns: Columns,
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
    /// The source of a regular expression. A malformed one matches no name.
    // rabbitmq: rabbit_mgmt_util filter_value
    Pattern(String),
}

impl NameFilter {
    fn retain_matching(
        &self,
        rows: &mut Vec<Box<dyn Row>>,
        matches_client_name: bool,
    ) -> Result<(), ApiError> {
        let mut retain = |keep: &dyn Fn(&str) -> bool| {
            rows.retain(|row| {
                row.name().is_some_and(keep)
                    || (matches_client_name && row.client_name().is_some_and(keep))
            });
        };
        match self {
            Self::Substring(part) => retain(&|name| name.to_lowercase().contains(part)),
            Self::Pattern(source) => match Filter::lenient(format!("(?i){source}"))? {
                Some(filter) => {
                    retain(&|name| filter.matches(name));
                    filter.check_budget()?;
                }
                None => retain(&|_| false),
            },
        }
        Ok(())
    }
}

/// A peer's response to a paginated request.
#[derive(Deserialize)]
struct PeerPage<'a> {
    total_count: usize,
    filtered_count: usize,
    #[serde(borrow)]
    items: &'a RawValue,
}

impl ListQuery {
    pub(crate) fn new(pairs: Vec<(String, String)>, is_from_peer: bool) -> Result<Self, ApiError> {
        let page_size_max = if is_from_peer { usize::MAX } else { PAGE_SIZE_MAX };
        let get =
            |key: &str| pairs.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str());
        let is_true = |key: &str| get(key) == Some("true");
        let page = get("page").map(|number| page(number, get("page_size"), page_size_max));
        let name = get("name").filter(|text| !text.is_empty());
        let range = |age, step| range(age, step, is_true("leveret_oldest"));
        Ok(Self {
            page,
            name: name.map(|text| name_filter(text, is_true("use_regex"))),
            matches_client_name: is_true("leveret_client_name"),
            sort: get("sort").filter(|text| !text.is_empty()).map(str::to_owned),
            sort_reverse: is_true("sort_reverse"),
            columns: get("columns")
                .map(|text| Columns::parse(text, is_from_peer))
                .transpose()?
                .unwrap_or_default(),
            ranges: Ranges {
                lengths: range(get("lengths_age"), get("lengths_incr"))?,
                messages: range(get("msg_rates_age"), get("msg_rates_incr"))?,
                data: range(get("data_rates_age"), get("data_rates_incr"))?,
            },
            without_stats: is_true("disable_stats"),
            with_totals: is_true("enable_queue_totals"),
            pairs: pairs.into(),
        })
    }

    /// Returns a list as a response, with the query applied. `rows` is called on a blocking thread,
    /// so a request that waits for one holds no items.
    // rabbitmq: rabbit_mgmt_util reply_list_or_paginate
    pub(crate) fn reply(
        self,
        rows: impl FnOnce(&Self) -> Rows + Send + 'static,
    ) -> BoxFuture<'static, Result<Response, ApiError>> {
        self.reply_with(PeerResults::default(), rows)
    }

    /// Like [`Self::reply`], but merges in the peers' results for [`Self::peer_query`].
    pub(crate) fn reply_with(
        self,
        peers: PeerResults,
        rows: impl FnOnce(&Self) -> Rows + Send + 'static,
    ) -> BoxFuture<'static, Result<Response, ApiError>> {
        Box::pin(self.reply_erased(peers, Box::new(rows)))
    }

    /// The part of a reply that is compiled once for all lists.
    async fn reply_erased(
        self,
        mut peers: PeerResults,
        rows: Box<dyn FnOnce(&Self) -> Rows + Send>,
    ) -> Result<Response, ApiError> {
        let parts = std::mem::take(&mut peers.parts);
        let has_pattern = matches!(self.name, Some(NameFilter::Pattern(_)));
        let workers = if has_pattern { &FILTERING } else { &LISTING };
        let response = workers.run(move || Ok(self.shape(rows(&self), &parts)?.begin())).await?;
        Ok(peers.mark_missing(response))
    }

    /// Returns a single object as a response, reduced to the requested columns.
    pub(crate) fn reply_one(&self, item: &impl Serialize) -> Result<Response, ApiError> {
        Ok(match self.columns.selects_all() {
            true => json::response(item),
            false => json::response(&self.columns.project(api::to_json(item))),
        })
    }

    /// Returns whether the response includes a top-level field.
    pub(crate) fn selects(&self, field: &str) -> bool {
        self.columns.selects(field)
    }

    /// Returns the query string to send to peers. For page n, it requests pages 1 to n, since any
    /// of those items can end up on the merged page.
    pub(crate) fn peer_query(&self) -> String {
        let mut pairs: Vec<(&str, String)> = Vec::new();
        for (key, value) in &*self.pairs {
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
        let shapes = ["columns", "name", "page", "page_size", "sort", "sort_reverse", "use_regex"];
        let pairs = self.pairs.iter().filter(|(key, _)| !shapes.contains(&&**key)).cloned();
        Self { pairs: pairs.collect(), ..Self::default() }.peer_query()
    }

    /// Merges the local rows with the peers' results, and applies the query.
    fn shape(&self, Rows(mut rows): Rows, parts: &[Bytes]) -> Result<JsonStream, ApiError> {
        // The name filter applies only to paginated requests.
        let Some(page) = self.page.clone().transpose()? else {
            rows.extend(parts.iter().flat_map(|part| self.peer_rows(part)));
            let rows = Rows(self.sorted(rows, usize::MAX));
            return Ok(JsonStream::projected_list(rows, self.columns.clone()));
        };
        let mut total = rows.len();
        if let Some(filter) = &self.name {
            filter.retain_matching(&mut rows, self.matches_client_name)?;
        }
        let mut filtered = rows.len();
        for part in parts {
            let peer: PeerPage<'_> = serde_json::from_slice(part).map_err(|error| {
                ApiError::unavailable(format!("a peer sent an invalid page: {error}"))
            })?;
            total += peer.total_count;
            filtered += peer.filtered_count;
            rows.extend(self.peer_rows(&part.slice_ref(peer.items.get().as_bytes())));
        }
        self.page_of(page, self.sorted(rows, page.upto()), (total, filtered))
    }

    /// Returns a peer's items in ascending order, so that ties have one order on every page.
    fn peer_rows(&self, list: &Bytes) -> Vec<Box<dyn Row>> {
        let Rows(mut rows) = Rows::split(list);
        if self.sort_reverse {
            rows.reverse();
        }
        rows
    }

    fn page_of(
        &self,
        Page { number, size }: Page,
        rows: Vec<Box<dyn Row>>,
        (total, filtered): (usize, usize),
    ) -> Result<JsonStream, ApiError> {
        let first = (number - 1).saturating_mul(size);
        if first >= filtered && number > 1 {
            let reason =
                format!("Page out of range, page: {number} page size: {size}, len: {filtered}");
            return Err(ApiError::bad("page_out_of_range", reason));
        }
        let mut items: Vec<_> = rows.into_iter().skip(first).take(size).collect();
        items.shrink_to_fit();
        let counts = api::Page::<Value> {
            total_count: total as u64,
            item_count: items.len() as u64,
            filtered_count: filtered as u64,
            page: number as u64,
            page_size: size as u64,
            page_count: filtered.div_ceil(size) as u64,
            items: Vec::new(),
        };
        let mut page = JsonObject::default();
        page.fields_except(&counts, "items");
        page.projected_list("items", Rows(items), self.columns.clone());
        Ok(page.finish())
    }

    /// Sorts by the requested column, or else by vhost and name. Unnamed rows keep their order.
    /// Rows after the first `upto` may be dropped.
    // rabbitmq: rabbit_mgmt_util reply_list
    fn sorted(&self, mut rows: Vec<Box<dyn Row>>, upto: usize) -> Vec<Box<dyn Row>> {
        if let Some(column) = &self.sort {
            let mut keyed: Vec<_> =
                rows.into_iter().map(|row| (sort_key(&*row, column), row)).collect();
            keyed.sort_by(|(a, _), (b, _)| compare(a, b));
            rows = keyed.into_iter().map(|(_, row)| row).collect();
        } else if rows.first().is_some_and(|row| row.name().is_some()) {
            return self.sort_by_vhost_and_name(rows, upto);
        }
        if self.sort_reverse {
            rows.reverse();
        }
        rows
    }

    fn sort_by_vhost_and_name(
        &self,
        mut rows: Vec<Box<dyn Row>>,
        upto: usize,
    ) -> Vec<Box<dyn Row>> {
        let order = |a: &dyn Row, b: &dyn Row| {
            let order = (a.vhost(), a.name()).cmp(&(b.vhost(), b.name()));
            if self.sort_reverse { order.reverse() } else { order }
        };
        // Sort only the rows up to the end of the requested page.
        if upto < rows.len() {
            rows.select_nth_unstable_by(upto, |a, b| order(&**a, &**b));
            rows.truncate(upto);
        }
        rows.sort_by(|a, b| order(&**a, &**b));
        rows
    }
}

/// Parses the `page` and `page_size` parameters.
// rabbitmq: rabbit_mgmt_util pagination_params
fn page(page: &str, size: Option<&str>, size_max: usize) -> Result<Page, ApiError> {
    let number = |text: &str| {
        text.parse::<i64>().map_err(|_| ApiError::bad_request("Pagination parameters are invalid"))
    };
    let page = number(page)?;
    let size = size.map(number).transpose()?;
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
fn range(
    age: Option<&str>,
    step: Option<&str>,
    with_oldest: bool,
) -> Result<Option<Range>, ApiError> {
    let (Some(age), Some(step)) = (age, step) else { return Ok(None) };
    let ms = |text: &str| match text.parse::<u64>() {
        Ok(seconds) if seconds > 0 => Ok(seconds.saturating_mul(1000)),
        _ => Err(ApiError::bad_value("not_integer", text)),
    };
    Ok(Some(Range { age_ms: ms(age)?, step_ms: ms(step)?, with_oldest }))
}

fn name_filter(text: &str, use_regex: bool) -> NameFilter {
    if !use_regex {
        return NameFilter::Substring(text.to_lowercase());
    }
    NameFilter::Pattern(text.to_owned())
}

/// Returns the value of a dotted column. Lists and objects all compare equal, so their content is
/// dropped.
fn sort_key(row: &dyn Row, column: &str) -> Value {
    row.column(column).unwrap_or_else(|| {
        match column.split('.').try_fold(&row.to_json(), |value, key| value.get(key)) {
            Some(Value::Array(_) | Value::Object(_)) => Value::Array(Vec::new()),
            scalar => scalar.cloned().unwrap_or_default(),
        }
    })
}

/// Orders absent values first, then numbers, booleans, strings and everything else.
fn compare(a: &Value, b: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Null => 0,
        Value::Number(_) => 1,
        Value::Bool(_) => 2,
        Value::String(_) => 3,
        Value::Array(_) | Value::Object(_) => 4,
    };
    match (a, b) {
        (Value::Number(x), Value::Number(y)) => {
            x.as_f64().unwrap_or_default().total_cmp(&y.as_f64().unwrap_or_default())
        }
        (Value::String(x), Value::String(y)) => x.cmp(y),
        (Value::Bool(x), Value::Bool(y)) => x.cmp(y),
        _ => rank(a).cmp(&rank(b)),
    }
}

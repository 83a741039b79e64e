//! The request that every handler receives.

use super::App;
use crate::aggregate::RequestHead;
use crate::body::RequestBody;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::list::ListQuery;
use axum::extract::{self, Query, RawPathParams};
use axum::http::request::Parts;
use serde::de::DeserializeOwned;

/// A request to the API. When a handler gets it, the caller has the route's tag.
pub(super) struct Request {
    pub(super) app: App,
    /// On a route that needs no login, a user without tags and permissions.
    pub(super) caller: Caller,
    pub(super) head: RequestHead,
    /// The list options on a `view` route, and otherwise the defaults.
    pub(super) query: ListQuery,
    pub(super) body: RequestBody,
    pub(super) parts: Parts,
    /// The names and decoded values of the path parameters.
    params: Vec<(String, String)>,
}

impl Request {
    /// Returns a request that is not authenticated yet.
    pub(super) fn new(app: App, params: &RawPathParams, request: extract::Request) -> Self {
        let (parts, body) = request.into_parts();
        Self {
            app,
            caller: Caller::anonymous(),
            head: RequestHead::of(&parts),
            query: ListQuery::default(),
            body: RequestBody::new(&parts.headers, body),
            parts,
            params: params.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        }
    }

    /// Returns the first `N` parameters of the path.
    ///
    /// # Panics
    /// Panics if the route's path has fewer.
    pub(super) fn path<const N: usize>(&self) -> [String; N] {
        std::array::from_fn(|index| self.params[index].1.clone())
    }

    /// Returns a parameter of the path, if the route has it.
    pub(super) fn param(&self, name: &str) -> Option<&str> {
        self.params.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the number that is the path's last parameter, `id`. The error has the released text,
    /// which is that of axum's extractor.
    pub(super) fn id(&self) -> Result<u64, ApiError> {
        let text = self.param("id").unwrap_or_default();
        text.parse().map_err(|_| {
            let place = match self.params.len() {
                0 | 1 => String::new(),
                n_params => format!("value at index {} with value ", n_params - 1),
            };
            let reason = format!("Invalid URL: Cannot parse {place}`{text}` to a `u64`");
            ApiError::bad_request(reason).into_text()
        })
    }

    /// Parses the query string, or fails with 400.
    pub(super) fn parse_query<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        match Query::try_from_uri(&self.parts.uri) {
            Ok(Query(query)) => Ok(query),
            Err(error) => Err(ApiError::bad_request(error.body_text())),
        }
    }
}

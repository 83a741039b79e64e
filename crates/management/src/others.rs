//! Aggregates API responses across the cluster, and forwards requests to peers.
//!
//! The node that receives a request sends it to every peer, marked as local-only, and merges their
//! partial results with its own. A standalone broker has no peers to query.
//!
//! The user's name is passed in a header. The peer trusts it because the connection between nodes
//! is authenticated.

use crate::caller::Caller;
use crate::error::ApiError;
use crate::{Client, State};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use leveret_engine::view::{Question, Told};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The header with the percent-encoded name of the user that a node acts for.
const USER: &str = "leveret-user";

/// The header with the user's percent-encoded token scopes, if the user logged in with a token.
const SCOPES: &str = "leveret-scopes";

/// The header that requests only the receiving node's own data, without aggregation.
const PART: &str = "leveret-part";

/// The response header that lists the nodes whose data is missing.
const MISSING: HeaderName = HeaderName::from_static("leveret-missing-nodes");

/// The parts of an incoming request that are needed to send it to peers.
pub(crate) struct Asked {
    method: String,
    path: String,
    query: String,
    /// The `x-reason` header, which gives the reason for closing a connection.
    reason: Option<String>,
    /// Whether a peer requested only this node's data.
    pub(crate) own: bool,
}

/// Returns the name of the user that the sending node acts for.
pub(crate) fn user_of(headers: &HeaderMap) -> Option<String> {
    decoded(headers, USER)
}

/// Returns that user's token scopes, which replace stored permissions.
pub(crate) fn scopes_of(headers: &HeaderMap) -> Option<String> {
    decoded(headers, SCOPES)
}

fn decoded(headers: &HeaderMap, name: &str) -> Option<String> {
    let value = headers.get(name)?.to_str().ok()?;
    percent_decode_str(value).decode_utf8().ok().map(Into::into)
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Returns whether the request is from a peer that wants only this node's data.
pub(crate) fn is_for_part(parts: &Parts) -> bool {
    matches!(parts.extensions.get(), Some(Client::Node(_))) && parts.headers.contains_key(PART)
}

impl<S: Send + Sync> FromRequestParts<S> for Asked {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let reason = parts.headers.get("x-reason").and_then(|value| value.to_str().ok());
        Ok(Self {
            method: parts.method.to_string(),
            // A nested router sees the path without the `/api` prefix.
            path: format!("/api{}", parts.uri.path()),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            reason: reason.map(str::to_owned),
            own: is_for_part(parts),
        })
    }
}

impl Asked {
    /// Returns the same request with a different query string.
    pub(crate) fn with_query(&self, query: String) -> Self {
        let (method, path) = (self.method.clone(), self.path.clone());
        Self { method, path, query, reason: self.reason.clone(), own: self.own }
    }

    /// Returns a GET request for a different path.
    pub(crate) fn at(&self, path: &str) -> Self {
        Self {
            method: "GET".to_owned(),
            path: path.to_owned(),
            query: String::new(),
            reason: None,
            own: self.own,
        }
    }

    fn question(&self, caller: &Caller, part: bool, body: Vec<u8>) -> Question {
        let mut headers = Vec::new();
        if !caller.user().operator {
            headers.push((USER, encoded(caller.name())));
        }
        if let Some(grant) = &caller.user().grant {
            headers.push((SCOPES, encoded(grant.text())));
        }
        if part {
            headers.push((PART, "own".to_owned()));
        }
        if let Some(reason) = &self.reason {
            headers.push(("x-reason", reason.clone()));
        }
        let path = match &*self.query {
            "" => self.path.clone(),
            query => format!("{}?{query}", self.path),
        };
        Question { method: self.method.clone(), path, headers, body }
    }
}

/// The partial results collected from peers.
#[derive(Debug, Default)]
pub(crate) struct Others {
    /// The JSON body from each peer that responded with 200.
    pub(crate) parts: Vec<Value>,
    /// The peers that are unreachable or did not respond with 200.
    pub(crate) missing: Vec<Arc<str>>,
}

impl Others {
    /// Adds the header that lists the missing nodes, if there are any.
    pub(crate) fn mark(&self, mut response: Response) -> Response {
        let names = self.missing.join(", ");
        if let (false, Ok(names)) = (names.is_empty(), HeaderValue::from_str(&names)) {
            response.headers_mut().insert(MISSING, names);
        }
        response
    }
}

impl State {
    /// Collects every peer's partial result.
    pub(crate) async fn others(&self, caller: &Caller, asked: &Asked) -> Others {
        let mut others = Others::default();
        for (name, told) in self.ask_all(caller, asked).await {
            let part = told.filter(|told| told.status == 200);
            match part.and_then(|told| serde_json::from_slice(&told.body).ok()) {
                Some(part) => others.parts.push(part),
                None => others.missing.push(name),
            }
        }
        others.missing.sort();
        others
    }

    /// Sends the request to every peer and returns the first response that is not a 404.
    pub(crate) async fn elsewhere(&self, caller: &Caller, asked: &Asked) -> Option<Response> {
        let told = self.ask_all(caller, asked).await;
        let found = told.into_iter().filter_map(|(_, told)| told);
        found.filter(|told| told.status != 404).map(relay).next()
    }

    /// Sends the request to every peer and returns all responses, whatever their status.
    pub(crate) async fn answers(&self, caller: &Caller, asked: &Asked) -> Vec<Told> {
        self.ask_all(caller, asked).await.into_iter().filter_map(|(_, told)| told).collect()
    }

    async fn ask_all(&self, caller: &Caller, asked: &Asked) -> Vec<(Arc<str>, Option<Told>)> {
        let members = if asked.own { Vec::new() } else { self.cluster.members() };
        let mut told = Vec::new();
        let mut asking = JoinSet::new();
        for member in members.into_iter().filter(|member| !member.here) {
            if !member.is_running() || !member.connected {
                told.push((member.name, None));
                continue;
            }
            let cluster = Arc::clone(&self.cluster);
            let question = asked.question(caller, true, Vec::new());
            asking.spawn(async move {
                let told = cluster.ask(&member.name, question).await;
                let told = told.inspect_err(
                    |error| tracing::debug!(%error, "peer did not respond to an API request"),
                );
                (member.name, told.ok())
            });
        }
        while let Some(joined) = asking.join_next().await {
            told.extend(joined.ok());
        }
        told
    }

    /// Forwards the request to `node` and relays the response.
    pub(crate) async fn pass_on(
        &self,
        node: &str,
        caller: &Caller,
        asked: &Asked,
        body: Vec<u8>,
    ) -> Result<Response, ApiError> {
        let told = self.cluster.ask(node, asked.question(caller, false, body)).await;
        told.map(relay).map_err(|error| ApiError::unavailable(error.to_string()))
    }
}

fn relay(told: Told) -> Response {
    let status = StatusCode::from_u16(told.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let json = HeaderValue::from_static("application/json");
    let mut response = (status, told.body).into_response();
    if status != StatusCode::NO_CONTENT {
        response.headers_mut().insert(header::CONTENT_TYPE, json);
    }
    response
}

/// Merges a peer's statistics into `to`. Numbers are summed, samples are matched by timestamp, and
/// other lists are concatenated.
pub(crate) fn add(to: &mut Value, more: Value) {
    match (to, more) {
        (Value::Object(to), Value::Object(more)) => {
            for (key, value) in more {
                match to.get_mut(&key) {
                    // Averages are summed like their samples; timestamps are not.
                    Some(own) if key != "timestamp" => add(own, value),
                    Some(_) => {}
                    None => drop(to.insert(key, value)),
                }
            }
        }
        (Value::Array(to), Value::Array(more)) => {
            for value in more {
                let at = value.get("timestamp").cloned();
                match to.iter_mut().find(|own| at.is_some() && own.get("timestamp") == at.as_ref())
                {
                    Some(own) => add(own, value),
                    None => to.push(value),
                }
            }
        }
        (Value::Number(to), Value::Number(more)) => {
            let whole = to.as_u64().zip(more.as_u64()).map(|(a, b)| a.saturating_add(b).into());
            let sum = || {
                let sum = to.as_f64().unwrap_or_default() + more.as_f64().unwrap_or_default();
                serde_json::Number::from_f64(sum)
            };
            if let Some(sum) = whole.or_else(sum) {
                *to = sum;
            }
        }
        (to @ Value::Null, more) => *to = more,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_nodes_count_is_added_and_samples_are_by_their_times() {
        let mut sum = json!({
            "publish": 1,
            "publish_details": {"rate": 1.5, "samples": [{"sample": 1, "timestamp": 10}, {"sample": 2, "timestamp": 5}]},
            "listeners": ["a"],
        });
        add(
            &mut sum,
            json!({
                "publish": 2,
                "publish_details": {"rate": 2.0, "samples": [{"sample": 4, "timestamp": 10}]},
                "listeners": ["b"],
                "get": 7,
            }),
        );
        let wanted = json!({
            "publish": 3,
            "publish_details": {"rate": 3.5, "samples": [{"sample": 5, "timestamp": 10}, {"sample": 2, "timestamp": 5}]},
            "listeners": ["a", "b"],
            "get": 7,
        });
        assert_eq!(sum, wanted);
    }
}

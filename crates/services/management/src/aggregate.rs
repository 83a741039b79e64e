//! Aggregates API responses across the cluster, and forwards requests to peers.
//!
//! The node that receives a request sends it to every peer, marked as local-only, and merges their
//! partial results with its own. A standalone broker has no peers to query.

use crate::caller::{Caller, forwarded};
use crate::client::Client;
use crate::error::ApiError;
use crate::state::Management;
use crate::{download, sort};
use axum::body::Bytes;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use leveret_model::view::{MemberView, PeerRequest, PeerResponse};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The header that requests only the receiving node's own data, without aggregation.
pub(crate) const LOCAL_ONLY: &str = "leveret-part";

/// The response header that lists the nodes whose data is missing.
const MISSING: HeaderName = HeaderName::from_static("leveret-missing-nodes");

/// The parts of an incoming request that are needed to send it to peers.
pub(crate) struct RequestHead {
    method: String,
    path: String,
    query: String,
    /// The `x-reason` header, which gives the reason for closing a connection.
    reason: Option<String>,
    /// Whether a peer or the CLI requested only this node's data.
    pub(crate) local_only: bool,
}

impl RequestHead {
    pub(crate) fn of(parts: &Parts) -> Self {
        let reason = parts.headers.get("x-reason").and_then(|value| value.to_str().ok());
        let is_from_peer = matches!(parts.extensions.get(), Some(Client::Node(_)));
        Self {
            method: parts.method.to_string(),
            // A nested router sees the path without the `/api` prefix.
            path: format!("/api{}", parts.uri.path()),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            reason: reason.map(str::to_owned),
            local_only: is_from_peer && parts.headers.contains_key(LOCAL_ONLY),
        }
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the same request with a different query string.
    pub(crate) fn with_query(&self, query: String) -> Self {
        let method = self.method.clone();
        let path = self.path.clone();
        Self { method, path, query, reason: self.reason.clone(), local_only: self.local_only }
    }

    /// Returns a GET request for a different path.
    pub(crate) fn for_path(&self, path: &str) -> Self {
        Self {
            method: "GET".to_owned(),
            path: path.to_owned(),
            query: String::new(),
            reason: None,
            local_only: self.local_only,
        }
    }

    /// Like [`Self::for_path`], but the request goes to the peers even if this one came from a
    /// peer. The handler of `path` must not call this, or nodes would ask each other for ever.
    pub(crate) fn for_path_on_peers(&self, path: &str) -> Self {
        Self { local_only: false, ..self.for_path(path) }
    }

    fn to_peer_request(&self, caller: &Caller, part: bool, body: Vec<u8>) -> PeerRequest {
        let mut headers = forwarded::headers(caller.user());
        if part {
            headers.push((LOCAL_ONLY, "own".to_owned()));
        }
        if let Some(reason) = &self.reason {
            headers.push(("x-reason", reason.clone()));
        }
        let path = match &*self.query {
            "" => self.path.clone(),
            query => format!("{}?{query}", self.path),
        };
        PeerRequest { method: self.method.clone(), path, headers, body }
    }
}

/// The partial results collected from peers.
#[derive(Debug, Default)]
pub(crate) struct PeerResults {
    /// The JSON text from each peer that responded with 200, ordered by node name.
    pub(crate) parts: Vec<Bytes>,
    /// The peers that are unreachable or did not respond with 200.
    pub(crate) missing: Vec<Arc<str>>,
}

impl PeerResults {
    /// Removes the parts and parses them one at a time. Long lists use `Rows::split` instead.
    pub(crate) fn take_values(&mut self) -> impl Iterator<Item = Value> + use<> {
        let parts = std::mem::take(&mut self.parts).into_iter();
        parts.filter_map(|part| serde_json::from_slice(&part).ok())
    }

    /// Adds the header that lists the missing nodes, if there are any.
    pub(crate) fn mark_missing(&self, mut response: Response) -> Response {
        let names = self.missing.join(", ");
        if let (false, Ok(names)) = (names.is_empty(), HeaderValue::from_bytes(names.as_bytes())) {
            response.headers_mut().insert(MISSING, names);
        }
        response
    }
}

fn no_response(node: &str) -> ApiError {
    ApiError::unavailable(format!("node {node} did not respond; repeat the request"))
}

impl Management {
    /// Collects every peer's partial result.
    pub(crate) async fn gather(&self, caller: &Caller, request: &RequestHead) -> PeerResults {
        let mut peers = PeerResults::default();
        let mut responses = self.broadcast(caller, request).await;
        sort::by(&mut responses, |(a, _), (b, _)| a.cmp(b));
        for (name, response) in responses {
            let part = response.filter(|response| response.status == 200).map(|it| it.body);
            match part.filter(|part| serde_json::from_slice::<IgnoredAny>(part).is_ok()) {
                Some(part) => peers.parts.push(part.into()),
                None => peers.missing.push(name),
            }
        }
        peers
    }

    /// Sends the request to every peer and returns the first response that is not a 404.
    pub(crate) async fn broadcast_find(
        &self,
        caller: &Caller,
        request: &RequestHead,
    ) -> Option<Response> {
        let response = self.broadcast(caller, request).await;
        let found = response.into_iter().filter_map(|(_, response)| response);
        found.filter(|response| response.status != 404).map(relay).next()
    }

    /// Like [`Self::broadcast_find`].
    ///
    /// # Errors
    ///
    /// 503 if no peer has the object, and a running one did not respond.
    pub(crate) async fn find_on_all_peers(
        &self,
        caller: &Caller,
        request: &RequestHead,
    ) -> Result<Option<Response>, ApiError> {
        let mut running = self.admin.members();
        running.retain(MemberView::is_running);
        let mut outcome = Ok(None);
        for (name, response) in self.broadcast(caller, request).await {
            match response {
                Some(response) if response.status != 404 => return Ok(Some(relay(response))),
                None if running.iter().any(|member| member.name == name) => {
                    outcome = Err(no_response(&name))
                }
                _ => {}
            }
        }
        outcome
    }

    /// Sends the request to every peer and returns all responses, whatever their status.
    pub(crate) async fn peer_responses(
        &self,
        caller: &Caller,
        request: &RequestHead,
    ) -> Vec<PeerResponse> {
        self.broadcast(caller, request)
            .await
            .into_iter()
            .filter_map(|(_, response)| response)
            .collect()
    }

    /// Sends a request that every running peer has to carry out. Returns the response with the
    /// highest status other than 404, so that no success hides a refusal.
    ///
    /// # Errors
    ///
    /// 503 with the name of a running peer that did not respond, or has failed.
    pub(crate) async fn instruct_peers(
        &self,
        caller: &Caller,
        request: &RequestHead,
    ) -> Result<Option<Response>, ApiError> {
        let mut running = self.admin.members();
        running.retain(MemberView::is_running);
        let mut responses = Vec::new();
        for (name, response) in self.broadcast(caller, request).await {
            if response.is_none() && running.iter().any(|member| member.name == name) {
                return Err(no_response(&name));
            }
            let Some(response) = response else { continue };
            let status = response.status;
            if status >= 500 {
                let text = format!("node {name} failed with status {status}; repeat the request");
                return Err(ApiError::unavailable(text));
            }
            if status != 404 {
                responses.push(response);
            }
        }
        Ok(responses.into_iter().max_by_key(|response| response.status).map(relay))
    }

    async fn broadcast(
        &self,
        caller: &Caller,
        request: &RequestHead,
    ) -> Vec<(Arc<str>, Option<PeerResponse>)> {
        let members = if request.local_only { Vec::new() } else { self.admin.members() };
        let mut response = Vec::new();
        let mut pending = JoinSet::new();
        for member in members.into_iter().filter(|member| !member.here) {
            if !member.is_running() || !member.connected {
                response.push((member.name, None));
                continue;
            }
            let admin = Arc::clone(&self.admin);
            let question = request.to_peer_request(caller, true, Vec::new());
            pending.spawn(async move {
                let response = admin.ask_peer(&member.name, question).await;
                let response = response.inspect_err(
                    |error| tracing::debug!(%error, "peer did not respond to an API request"),
                );
                (member.name, response.ok())
            });
        }
        while let Some(joined) = pending.join_next().await {
            response.extend(joined.ok());
        }
        response
    }

    /// Forwards the request to `node` and relays the response.
    pub(crate) async fn forward(
        &self,
        node: &str,
        caller: &Caller,
        request: &RequestHead,
        body: Vec<u8>,
    ) -> Result<Response, ApiError> {
        self.ask_one(node, caller, request, body).await.map(relay)
    }

    /// Like [`Self::forward`], for a response of any size, which is passed on as it arrives.
    pub(crate) async fn forward_download(
        &self,
        node: &str,
        caller: &Caller,
        request: &RequestHead,
    ) -> Result<Response, ApiError> {
        let question = request.to_peer_request(caller, false, Vec::new());
        let response = self.admin.download_from_peer(node, question).await;
        let response = response.map_err(|error| ApiError::unavailable(error.to_string()))?;
        Ok(relay_body(response.status, download::to_body(response.body)))
    }

    /// Like [`Self::forward`], for a route that 0.2.0 lacks and a queue that this node has found.
    pub(crate) async fn forward_to_leader(
        &self,
        node: &str,
        caller: &Caller,
        request: &RequestHead,
    ) -> Result<Response, ApiError> {
        let response = self.ask_one(node, caller, request, Vec::new()).await?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status == 404 && body["error"] != "not_found" {
            return Err(ApiError::unavailable(format!(
                "the queue's leader {node} runs an older release, or has just deleted the queue"
            )));
        }
        Ok(relay(response))
    }

    async fn ask_one(
        &self,
        node: &str,
        caller: &Caller,
        request: &RequestHead,
        body: Vec<u8>,
    ) -> Result<PeerResponse, ApiError> {
        let response =
            self.admin.ask_peer(node, request.to_peer_request(caller, false, body)).await;
        response.map_err(|error| ApiError::unavailable(error.to_string()))
    }
}

fn relay(response: PeerResponse) -> Response {
    relay_body(response.status, response.body)
}

fn relay_body(status: u16, body: impl IntoResponse) -> Response {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    let json = HeaderValue::from_static("application/json");
    let mut response = (status, body).into_response();
    if status != StatusCode::NO_CONTENT {
        response.headers_mut().insert(header::CONTENT_TYPE, json);
    }
    response
}

/// Merges a peer's statistics into `to`. Numbers are summed, samples are matched by timestamp, and
/// other lists are concatenated.
pub(crate) fn merge(to: &mut Value, more: Value) {
    match (to, more) {
        (Value::Object(to), Value::Object(more)) => {
            for (key, value) in more {
                match to.get_mut(&key) {
                    Some(Value::Array(own)) if key == "samples" => merge_samples(own, value),
                    // Before the later time, the sum lacks a node.
                    Some(own) if key == "leveret_oldest" => {
                        if own["timestamp"].as_u64() < value["timestamp"].as_u64() {
                            *own = value;
                        }
                    }
                    // Averages are summed like their samples; timestamps are not.
                    Some(own) if key != "timestamp" => merge(own, value),
                    Some(_) => {}
                    None => drop(to.insert(key, value)),
                }
            }
        }
        (Value::Array(to), Value::Array(more)) => to.extend(more),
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

/// Sums the samples of the times that both lists have. Nodes sample at different moments, so one
/// list can be a step ahead, and a sum that lacks a node would show as a dip and a spike.
fn merge_samples(to: &mut Vec<Value>, more: Value) {
    let Value::Array(more) = more else { return };
    let mut by_time: HashMap<_, _> =
        more.into_iter().map(|sample| (sample["timestamp"].as_u64(), sample)).collect();
    to.retain_mut(|own| {
        let Some(other) = by_time.remove(&own["timestamp"].as_u64()) else { return false };
        merge(own, other);
        true
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn merge_sums_counters_and_matches_samples_by_timestamp() {
        let mut sum = json!({
            "publish": 1,
            "publish_details": {"rate": 1.5, "samples": [{"sample": 1, "timestamp": 10}, {"sample": 2, "timestamp": 5}]},
            "listeners": ["a"],
        });
        merge(
            &mut sum,
            json!({
                "publish": 2,
                "publish_details": {"rate": 2.0, "samples": [{"sample": 6, "timestamp": 15}, {"sample": 4, "timestamp": 10}]},
                "listeners": ["b"],
                "get": 7,
            }),
        );
        let wanted = json!({
            "publish": 3,
            "publish_details": {"rate": 3.5, "samples": [{"sample": 5, "timestamp": 10}]},
            "listeners": ["a", "b"],
            "get": 7,
        });
        assert_eq!(sum, wanted);
    }
}

//! Request builders shared by the verbs that change the broker's state.

use super::Options;
use anyhow::Context as _;
use leveret_api::to_json;
use leveret_client::http::Method;
use serde::Serialize;
use serde_json::Value;

/// A management API request.
pub(super) struct Request {
    method: Method,
    path: String,
    body: Option<Value>,
    /// Whether a 404 response counts as success.
    optional: bool,
}

pub(super) fn put(path: String, body: &impl Serialize) -> Request {
    Request { method: Method::PUT, path, body: Some(to_json(body)), optional: false }
}

pub(super) fn post(path: String, body: &impl Serialize) -> Request {
    Request { method: Method::POST, path, body: Some(to_json(body)), optional: false }
}

pub(super) fn delete_with_body(path: String, body: &impl Serialize) -> Request {
    Request { method: Method::DELETE, path, body: Some(to_json(body)), optional: false }
}

impl Request {
    /// Sends the request and returns the response body.
    pub(super) async fn send(self, options: &Options) -> anyhow::Result<Value> {
        if self.optional {
            return Ok(options
                .target
                .call_optional(self.method, &self.path)
                .await?
                .unwrap_or_default());
        }
        options.target.call(self.method, &self.path, self.body.as_ref()).await
    }
}

pub(super) fn delete(path: String) -> Request {
    Request { method: Method::DELETE, path, body: None, optional: false }
}

/// Builds a DELETE request that also succeeds if the object does not exist.
pub(super) fn delete_if_exists(path: String) -> Request {
    Request { optional: true, ..delete(path) }
}

/// Prints `message`, then sends the requests in order. Stops at the first failure.
pub(super) async fn send_all(
    options: &Options,
    message: &str,
    requests: Vec<Request>,
) -> anyhow::Result<()> {
    options.print_info(message);
    for request in requests {
        request.send(options).await?;
    }
    Ok(())
}

/// Parses a JSON argument. `what` names it in the error.
pub(super) fn parse_json(what: &str, text: &str) -> anyhow::Result<Value> {
    serde_json::from_str(text).with_context(|| format!("invalid JSON in the {what}: {text}"))
}

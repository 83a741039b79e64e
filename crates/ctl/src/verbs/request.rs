//! What the verbs that change something have in common: what they say, and the requests that they make.

use super::Options;
use anyhow::Context as _;
use hyper::Method;
use serde_json::Value;

/// One request.
pub(super) struct Request {
    method: Method,
    path: String,
    body: Option<Value>,
    /// Nothing may be there.
    optional: bool,
}

pub(super) fn put(path: String, body: Value) -> Request {
    Request { method: Method::PUT, path, body: Some(body), optional: false }
}

pub(super) fn post(path: String, body: Value) -> Request {
    Request { method: Method::POST, path, body: Some(body), optional: false }
}

pub(super) fn delete_with(path: String, body: Value) -> Request {
    Request { method: Method::DELETE, path, body: Some(body), optional: false }
}

impl Request {
    /// Makes it, and returns the answer.
    pub(super) async fn make(self, options: &Options) -> anyhow::Result<Value> {
        if self.optional {
            return Ok(options.target.find(self.method, &self.path).await?.unwrap_or_default());
        }
        options.target.call(self.method, &self.path, self.body.as_ref()).await
    }
}

pub(super) fn delete(path: String) -> Request {
    Request { method: Method::DELETE, path, body: None, optional: false }
}

/// Deletes what may be gone already.
pub(super) fn delete_if_there(path: String) -> Request {
    Request { optional: true, ..delete(path) }
}

/// Says what is being done and makes the requests one after the other, up to the first that is refused.
pub(super) async fn carry_out(
    options: &Options,
    says: &str,
    requests: Vec<Request>,
) -> anyhow::Result<()> {
    options.say(says);
    for request in requests {
        request.make(options).await?;
    }
    Ok(())
}

/// JSON that was given as an argument.
pub(super) fn json_of(what: &str, text: &str) -> anyhow::Result<Value> {
    serde_json::from_str(text).with_context(|| format!("the {what} is no JSON: {text}"))
}

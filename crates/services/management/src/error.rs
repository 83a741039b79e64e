//! API errors, with RabbitMQ's status codes and its `{"error": ..., "reason": ...}` body.

use crate::json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use leveret_api::ErrorBody;
use leveret_model::BrokerError;
use leveret_model::json::JsonError;
use leveret_model::view::{ReplicaChangeError, WorkbenchError};
use serde_json::{Value, json};

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    status: StatusCode,
    error: &'static str,
    /// Usually a string. RabbitMQ reports some errors as a list.
    reason: Value,
    /// Whether to send `WWW-Authenticate`, which makes a browser prompt for a password.
    challenge: bool,
    /// Whether the body is the reason as plain text instead of JSON.
    is_text: bool,
}

impl ApiError {
    fn new(status: StatusCode, error: &'static str, reason: impl Into<Value>) -> Self {
        Self { status, error, reason: reason.into(), challenge: false, is_text: false }
    }

    /// 400: the request is invalid.
    pub(crate) fn bad_request(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// 400: the body is not a JSON object.
    pub(crate) fn not_json() -> Self {
        Self::bad_request("not_json")
    }

    /// 400 with a custom `error` field.
    pub(crate) fn bad(error: &'static str, reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error, reason)
    }

    /// 400: a value is invalid. The reason is a two-element list, as in RabbitMQ.
    // rabbitmq: an Erlang tuple, such as `{not_int, priority}`
    pub(crate) fn bad_value(word: &'static str, what: &str) -> Self {
        Self::bad_request(json!([word, what]))
    }

    /// 401: credentials are missing or wrong. RabbitMQ spells this `not_authorized`, with a z.
    pub(crate) fn login_failed(reason: impl Into<Value>) -> Self {
        Self { challenge: true, ..Self::new(StatusCode::UNAUTHORIZED, "not_authorized", reason) }
    }

    /// 401: the user is authenticated but not authorised. RabbitMQ spells this `not_authorised`.
    pub(crate) fn not_allowed(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
    }

    /// 400 in the format of RabbitMQ's policy, parameter and limit validation.
    pub(crate) fn validation(reason: &str) -> Self {
        Self::bad_request(format!("Validation failed\n\n{reason}\n"))
    }

    /// 400: a permission pattern is not a valid regular expression. The reason mimics an Erlang
    /// tuple.
    // rabbitmq: an Erlang string is a list of code points
    pub(crate) fn invalid_regexp(pattern: impl Into<Value>, reason: &str, at: usize) -> Self {
        Self::bad_request(json!(["invalid_regexp", pattern.into(), [code_points(reason), at]]))
    }

    /// 404: the caller may not see the object.
    pub(crate) fn hidden() -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", "Not Found")
    }

    /// 404 with a specific reason.
    pub(crate) fn missing(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", reason)
    }

    /// 404: the object does not exist.
    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found")
    }

    /// Appends context in parentheses to the reason.
    pub(crate) fn with_context(mut self, context: &str) -> Self {
        self.reason = Value::String(format!("{} ({context})", self.reason()));
        self
    }

    /// Formats a two-element reason as an Erlang tuple.
    pub(crate) fn with_term(mut self) -> Self {
        if let Some([Value::String(word), Value::String(what)]) =
            self.reason.as_array().map(Vec::as_slice)
        {
            self.reason = Value::String(format!("{{{word},<<\"{what}\">>}}"));
        }
        self
    }

    /// Makes the body plain text, as it is for a malformed id and for some malformed queries.
    pub(crate) fn into_text(self) -> Self {
        Self { is_text: true, ..self }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the reason as a string.
    pub(crate) fn reason(&self) -> String {
        self.reason.as_str().map_or_else(|| self.reason.to_string(), str::to_owned)
    }

    /// Gives a generic 404 a specific reason, as RabbitMQ's newer handlers do. Other errors,
    /// including [`Self::hidden`], are unchanged.
    pub(crate) fn or_missing(self, reason: &'static str) -> Self {
        if self == Self::not_found() { Self::missing(reason) } else { self }
    }

    /// 429: too many logins of this user from this address have failed.
    pub(crate) fn too_many_failures() -> Self {
        let reason = "Too many failed logins from this address; try again in a minute";
        Self::new(StatusCode::TOO_MANY_REQUESTS, "too_many_requests", reason)
    }

    /// 503: the operation is not possible now, or its outcome is unknown. The reason says what to
    /// do.
    pub(crate) fn unavailable(reason: impl Into<Value>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", reason)
    }

    /// 405: the path exists but does not support the method.
    pub(crate) fn method_not_allowed() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", "Method Not Allowed")
    }
}

/// Returns RabbitMQ's error text for an invalid pattern, wrapped at 80 columns as Erlang prints it.
pub(crate) fn bad_pattern(reason: &str, at: usize) -> String {
    const WIDTH: usize = 80;
    let before = "pattern should be regular expression but is invalid: ";
    let reason = reason.replace('\\', "\\\\");
    let line = format!("{before}{{\"{reason}\",{at}}}");
    if line.len() <= WIDTH {
        return line;
    }
    let indent = " ".repeat(before.len() + 1);
    format!("{before}{{\"{reason}\",\n{indent}{at}}}")
}

/// Converts a string to a list of code points, which is how RabbitMQ renders an Erlang string.
pub(crate) fn code_points(text: &str) -> Value {
    text.chars().map(u32::from).collect()
}

impl From<JsonError> for ApiError {
    fn from(error: JsonError) -> Self {
        match error {
            JsonError::Invalid(reason) => Self::bad_request(reason),
            JsonError::BadValue { word, subject } => Self::bad_value(word, &subject),
        }
    }
}

impl From<BrokerError> for ApiError {
    // rabbitmq: rabbit_mgmt_util direct_request
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::NotFound(_)
            | BrokerError::NoSuchRecord { .. }
            | BrokerError::VhostNotFound(_) => Self::not_found(),
            BrokerError::AccessRefused { .. }
            | BrokerError::TopicAccessRefused { .. }
            | BrokerError::ReservedName(_)
            | BrokerError::SystemExchange(_)
            | BrokerError::DefaultExchange => Self::not_allowed("Access refused."),
            BrokerError::VhostProtected(vhost) => {
                let reason = format!(
                    "Refusing to delete virtual host '{vhost}' because it is protected from deletion"
                );
                Self::new(StatusCode::PRECONDITION_FAILED, "precondition_failed", reason)
            }
            BrokerError::Validation(reason) => Self::validation(&reason),
            BrokerError::InvalidPattern { reason, at, .. } => {
                Self::validation(&bad_pattern(&reason, at))
            }
            BrokerError::Unsettled(reason) => Self::unavailable(&*reason),
            BrokerError::HomeNodeDown { queue, node } => Self::unavailable(format!(
                "{queue} has no replica that can become leader; restart node '{node}', or check `leveret ctl cluster_status`"
            )),
            BrokerError::ShuttingDown => {
                Self::unavailable("the broker is shutting down; retry on another node")
            }
            other => Self::bad_request(other.explain()),
        }
    }
}

impl From<ReplicaChangeError> for ApiError {
    fn from(error: ReplicaChangeError) -> Self {
        match error {
            ReplicaChangeError::Refused(reason) => Self::bad_request(reason),
            ReplicaChangeError::Broker(error) => error.into(),
        }
    }
}

impl From<WorkbenchError> for ApiError {
    fn from(error: WorkbenchError) -> Self {
        let reason = error.to_string();
        match error {
            WorkbenchError::QueueGone | WorkbenchError::MessageGone => Self::missing(reason),
            WorkbenchError::Stale | WorkbenchError::NotCounted(_) => {
                Self::new(StatusCode::CONFLICT, "conflict", reason)
            }
            WorkbenchError::NotLeader | WorkbenchError::Paused | WorkbenchError::Unavailable(_) => {
                Self::unavailable(reason)
            }
            WorkbenchError::Refused(_) => Self::bad_request(reason),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        // rabbitmq: cowboy sends a 405 with an `Allow` header and no body
        if self.status == StatusCode::METHOD_NOT_ALLOWED {
            return self.status.into_response();
        }
        if self.is_text {
            return (self.status, self.reason()).into_response();
        }
        let body = ErrorBody { error: self.error.to_owned(), reason: self.reason };
        let mut response = (self.status, json::response(&body)).into_response();
        if self.challenge {
            let challenge = HeaderValue::from_static("Basic realm=\"RabbitMQ Management\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

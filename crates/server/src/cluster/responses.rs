//! The responses that the control routes of a running, waiting and stopped broker share.

use axum::extract::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use leveret_api::control::Joined;
use leveret_api::to_json;
use leveret_ctl::control_api::UNREACHABLE;
use serde_json::{Value, json};

use super::membership::{MemberRecord, MembershipFileError};

/// A rejected request, with the reason for the operator.
pub(super) struct Rejection {
    /// The kind of error, which determines the command's exit code.
    error: &'static str,
    pub(super) reason: String,
}

impl Rejection {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self { error: "bad_request", reason: reason.into() }
    }

    pub(super) fn unreachable(reason: String) -> Self {
        Self { error: UNREACHABLE, reason }
    }
}

impl From<MembershipFileError> for Rejection {
    fn from(error: MembershipFileError) -> Self {
        Self::new(error.to_string())
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let body = json!({"error": self.error, "reason": self.reason});
        (StatusCode::BAD_REQUEST, Json(body)).into_response()
    }
}

/// Returns the response to a request that has made this broker a node of a cluster.
pub(super) fn joined(record: &MemberRecord) -> Json<Value> {
    let cluster = Some(record.cluster().to_string());
    let node = Some(record.node().0);
    Json(to_json(&Joined { already_member: None, cluster, node }))
}

/// Returns the response to a request to join the cluster that this node belongs to.
pub(super) fn already_member() -> Json<Value> {
    Json(to_json(&Joined { already_member: Some(true), ..Joined::default() }))
}

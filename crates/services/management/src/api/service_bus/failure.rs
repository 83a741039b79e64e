//! The errors of the administration API, with the status codes by which the SDKs tell them apart.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use leveret_model::BrokerError;
use leveret_service_bus::{Error, atom};

use crate::error::ApiError;

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) detail: String,
}

impl Failure {
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, detail: detail.into() }
    }

    pub(super) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    pub(super) fn unauthorized(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, detail)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error {
            Error::Exists(_) => StatusCode::CONFLICT,
            Error::NotFound(_) => StatusCode::NOT_FOUND,
            Error::Limit(_) => StatusCode::FORBIDDEN,
            Error::Invalid(_) | Error::Unsupported(_) => StatusCode::BAD_REQUEST,
        };
        Self::new(status, error.to_string())
    }
}

impl From<BrokerError> for Failure {
    fn from(error: BrokerError) -> Self {
        let explanation = error.explain();
        let error = ApiError::from(error);
        let is_transient = error.status() == StatusCode::SERVICE_UNAVAILABLE;
        Self::new(error.status(), if is_transient { error.reason() } else { explanation })
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = atom::error(self.status.as_u16(), &self.detail);
        (self.status, [(CONTENT_TYPE, "application/xml;charset=utf-8")], body).into_response()
    }
}

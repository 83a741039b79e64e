//! Compresses scrape responses for clients that accept gzip, as Prometheus does.

use axum::extract::FromRequestParts;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, VARY};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::convert::Infallible;
use std::io::Write as _;

/// The content coding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Identity,
    Gzip,
}

impl Encoding {
    // spec: RFC 9110, 12.5.3
    fn accepted_by(headers: &HeaderMap) -> Self {
        let lists = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
        let accepts_gzip = lists.flat_map(|list| list.split(',')).any(|entry| {
            let (name, weight) = entry.split_once(';').unwrap_or((entry, ""));
            let weight = weight.split_once('=').and_then(|(_, q)| q.trim().parse::<f32>().ok());
            name.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
        });
        if accepts_gzip { Self::Gzip } else { Self::Identity }
    }

    pub(super) fn encoder(self) -> Encoder {
        match self {
            Self::Identity => Encoder::Identity(Vec::new()),
            Self::Gzip => Encoder::Gzip(Box::new(GzEncoder::new(Vec::new(), Compression::fast()))),
        }
    }

    /// Returns the headers that describe a body from [`Self::encoder`].
    pub(super) fn headers(self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
        if self == Self::Gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers
    }
}

/// Encodes a body. Compression takes CPU time, so it belongs on a worker thread.
pub(super) enum Encoder {
    Identity(Vec<u8>),
    Gzip(Box<GzEncoder<Vec<u8>>>),
}

impl Encoder {
    /// Adds text, and returns the encoded bytes so far, which the caller may take.
    pub(super) fn write(&mut self, text: &str) -> &mut Vec<u8> {
        match self {
            Self::Identity(bytes) => {
                bytes.extend_from_slice(text.as_bytes());
                bytes
            }
            Self::Gzip(gzip) => {
                assert!(gzip.write_all(text.as_bytes()).is_ok(), "it writes to memory");
                gzip.get_mut()
            }
        }
    }

    /// Returns the remaining bytes.
    pub(super) fn finish(self) -> Vec<u8> {
        match self {
            Self::Identity(bytes) => bytes,
            Self::Gzip(gzip) => {
                gzip.finish().unwrap_or_else(|_| unreachable!("it writes to memory"))
            }
        }
    }
}

impl<S: Sync> FromRequestParts<S> for Encoding {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::accepted_by(&parts.headers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fake;
    use crate::with_per_object_metrics;
    use axum::Router;
    use axum::body::Body;
    use axum::http::Request;
    use std::io;
    use tower::ServiceExt as _;

    /// Returns whether the response was compressed, and its text.
    async fn scrape(router: Router, path: &str, accepted: &str) -> (bool, String) {
        let request = Request::get(path).header(ACCEPT_ENCODING, accepted);
        let response = router.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        let is_gzip = response.headers().get(CONTENT_ENCODING).is_some_and(|it| it == "gzip");
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let text = match is_gzip {
            true => io::read_to_string(flate2::read::GzDecoder::new(&*bytes)),
            false => io::read_to_string(&*bytes),
        };
        (is_gzip, text.unwrap())
    }

    #[tokio::test]
    async fn every_endpoint_is_compressed_only_on_request() {
        let router = Fake::new().state().metrics_router("/metrics");
        for path in ["", "/per-object", "/detailed", "/memory-breakdown"] {
            for (accepted, expected) in
                [("br, GZIP;q=0.5", true), ("gzip; q=0", false), ("identity", false)]
            {
                let path = format!("/metrics{path}");
                let (is_gzip, text) = scrape(router.clone(), &path, accepted).await;
                assert_eq!(is_gzip, expected, "{path} {accepted}");
                assert!(text.contains("rabbitmq_identity_info{"), "{text}");
            }
        }
    }

    #[tokio::test]
    async fn default_endpoint_can_report_each_object() {
        let fake = Fake::new();
        fake.call("PUT", "/api/queues/%2F/orders", Some(serde_json::json!({}))).await;
        let router = fake.state().metrics_router("/metrics");
        assert!(!scrape(router.clone(), "/metrics", "gzip").await.1.contains("orders"));
        let (_, text) = scrape(with_per_object_metrics(router), "/metrics", "gzip").await;
        assert!(text.contains("queue=\"orders\""), "{text}");
    }
}

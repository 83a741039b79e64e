//! Test support: a clock, and a web server on loopback.

use crate::Clock;
use axum::Router;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use leveret_model::Timestamp;
use leveret_model::auth::WallClockOffset;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns a clock that runs `slow_ms` behind the wall clock.
pub(crate) fn clock(slow_ms: u64) -> Arc<dyn Clock> {
    Arc::new(SlowClock { slow_ms, offset: WallClockOffset::default() })
}

struct SlowClock {
    slow_ms: u64,
    offset: WallClockOffset,
}

impl Clock for SlowClock {
    #[expect(clippy::disallowed_methods, reason = "tokens are judged by the wall clock")]
    fn now(&self) -> Timestamp {
        let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        Timestamp(wall_ms - self.slow_ms)
    }

    fn wall_offset(&self) -> &WallClockOffset {
        self.offset.set_ms(self.slow_ms.cast_signed());
        &self.offset
    }
}

/// Serves until the runtime ends, and returns the address. `respond` gets the URI, the headers
/// and the body of each request.
pub(crate) async fn web_server(
    respond: impl Fn(Uri, HeaderMap, String) -> Response + Send + Sync + 'static,
) -> std::net::SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, respond) = (listener.local_addr().unwrap(), Arc::new(respond));
    let router = Router::new().fallback(move |uri: Uri, headers: HeaderMap, body: String| {
        std::future::ready(respond(uri, headers, body))
    });
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

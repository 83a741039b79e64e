//! Revocation lists from HTTP distribution points, cached by URL.
//!
//! rustls verifies certificates synchronously, so a handshake that needs a download blocks its
//! thread, after handing the thread's other tasks to another one.

use super::LIST_BYTES_MAX;
use super::list::List;
use leveret_client::http::{self, HttpClient, HttpOptions, HttpUrl, Method};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::pki_types::UnixTime;
use tracing::warn;

/// The time after a download, successful or not, before a handshake starts the next one.
pub(in crate::net::tls) const REFRESH_SECONDS: u64 = 10;

/// The maximum number of handshakes that wait for downloads, each on a thread. A further one uses
/// the previous lists, or fails if there are none.
const WAITERS_MAX: usize = 64;

/// The maximum number of cached URLs. A further one replaces the least recently downloaded.
const URLS_MAX: usize = 256;

/// The downloads of one listener.
#[derive(Debug)]
pub(super) struct Downloads {
    timeout: Duration,
    points: Mutex<BTreeMap<String, Arc<Point>>>,
    waiters: Semaphore,
}

/// One distribution point.
#[derive(Debug, Default)]
struct Point {
    /// Held during a download, so that concurrent handshakes share it.
    downloading: Mutex<()>,
    last: Mutex<Option<Attempt>>,
}

/// The state after a download.
#[derive(Clone, Debug)]
struct Attempt {
    ended_at_s: u64,
    /// The lists of the last download that succeeded.
    lists: Arc<[List]>,
}

impl Downloads {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, points: Mutex::default(), waiters: Semaphore::new(WAITERS_MAX) }
    }

    /// Returns the lists at `url`: none if it is not HTTP or has never answered.
    ///
    /// # Errors
    /// Fails if the first download from `url` is due and this handshake cannot wait for it.
    pub(super) fn get(&self, url: &str, now: UnixTime) -> Result<Arc<[List]>, CertificateError> {
        let Ok(parsed) = url.parse::<HttpUrl>() else { return Ok(Arc::default()) };
        let point = self.point(url);
        let now_s = now.as_secs();
        if let Some(lists) = point.fresh(now_s) {
            return Ok(lists);
        }
        let runtime = Handle::try_current().ok();
        let runtime = runtime.filter(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread);
        let (Some(runtime), Ok(_permit)) = (runtime, self.waiters.try_acquire()) else {
            return point.previous().ok_or(CertificateError::UnknownRevocationStatus);
        };
        Ok(crate::net::workers::run_blocking(|| {
            let _downloading = point.downloading.lock();
            point.fresh(now_s).unwrap_or_else(|| {
                let lists = match runtime.block_on(download(&parsed, self.timeout)) {
                    Ok(lists) => lists.into(),
                    Err(reason) => {
                        warn!(url = %parsed, reason, "cannot download a CRL");
                        point.previous().unwrap_or_default()
                    }
                };
                // The latest possible end, so that a slow server is not asked again at once.
                let ended_at_s = now_s.saturating_add(self.timeout.as_secs());
                *point.last.lock() = Some(Attempt { ended_at_s, lists: Arc::clone(&lists) });
                lists
            })
        }))
    }

    fn point(&self, url: &str) -> Arc<Point> {
        let mut points = self.points.lock();
        if points.len() >= URLS_MAX && !points.contains_key(url) {
            let ended = |point: &Point| point.last.lock().as_ref().map(|last| last.ended_at_s);
            let oldest = points.iter().min_by_key(|(_, point)| ended(point).unwrap_or(u64::MAX));
            if let Some(oldest) = oldest.map(|(url, _)| url.clone()) {
                points.remove(&oldest);
            }
        }
        Arc::clone(points.entry(url.to_owned()).or_default())
    }
}

impl Point {
    fn fresh(&self, now_s: u64) -> Option<Arc<[List]>> {
        let last = self.last.lock().clone()?;
        (now_s < last.ended_at_s.saturating_add(REFRESH_SECONDS)).then_some(last.lists)
    }

    fn previous(&self) -> Option<Arc<[List]>> {
        self.last.lock().clone().map(|last| last.lists)
    }
}

async fn download(url: &HttpUrl, timeout: Duration) -> Result<Vec<List>, String> {
    let options = HttpOptions { timeout: Some(timeout), keep_alive: None, ..Default::default() };
    let client = HttpClient::new(url, options).map_err(|error| error.to_string())?;
    let response = http::send(client.request(Method::GET, url), LIST_BYTES_MAX).await;
    let response = response.map_err(|error| error.to_string())?;
    if !response.status.is_success() {
        return Err(format!("status {}", response.status));
    }
    Ok(List::parse_all(&response.body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_keeps_a_bounded_number_of_urls() {
        let downloads = Downloads::new(Duration::ZERO);
        for n in 0..=URLS_MAX as u64 {
            let attempt = Attempt { ended_at_s: n, lists: Arc::default() };
            *downloads.point(&format!("url-{n}")).last.lock() = Some(attempt);
        }
        let points = downloads.points.lock();
        assert_eq!(points.len(), URLS_MAX);
        assert!(!points.contains_key("url-0") && points.contains_key("url-1"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn handshake_beyond_the_waiter_limit_uses_the_previous_lists_or_fails() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/ca.crl", listener.local_addr().unwrap());
        let downloads = Downloads::new(Duration::ZERO);
        let _all = downloads.waiters.try_acquire_many(WAITERS_MAX as u32).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(REFRESH_SECONDS));
        assert!(downloads.get(&url, now).is_err());
        let lists: Arc<[List]> = Vec::new().into();
        let attempt = Attempt { ended_at_s: 0, lists: Arc::clone(&lists) };
        *downloads.point(&url).last.lock() = Some(attempt);
        assert!(Arc::ptr_eq(&downloads.get(&url, now).unwrap(), &lists));
    }
}

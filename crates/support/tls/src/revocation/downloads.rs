//! Revocation lists from HTTP distribution points, cached by URL.
//!
//! rustls verifies certificates synchronously, so a handshake that needs a download blocks its
//! thread, after handing the thread's other tasks to another one.

use super::list::List;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::pki_types::UnixTime;
use tracing::warn;

/// The time after a download, successful or not, before a handshake starts the next one.
pub const REFRESH_SECONDS: u64 = 10;

/// The maximum number of handshakes that wait for downloads, each on a thread. A further one uses
/// the previous lists, or fails if there are none.
const WAITERS_MAX: usize = 64;

/// The maximum number of cached URLs. A further one replaces the least recently downloaded.
const URLS_MAX: usize = 256;

/// The HTTP client for distribution points, which lives above this crate.
pub trait Downloader: Debug + Send + Sync {
    /// Returns `url` as a log may show it, or `None` if it is not an HTTP URL.
    fn describe(&self, url: &str) -> Option<String>;

    /// Hands the thread's other tasks to another thread, and calls `work`. Does not call it if this
    /// thread must not block.
    fn run_blocking(&self, work: &mut dyn FnMut());

    /// Returns the body at `url`. Only the `work` of [`Self::run_blocking`] calls this.
    ///
    /// # Errors
    /// Fails with the reason, also if the body exceeds [`super::LIST_BYTES_MAX`].
    fn download(&self, url: &str, timeout: Duration) -> Result<Vec<u8>, String>;
}

/// The downloads of one listener.
#[derive(Debug)]
pub(super) struct Downloads {
    downloader: Arc<dyn Downloader>,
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
    pub(super) fn new(downloader: Arc<dyn Downloader>, timeout: Duration) -> Self {
        Self { downloader, timeout, points: Mutex::default(), waiters: Semaphore::new(WAITERS_MAX) }
    }

    /// Returns the lists at `url`: none if it is not HTTP or has never answered.
    ///
    /// # Errors
    /// Fails if the first download from `url` is due and this handshake cannot wait for it.
    pub(super) fn get(&self, url: &str, now: UnixTime) -> Result<Arc<[List]>, CertificateError> {
        let Some(shown) = self.downloader.describe(url) else { return Ok(Arc::default()) };
        let point = self.point(url);
        let now_s = now.as_secs();
        if let Some(lists) = point.fresh(now_s) {
            return Ok(lists);
        }
        let mut lists = None;
        if let Ok(_permit) = self.waiters.try_acquire() {
            let mut refresh = || lists = Some(self.refresh(&point, url, &shown, now_s));
            self.downloader.run_blocking(&mut refresh);
        }
        lists.or_else(|| point.previous()).ok_or(CertificateError::UnknownRevocationStatus)
    }

    /// Downloads the lists of a point, or waits for the handshake that does so.
    fn refresh(&self, point: &Point, url: &str, shown: &str, now_s: u64) -> Arc<[List]> {
        let _downloading = point.downloading.lock();
        if let Some(lists) = point.fresh(now_s) {
            return lists;
        }
        let body = self.downloader.download(url, self.timeout);
        let lists = match body.and_then(|body| Ok(List::parse_all(&body)?)) {
            Ok(lists) => lists.into(),
            Err(reason) => {
                warn!(url = %shown, reason, "cannot download a CRL");
                point.previous().unwrap_or_default()
            }
        };
        // The latest possible end, so that a slow server is not asked again at once.
        let ended_at_s = now_s.saturating_add(self.timeout.as_secs());
        *point.last.lock() = Some(Attempt { ended_at_s, lists: Arc::clone(&lists) });
        lists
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

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Unreachable;

    impl Downloader for Unreachable {
        fn describe(&self, url: &str) -> Option<String> {
            Some(url.to_owned())
        }

        fn run_blocking(&self, work: &mut dyn FnMut()) {
            work();
        }

        fn download(&self, _: &str, _: Duration) -> Result<Vec<u8>, String> {
            Err("unreachable".to_owned())
        }
    }

    #[test]
    fn cache_keeps_a_bounded_number_of_urls() {
        let downloads = Downloads::new(Arc::new(Unreachable), Duration::ZERO);
        for n in 0..=URLS_MAX as u64 {
            let attempt = Attempt { ended_at_s: n, lists: Arc::default() };
            *downloads.point(&format!("url-{n}")).last.lock() = Some(attempt);
        }
        let points = downloads.points.lock();
        assert_eq!(points.len(), URLS_MAX);
        assert!(!points.contains_key("url-0") && points.contains_key("url-1"));
    }

    #[test]
    fn handshake_beyond_the_waiter_limit_uses_the_previous_lists_or_fails() {
        let url = "http://127.0.0.1/ca.crl";
        let downloads = Downloads::new(Arc::new(Unreachable), Duration::ZERO);
        let _all = downloads.waiters.try_acquire_many(WAITERS_MAX as u32).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(REFRESH_SECONDS));
        assert!(downloads.get(url, now).is_err());
        let lists: Arc<[List]> = Vec::new().into();
        let attempt = Attempt { ended_at_s: 0, lists: Arc::clone(&lists) };
        *downloads.point(url).last.lock() = Some(attempt);
        assert!(Arc::ptr_eq(&downloads.get(url, now).unwrap(), &lists));
    }
}

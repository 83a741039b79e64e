//! Downloads certificate revocation lists for the handshakes of a listener.

use crate::net::workers;
use leveret_client::http::{self, HttpClient, HttpOptions, HttpUrl, Method, UrlError};
use leveret_tls::revocation::{Downloader, LIST_BYTES_MAX};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};

/// Downloads on the runtime of the calling thread.
#[derive(Debug)]
pub(super) struct HttpDownloader;

impl Downloader for HttpDownloader {
    fn describe(&self, url: &str) -> Option<String> {
        url.parse::<HttpUrl>().ok().map(|url| url.to_string())
    }

    fn run_blocking(&self, work: &mut dyn FnMut()) {
        if Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread) {
            workers::run_blocking(work);
        }
    }

    fn download(&self, url: &str, timeout: Duration) -> Result<Vec<u8>, String> {
        let url: HttpUrl = url.parse().map_err(|error: UrlError| error.to_string())?;
        let options =
            HttpOptions { timeout: Some(timeout), keep_alive: None, ..Default::default() };
        let response = Handle::current().block_on(async {
            let client = HttpClient::new(&url, options)?;
            http::send(client.request(Method::GET, &url), LIST_BYTES_MAX).await
        });
        let response = response.map_err(|error| error.to_string())?;
        if !response.status.is_success() {
            return Err(format!("status {}", response.status));
        }
        Ok(response.body.into())
    }
}

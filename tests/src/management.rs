//! A client for the management API.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use crate::clock::TIMEOUT;
use crate::request::Request;

/// A broker's management API. Requests are sent as guest by default.
#[derive(Clone, Copy, Debug)]
pub struct Management(pub SocketAddr);

impl Management {
    /// Sends a request. Returns the status and the JSON body, or `Null` if there is no body.
    ///
    /// # Panics
    /// If there is no valid HTTP response.
    #[must_use]
    #[track_caller]
    pub fn request(&self, verb: &str, path: &str, body: &str) -> (u16, Value) {
        let answered = self.exchange(verb, path, body, TIMEOUT);
        answered.unwrap_or_else(|error| panic!("{error}, on {}", self.0))
    }

    /// Sends a request as `user`: `name:password` or a bearer token.
    ///
    /// # Panics
    /// If there is no valid HTTP response.
    #[must_use]
    #[track_caller]
    pub fn request_as(&self, user: &str, verb: &str, path: &str) -> (u16, Value) {
        self.send_as(user, verb, path, "")
    }

    /// Like [`Management::request_as`], with a body.
    ///
    /// # Panics
    /// If there is no valid HTTP response.
    #[must_use]
    #[track_caller]
    pub fn send_as(&self, user: &str, verb: &str, path: &str, body: &str) -> (u16, Value) {
        let request = Request { to: self.0, user, verb, path, body, limit: TIMEOUT };
        request.send().unwrap_or_else(|error| panic!("{error}, on {}", self.0))
    }

    /// Like [`Self::request_as`], with a body and with time for a large request.
    ///
    /// # Panics
    /// If there is no valid HTTP response.
    #[must_use]
    #[track_caller]
    pub fn request_slowly(&self, user: &str, verb: &str, path: &str, body: &str) -> (u16, Value) {
        let request = Request { to: self.0, user, verb, path, body, limit: TIMEOUT * 3 };
        request.send().unwrap_or_else(|error| panic!("{error}, on {}", self.0))
    }

    /// Returns the JSON body of a GET request.
    ///
    /// # Panics
    /// If the status is not 200.
    #[must_use]
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        let (status, json) = self.request("GET", path, "");
        assert_eq!(status, 200, "GET {path}: {json}");
        json
    }

    /// Sends a request with the timeout `limit` and returns the status.
    ///
    /// # Errors
    /// If there is no valid HTTP response in time.
    pub(crate) fn status(
        &self,
        verb: &str,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> std::io::Result<u16> {
        let (status, _) = self.exchange(verb, path, body, limit).map_err(std::io::Error::other)?;
        Ok(status)
    }

    fn exchange(
        &self,
        verb: &str,
        path: &str,
        body: &str,
        limit: Duration,
    ) -> Result<(u16, Value), String> {
        Request { to: self.0, user: "guest:guest", verb, path, body, limit }.send()
    }
}

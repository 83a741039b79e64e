//! One connection to an LDAP server, which runs one request at a time.
//!
//! After an error or a cancelled request, the connection must be dropped.

use super::message::{
    BIND_RESPONSE, EXTENDED_RESPONSE, Entry, Request, Response, SEARCH_DONE, SEQUENCE, Search,
    Status, big_endian,
};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};

/// The maximum number of entries and references of one search. More fail the request.
const RESULTS_MAX: usize = 5_000;

/// The maximum size of all responses to one request, in bytes. More fail the request.
const RESPONSE_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// The result code of a successful operation.
pub(super) const SUCCESS: u32 = 0;

/// A TCP or TLS stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    /// The connection is closed or broken. Another one may work.
    #[error("{0}")]
    Lost(#[from] io::Error),
    #[error("timed out (auth.ldap.timeout)")]
    TimedOut,
    /// The response is unusable, and repeating the request would not change it.
    #[error("{0}")]
    Invalid(String),
}

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    last_id: u32,
}

impl Connection {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream: BufReader::new(stream), last_id: 0 }
    }

    /// Requests StartTLS, and returns the stream for the handshake. Buffered plain text is dropped.
    pub(super) async fn start_tls(mut self) -> Result<Box<dyn Stream>, RequestError> {
        match self.request(Request::StartTls, EXTENDED_RESPONSE).await?.0 {
            status if status.code == SUCCESS => Ok(self.stream.into_inner()),
            status => Err(invalid(format!("the server refused StartTLS: {status}"))),
        }
    }

    pub(super) async fn bind(
        &mut self,
        name: &str,
        password: &str,
    ) -> Result<Status, RequestError> {
        Ok(self.request(Request::Bind { name, password }, BIND_RESPONSE).await?.0)
    }

    pub(super) async fn search(
        &mut self,
        search: Search<'_>,
    ) -> Result<(Status, Vec<Entry>), RequestError> {
        self.request(Request::Search(search), SEARCH_DONE).await
    }

    /// Sends a request, and reads its responses up to the one with the tag `last`.
    async fn request(
        &mut self,
        request: Request<'_>,
        last: u8,
    ) -> Result<(Status, Vec<Entry>), RequestError> {
        // Ids are positive 32-bit numbers; 0 is for unsolicited notices.
        self.last_id = self.last_id % i32::MAX.unsigned_abs() + 1;
        let bytes = request.encode(self.last_id).map_err(invalid)?;
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await?;
        let mut entries = Vec::new();
        let mut bytes_left = RESPONSE_BYTES_MAX;
        for _ in 0..=RESULTS_MAX {
            match Response::decode(&self.read(&mut bytes_left).await?).map_err(invalid)? {
                (0, Response::Done(_, status)) => {
                    return Err(io::Error::other(format!("disconnected: {status}")).into());
                }
                (id, _) if id != self.last_id => return Err(invalid(UNEXPECTED)),
                (_, Response::Done(tag, status)) if tag == last => return Ok((status, entries)),
                (_, Response::Done(..)) => return Err(invalid(UNEXPECTED)),
                (_, Response::Entry(entry)) => entries.push(entry),
                (_, Response::Other) => {}
            }
        }
        Err(invalid(format!("a search has more than {RESULTS_MAX} results")))
    }

    /// Reads the content of one message.
    async fn read(&mut self, bytes_left: &mut u32) -> Result<Vec<u8>, RequestError> {
        if self.stream.read_u8().await? != SEQUENCE {
            return Err(invalid(UNEXPECTED));
        }
        let first = self.stream.read_u8().await?;
        let len = match first.checked_sub(0x80) {
            None => first.into(),
            Some(n_bytes) => big_endian(&self.read_bytes(n_bytes.into()).await?)
                .ok_or_else(|| invalid(UNEXPECTED))?,
        };
        let too_large = || invalid(format!("a response exceeds {RESPONSE_BYTES_MAX} bytes"));
        *bytes_left = bytes_left.checked_sub(len).ok_or_else(too_large)?;
        Ok(self.read_bytes(len as usize).await?)
    }

    async fn read_bytes(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes)
    }
}

const UNEXPECTED: &str = "the server sent an unexpected response";

fn invalid(reason: impl Into<String>) -> RequestError {
    RequestError::Invalid(reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bind_accepts_only_its_own_response_within_the_size_limit() {
        let done = |id, tag| vec![0x30, 12, 2, 1, id, tag, 7, 10, 1, 0, 4, 0, 4, 0];
        for (response, outcome) in [
            (done(1, BIND_RESPONSE), "result code 0"),
            (done(2, BIND_RESPONSE), UNEXPECTED),
            (done(1, SEARCH_DONE), UNEXPECTED),
            (done(0, EXTENDED_RESPONSE), "disconnected"),
            (b"HTTP/1.1 400".to_vec(), UNEXPECTED),
            (vec![0x30, 0x84, 1, 0, 0, 1], "a response exceeds"),
        ] {
            let (near, mut far) = tokio::io::duplex(1024);
            far.write_all(&response).await.unwrap();
            let bound = Connection::new(Box::new(near)).bind("u", "p").await;
            let text = bound.map_or_else(|error| error.to_string(), |status| status.to_string());
            assert!(text.starts_with(outcome), "{text}");
        }
    }
}

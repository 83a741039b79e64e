//! Keeps the large payloads of HTTP responses until the client has read them.
//!
//! A payload shares its queue's memory, which counts in the node's budget. Publishers must not wait
//! for a slow HTTP client, so a payload that is not sent soon moves to a file.

use crate::scratch::PagedFile;
use bytes::Bytes;
use leveret_engine::Delivery;
use leveret_engine::view::payload::{COPIED_BYTES_MAX, Payload, StreamedMessage};
use leveret_node::{Node, admin_message};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tracing::{debug, error, warn};

/// How long a payload stays in memory.
const IN_MEMORY_MAX: Duration = Duration::from_millis(250);

/// The pause after a failed attempt to write the file.
const RETRY_DELAY: Duration = Duration::from_secs(10);

struct LargePayload {
    size: usize,
    place: Mutex<Place>,
}

enum Place {
    Memory(Bytes),
    File(PagedFile),
}

/// Converts a message, with at most `keep_bytes` of its body. The caller fills in `message_count`.
pub(super) fn to_streamed(found: Delivery, keep_bytes: usize, node: &Node) -> StreamedMessage {
    let size = body(&found).len().min(keep_bytes);
    if size <= COPIED_BYTES_MAX {
        return admin_message(&found, size).into();
    }
    let head = admin_message(&found, 0);
    let place = Mutex::new(Place::Memory(Bytes::from_owner(BodyOf(found))));
    let payload = Arc::new(LargePayload { size, place });
    if let Some(directory) = node.resources().spool_directory() {
        tokio::spawn(spool_when_late(Arc::downgrade(&payload), directory.to_owned()));
    }
    StreamedMessage { head, payload }
}

/// Copies a payload to a file at once. Returns `None` if that fails.
pub(in crate::admin) fn to_file(payload: &[u8], directory: &Path) -> Option<Arc<dyn Payload>> {
    let file = PagedFile::of(payload, directory)
        .inspect_err(|error| debug!(%error, "cannot move a browsed payload to a file"))
        .ok()?;
    Some(Arc::new(LargePayload { size: payload.len(), place: Mutex::new(Place::File(file)) }))
}

struct BodyOf(Delivery);

impl AsRef<[u8]> for BodyOf {
    fn as_ref(&self) -> &[u8] {
        body(&self.0)
    }
}

fn body(found: &Delivery) -> &[u8] {
    found.block.record(found.first).body().bytes()
}

async fn spool_when_late(payload: Weak<LargePayload>, directory: PathBuf) {
    tokio::time::sleep(IN_MEMORY_MAX).await;
    loop {
        let Some(unsent) = payload.upgrade() else { return };
        let directory = directory.clone();
        let spooled = tokio::task::spawn_blocking(move || unsent.spool(&directory)).await;
        let Ok(Err(error)) = spooled else { return };
        warn!(%error, "cannot move the payload of an HTTP response to a file; it stays in memory");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl LargePayload {
    fn spool(&self, directory: &Path) -> io::Result<()> {
        let mut place = self.place.lock();
        if let Place::Memory(body) = &*place {
            let file = PagedFile::of(&body[..self.size], directory)?;
            *place = Place::File(file);
        }
        Ok(())
    }
}

impl Payload for LargePayload {
    fn size(&self) -> usize {
        self.size
    }

    fn piece(&self, range: Range<usize>) -> Option<Cow<'_, [u8]>> {
        let read = match &*self.place.lock() {
            Place::Memory(body) => Ok(body.get(range)?.to_vec()),
            Place::File(file) => file.read(range.start, range.len()),
        };
        if let Err(error) = &read {
            error!(%error, "cannot read a payload from its file; the HTTP response is cut short");
        }
        read.ok().map(Cow::Owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn late_payload_frees_its_memory_once_it_is_in_a_file() {
        let body = Bytes::from(b"abcdef".to_vec());
        let place = Mutex::new(Place::Memory(body.clone()));
        let payload = Arc::new(LargePayload { size: 5, place });
        payload.spool(Path::new("/dev/null")).unwrap_err();
        assert_eq!(&*payload.piece(0..2).unwrap(), b"ab");
        assert!(!body.is_unique());

        spool_when_late(Arc::downgrade(&payload), std::env::temp_dir()).await;
        assert!(body.is_unique());
        assert_eq!(&*payload.piece(2..5).unwrap(), b"cde");
        assert_eq!(payload.piece(5..6), None);
    }
}

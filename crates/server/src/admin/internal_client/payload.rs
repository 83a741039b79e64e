//! Keeps the large payloads of gets and peeks until the client has read them.
//!
//! A payload shares its queue's memory, which counts in the node's budget. Publishers must not wait
//! for a slow HTTP client, so a payload that is not sent soon moves to a file.

use crate::net::spool::SpoolFile;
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
use tracing::{error, warn};

/// How long a payload stays in memory.
const IN_MEMORY_MAX: Duration = Duration::from_millis(250);

/// The pause after a failed attempt to write the file.
const RETRY_DELAY: Duration = Duration::from_secs(10);

struct LargePayload {
    size: usize,
    place: Mutex<Place>,
}

enum Place {
    Memory(Delivery),
    File(SpoolFile),
}

/// Converts a message, with at most `keep_bytes` of its body. The caller fills in `message_count`.
pub(super) fn to_streamed(found: Delivery, keep_bytes: usize, node: &Node) -> StreamedMessage {
    let size = body(&found).len().min(keep_bytes);
    if size <= COPIED_BYTES_MAX {
        return admin_message(&found, size).into();
    }
    let head = admin_message(&found, 0);
    let place = Mutex::new(Place::Memory(found));
    let payload = Arc::new(LargePayload { size, place });
    if let Some(directory) = node.resources().spool_directory() {
        tokio::spawn(spool_when_late(Arc::downgrade(&payload), directory.to_owned()));
    }
    StreamedMessage { head, payload }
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
        if let Place::Memory(found) = &*place {
            let file = SpoolFile::of(&body(found)[..self.size], directory)?;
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
            Place::Memory(found) => Ok(body(found).get(range)?.to_vec()),
            Place::File(file) => file.read(range.start as u64, range.len()),
        };
        if let Err(error) = &read {
            error!(%error, "cannot read a payload from its file; the HTTP response is cut short");
        }
        read.ok().map(Cow::Owned)
    }
}

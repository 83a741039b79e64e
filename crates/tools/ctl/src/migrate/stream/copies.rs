//! Marks the copies of a stream's messages, and finds the last of them at the target.
//!
//! A copy carries its offset at the old broker and the offset that it must get at the target. It is
//! *in place* if it has that offset. Any other write displaces all later copies, so the messages in
//! place are a prefix of the stream, and a binary search finds its end.

use super::reader::{OFFSET, number_header};
use crate::migrate::connection::Message;
use crate::target::Target;
use crate::verbs::path_segment;
use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::{BrowsedMessage, read};
use leveret_codec::{Change, Properties, PropertyChanges, TableWriter, rewrite};

/// The headers with the offset at the old broker, and with the offset at the target.
const OLD_OFFSET: &str = "x-migrated-offset";
const POSITION: &str = "x-migrated-position";

/// The bytes of a body that are compared to recognise a message.
const COMPARED_BYTES: usize = 4096;

/// How often a search starts again because retention has moved the start of the stream.
const SEARCHES_MAX: usize = 5;

/// Adds the two headers, and removes the offset that the old broker has added for its consumer.
pub(super) fn mark(message: &mut Message, old_offset: u64, position: u64) -> anyhow::Result<()> {
    let mut table = Vec::new();
    let mut writer = TableWriter::new(&mut table);
    for field in Properties::new(&message.properties).headers().unwrap_or_default().fields() {
        let field = field?;
        if ![OFFSET, OLD_OFFSET, POSITION].iter().any(|name| name.as_bytes() == field.key) {
            writer.copy(&field);
        }
    }
    writer.long(OLD_OFFSET, old_offset.try_into()?);
    writer.long(POSITION, position.try_into()?);
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    let mut marked = Vec::new();
    rewrite(&message.properties, &changes, &mut marked)?;
    message.properties = marked;
    Ok(())
}

/// The state of a copy.
pub(super) struct Progress {
    /// The offset of the oldest message that retention has left at the target.
    pub(super) first_position: u64,
    /// The last message that is in place.
    pub(super) last: Option<Copied>,
    pub(super) rest: Rest,
}

/// The message that follows those in place.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Rest {
    Empty,
    /// A message from a client of the target.
    Published,
    /// A copy that was meant for another offset.
    Misplaced,
}

/// A message that is in place.
pub(super) struct Copied {
    pub(super) old_offset: u64,
    pub(super) position: u64,
    body_bytes: u64,
    body_start: Vec<u8>,
    properties: Vec<u8>,
}

impl Copied {
    pub(super) fn is_of(&self, message: &Message) -> bool {
        let own = Properties::new(&self.properties);
        let other = Properties::new(&message.properties);
        message.body.len() as u64 == self.body_bytes
            && message.body.starts_with(&self.body_start)
            && own.message_id() == other.message_id()
            && own.correlation_id() == other.correlation_id()
    }
}

/// A stream at the target.
pub(super) struct Copies<'a> {
    target: &'a Target,
    path: String,
}

impl<'a> Copies<'a> {
    pub(super) fn new(target: &'a Target, vhost: &str, name: &str) -> Self {
        let vhost = path_segment(vhost);
        let name = path_segment(name);
        let query = format!("count=1&lossless=true&encoding=base64&truncate={COMPARED_BYTES}");
        Self { target, path: format!("/api/leveret/queues/{vhost}/{name}/browse?{query}") }
    }

    pub(super) async fn progress(&self) -> anyhow::Result<Progress> {
        for _ in 0..SEARCHES_MAX {
            let first_position = self.read(0).await?.0;
            let (last, rest) = self.search().await?;
            if self.read(0).await?.0 == first_position {
                return Ok(Progress { first_position, last, rest });
            }
        }
        bail!("retention keeps truncating the stream at the target; stop its publishers")
    }

    /// Returns the last message in place, and what follows it.
    async fn search(&self) -> anyhow::Result<(Option<Copied>, Rest)> {
        // The first `n_in_place` messages are in place, and the one at `beyond` is not.
        let mut last = None;
        let mut n_in_place = 0;
        let mut beyond = None;
        loop {
            let skip = match beyond {
                Some((index, rest)) if index == n_in_place => return Ok((last, rest)),
                Some((index, _)) => u64::midpoint(n_in_place, index),
                None => 2 * n_in_place,
            };
            match self.read(skip).await?.1 {
                Ok(copied) => (last, n_in_place) = (Some(copied), skip + 1),
                Err(rest) => beyond = Some((skip, rest)),
            }
        }
    }

    /// Reads the message after the oldest `skip`, and returns its offset, or 0 if there is none.
    async fn read(&self, skip: u64) -> anyhow::Result<(u64, Result<Copied, Rest>)> {
        let page = self.target.get(&format!("{}&skip={skip}", self.path)).await;
        let page = page.context("the target")?;
        let messages = page["messages"].as_array().context("the target did not list the stream")?;
        let Some(message) = messages.first() else { return Ok((0, Err(Rest::Empty))) };
        let BrowsedMessage { message, offset, properties_base64, .. } = read(message);
        let position = offset.unwrap_or(0);
        let properties = STANDARD.decode(properties_base64.unwrap_or_default())?;
        let marks =
            number_header(&properties, OLD_OFFSET).zip(number_header(&properties, POSITION));
        let found = match marks {
            None => Err(Rest::Published),
            Some((_, wanted)) if wanted != position => Err(Rest::Misplaced),
            Some((old_offset, _)) => Ok(Copied {
                old_offset,
                position,
                body_bytes: message.payload_bytes,
                body_start: STANDARD.decode(&message.payload)?,
                properties,
            }),
        };
        Ok((position, found))
    }
}

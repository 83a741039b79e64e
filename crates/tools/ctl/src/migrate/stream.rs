//! Copies a stream: `reader` reads the old one without changing it, and `copies` marks each message
//! so that the target's stream itself records the progress.
//!
//! *Invariant:* the command appends only to an empty stream, or to one that holds nothing but an
//! earlier part of the same copy. A repeated run therefore continues or is refused.

mod copies;
mod reader;

use super::Outcome;
use super::connection::{Endpoint, Message};
use super::interrupt::Interrupt;
use super::sink::{BATCH_BYTES, Sink};
use crate::output::print_line;
use crate::progress;
use anyhow::{Context as _, bail, ensure};
use copies::{Copied, Copies, Rest};
use leveret_api::Queue;
use reader::Reader;

/// The maximum number of messages in a batch. Each batch costs a sync of the target's disk.
const BATCH_MESSAGES: usize = 2000;

pub(super) const OFFSETS_ARE_NEW: &str = "The old broker keeps its streams. The copies have new \
    offsets and arrival times, so a stored offset or timestamp does not select the same message, \
    and max-age counts from now. Each message has its old offset in the header x-migrated-offset.";

const START_AGAIN: &str = "stop its publishers at the target, save the messages that only the \
    target has, and delete the stream there; the next run copies it anew";

/// Copies the messages that the target lacks. `queue` is the entry in the old broker's HTTP API.
pub(super) async fn copy(
    endpoint: &Endpoint<'_>,
    queue: &Queue,
    interrupt: &Interrupt,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let target = endpoint.trust;
    let vhost = &*queue.vhost;
    let name = &*queue.name;
    let Some(end) = reader::find_end(endpoint, name, interrupt)? else { return Ok(()) };
    let sink = Sink::open(target, vhost, name).await?;
    ensure!(sink.is_stream(), "the queue of this name at the target is not a stream; delete it");
    let copies = Copies::new(target, vhost, name);
    let before = copies.progress().await?;
    ensure!(
        before.rest != Rest::Misplaced,
        "two runs have written to the stream at the target at the same time; {START_AGAIN}"
    );
    let from = before.last.as_ref().map(|last| last.old_offset);
    let mut reader = Reader::open(endpoint, queue, from, end, interrupt)?;
    let mut next = reader.next()?;
    if let Some(last) = &before.last {
        next = resume_after(last, next, &mut reader)?;
    }
    if next.is_none() {
        return reader.close();
    }
    ensure!(
        before.rest == Rest::Empty,
        "the stream at the target has other messages, which older ones must not follow; \
         {START_AGAIN}"
    );
    let start = before.last.map_or(0, |last| last.position + 1);
    let transfer = async {
        while next.is_some() {
            let mut batch = fill_batch(&mut reader, &mut next, start + outcome.n_moved)?;
            reader.check_gaps()?;
            while !batch.is_empty() {
                let n = sink.store(&batch).await?;
                batch.drain(..n);
                outcome.n_moved += n as u64;
                progress::overwrite_line(&format!("{name}: {} messages", outcome.n_moved));
            }
            interrupt.check()?;
        }
        anyhow::Ok(())
    };
    let transferred = interrupt.run_with_grace_period(transfer).await;
    progress::overwrite_line("");
    transferred?;
    verify(&copies, start + outcome.n_moved, &format!("{name} in {vhost}")).await?;
    reader.close()
}

/// Checks that the old stream continues the copy that ends with `last`, and returns the first
/// message to copy. `first` is the old stream's first message at or after the offset of `last`.
fn resume_after(
    last: &Copied,
    first: Option<(u64, Message)>,
    reader: &mut Reader<'_>,
) -> anyhow::Result<Option<(u64, Message)>> {
    match first {
        Some((offset, message)) if offset == last.old_offset && last.is_of(&message) => {
            reader.next()
        }
        Some((offset, _)) if offset == last.old_offset + 1 => Ok(first),
        Some((offset, _)) if offset > last.old_offset => bail!(
            "retention at the old broker has removed the offsets {} to {} since the previous run, \
             so the copy would have a gap; {START_AGAIN}",
            last.old_offset + 1,
            offset - 1
        ),
        _ => bail!("the stream at the target is a copy of another stream; {START_AGAIN}"),
    }
}

/// Takes `next` and the messages after it, marked for the positions from `position` on.
fn fill_batch(
    reader: &mut Reader<'_>,
    next: &mut Option<(u64, Message)>,
    position: u64,
) -> anyhow::Result<Vec<Message>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && batch.len() < BATCH_MESSAGES
        && let Some((offset, mut message)) = next.take()
    {
        copies::mark(&mut message, offset, position + batch.len() as u64)
            .with_context(|| format!("the message at offset {offset} has invalid properties"))?;
        bytes += message.json_bytes();
        batch.push(message);
        *next = reader.next()?;
    }
    Ok(batch)
}

/// Checks that the target's stream begins with `n_copied` messages, each in its place.
async fn verify(copies: &Copies<'_>, n_copied: u64, label: &str) -> anyhow::Result<()> {
    let after = copies.progress().await?;
    let n_in_place = after.last.map_or(0, |last| last.position + 1);
    ensure!(
        n_in_place >= n_copied && after.rest != Rest::Misplaced,
        "another client or run wrote to the stream at the target during the copy; {START_AGAIN}"
    );
    if after.first_position > 0 {
        print_line(&format!(
            "Warning: the retention limits of {label} have removed the oldest {} copied messages at the target. To keep them, raise the limits, delete the stream there and run this again.",
            after.first_position
        ));
    }
    Ok(())
}

//! Carries the extension sections of records over a connection within the process, as a shovel's
//! or federation link's. Frames of type [`FrameKind::SECTIONS`] precede the message's method.
//!
//! Any other connection neither sends nor accepts that type, so no client can see or forge them.
//!
//! [`FrameKind::SECTIONS`]: leveret_codec::FrameKind::SECTIONS

use leveret_codec::put_sections;
use leveret_engine::Delivery;
use leveret_engine::limits::SECTIONS_BYTES_MAX;
use leveret_engine::record::sections::{SectionError, Sections};
use leveret_frontend::Output;

/// The sections that have arrived for a channel's next publish.
#[derive(Debug, Default)]
pub(super) struct PendingSections(Vec<u8>);

impl PendingSections {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the payload of a frame.
    pub(super) fn add(&mut self, payload: &[u8]) -> Result<(), SectionError> {
        if self.0.len() + payload.len() > SECTIONS_BYTES_MAX {
            return Err(SectionError::TooLarge);
        }
        self.0.extend_from_slice(payload);
        Ok(())
    }

    pub(super) fn parse(&self) -> Result<Sections<'_>, SectionError> {
        Sections::parse(&self.0).map(Sections::carried)
    }
}

/// Encodes the sections of the first message of `rest`, and removes and returns the run that ends
/// before the next message with sections. Returns `None` if `rest` is empty.
pub(super) fn next_run(
    rest: &mut Delivery,
    channel: u16,
    frame_max: u32,
    out: &mut Output,
) -> Option<Delivery> {
    let mut all = (rest.first..rest.first + rest.n).map(|at| rest.block.record(at).sections());
    put_sections(out.buf(), channel, frame_max, all.next()?.carried().as_bytes());
    let n = 1 + all.take_while(|sections| sections.carried().is_empty()).count() as u32;
    let run = Delivery { n, ..rest.clone() };
    rest.skip(n);
    Some(run)
}

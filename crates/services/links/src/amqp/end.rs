//! The ways in which a connection reaches its broker. Hot path.

use std::task::Context;

use leveret_codec::amqp::AMQPClass;
use leveret_codec::{put_ack, put_nack};
use leveret_model::Settlement;

use super::amqp10::Amqp10;
use super::control::{Control, Outlet};
use super::event::Event;
use super::local::Local;
use super::wire::Wire;
use super::{DATA_CHANNEL, Reading};
use crate::LinkError;

pub(super) enum End {
    /// Frames on a byte stream.
    Remote(Wire),
    /// Calls to the broker that runs the link.
    Local(Local),
    /// An AMQP 1.0 link on a byte stream.
    Amqp10(Box<Amqp10>),
}

impl End {
    /// Passes buffered output on, and takes input unless that is suspended. Returns whether
    /// anything moved.
    pub(super) fn poll_io(
        &mut self,
        cx: &mut Context<'_>,
        reading: Reading,
    ) -> Result<bool, LinkError> {
        match self {
            Self::Remote(wire) => wire.poll_io(cx, reading),
            Self::Local(local) => Ok(local.poll_turn(cx)),
            Self::Amqp10(peer) => peer.poll_io(cx, reading),
        }
    }

    /// Passes the input to `control` and `handle`. Returns whether any of it was for a channel.
    /// Sets `is_broken` if the stream can no longer be split into frames.
    #[inline]
    pub(super) fn read(
        &mut self,
        control: &mut Control,
        is_broken: &mut bool,
        mut handle: impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        let wire = match self {
            Self::Remote(wire) => wire,
            Self::Local(local) => return local.read(control, handle),
            Self::Amqp10(peer) => return peer.read(control, is_broken, handle),
        };
        let mut is_answering = false;
        while !control.is_closed()
            && let Some((frame, output)) = wire.next_frame().inspect_err(|_| *is_broken = true)?
        {
            is_answering |= frame.channel != 0;
            if control.passes(frame, output)?
                && let Some(event) = Event::decode(frame)?
            {
                handle(event)?;
            }
        }
        Ok(is_answering)
    }

    /// Buffers an ack or a requeue.
    pub(super) fn settle(&mut self, tag: u64, is_multiple: bool, how: Settlement) {
        match self {
            Self::Remote(wire) if how == Settlement::Ack => {
                put_ack(&mut wire.output, DATA_CHANNEL, tag, is_multiple);
            }
            Self::Remote(wire) => put_nack(&mut wire.output, DATA_CHANNEL, tag, is_multiple, true),
            Self::Local(local) => local.settle(tag, is_multiple, how),
            Self::Amqp10(peer) => peer.settle(tag, is_multiple, how),
        }
    }

    #[inline]
    pub(super) fn unsent_bytes(&self) -> usize {
        match self {
            Self::Remote(wire) => wire.output.len(),
            Self::Local(local) => local.unsent_bytes(),
            Self::Amqp10(peer) => peer.wire.output.len(),
        }
    }

    pub(super) fn is_flushed(&self) -> bool {
        match self {
            Self::Remote(wire) => wire.is_flushed(),
            Self::Local(local) => local.is_flushed(),
            Self::Amqp10(peer) => peer.wire.is_flushed(),
        }
    }

    /// Sends the close-ok after an error, if the stream takes it at once.
    pub(super) fn try_flush(&mut self, cx: &mut Context<'_>) {
        if let Some(wire) = self.wire() {
            let _ = wire.poll_write(cx);
        }
    }

    /// Ends the stream of a closed connection.
    pub(super) async fn shut_down(&mut self) {
        if let Some(wire) = self.wire() {
            wire.shut_down().await;
        }
    }

    pub(super) fn wire(&mut self) -> Option<&mut Wire> {
        match self {
            Self::Remote(wire) => Some(wire),
            Self::Local(_) => None,
            Self::Amqp10(peer) => Some(&mut peer.wire),
        }
    }
}

impl Outlet for End {
    fn send(&mut self, channel: u16, method: &AMQPClass) {
        match self {
            Self::Remote(wire) => wire.output.send(channel, method),
            Self::Local(local) => local.send(channel, method),
            Self::Amqp10(peer) => peer.send(channel, method),
        }
    }
}

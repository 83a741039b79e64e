//! The simulated network. Frames on a connection arrive in order after a delay; frames in flight
//! are lost when it is cut.

use leveret_cluster::wire::{Frame, PeerFrame};

/// One peer connection for each ordered pair of machines.
#[derive(Default)]
pub(super) struct Network {
    /// The peer connections by sender and receiver.
    paths: Vec<Vec<Path>>,
    pub(super) traffic: Traffic,
}

/// The encoded sizes of the frames that were sent, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) total: usize,
    pub(crate) largest: usize,
}

impl Traffic {
    pub(super) fn add(&mut self, bytes: usize) {
        (self.total, self.largest) = (self.total + bytes, self.largest.max(bytes));
    }
}

/// A lasting defect of a link.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Impairment {
    /// A round trip takes this many milliseconds longer.
    RoundTrip(u64),
    /// The link carries this many bytes per millisecond.
    Bandwidth(u64),
    /// A frame above this size never arrives, and holds up the later ones of its connection.
    BlackHole(usize),
}

#[derive(Clone, Copy, Default)]
struct Path {
    cut: bool,
    /// Counts the connections on this peer connection; frames of an earlier one are lost.
    number: u32,
    /// The arrival time of the last frame sent, without the delay of an impairment.
    last: u64,
    /// The same with that delay.
    last_delayed: u64,
    impairment: Option<Impairment>,
    /// Whether a black hole has taken a frame of the current connection.
    is_stuck: bool,
    /// The time that the receiver takes for each replication frame, in milliseconds.
    frame_ms: u64,
}

impl Network {
    fn path(&mut self, from: usize, to: usize) -> &mut Path {
        self.paths.resize_with(self.paths.len().max(from + 1), Vec::new);
        let paths = &mut self.paths[from];
        paths.resize(paths.len().max(to + 1), Path::default());
        &mut paths[to]
    }

    pub(super) fn is_cut(&mut self, a: usize, b: usize) -> bool {
        self.path(a, b).cut
    }

    /// Cuts or restores one direction.
    pub(super) fn set(&mut self, from: usize, to: usize, cut: bool) {
        self.path(from, to).cut = cut;
        self.renew(from, to);
    }

    /// Replaces the connections in both directions.
    pub(super) fn reset(&mut self, a: usize, b: usize) {
        self.renew(a, b);
        self.renew(b, a);
    }

    /// Returns the number of the current connection.
    pub(super) fn number(&mut self, from: usize, to: usize) -> u32 {
        self.path(from, to).number
    }

    /// Replaces the connection in one direction.
    pub(super) fn renew(&mut self, from: usize, to: usize) {
        let path = self.path(from, to);
        path.number += 1;
        path.is_stuck = false;
    }

    /// Sets or removes the impairment of both directions.
    pub(super) fn impair(&mut self, a: usize, b: usize, impairment: Option<Impairment>) {
        self.path(a, b).impairment = impairment;
        self.path(b, a).impairment = impairment;
    }

    pub(super) fn impairment(&self, from: usize, to: usize) -> Option<Impairment> {
        self.paths.get(from)?.get(to)?.impairment
    }

    /// Returns the time that an impairment adds to a round trip, in milliseconds.
    pub(super) fn round_trip_ms(&self, a: usize, b: usize) -> u64 {
        match self.impairment(a, b) {
            Some(Impairment::RoundTrip(ms)) => ms,
            _ => 0,
        }
    }

    /// Shows a frame of this size to a black hole. Returns whether it is the first that the current
    /// connection loses.
    pub(super) fn gets_stuck(&mut self, from: usize, to: usize, bytes: usize) -> bool {
        let path = self.path(from, to);
        let is_too_large =
            matches!(path.impairment, Some(Impairment::BlackHole(max)) if bytes > max);
        is_too_large && !std::mem::replace(&mut path.is_stuck, true)
    }

    /// Returns the arrival time of the last frame sent.
    pub(super) fn busy_until(&self, from: usize, to: usize) -> u64 {
        self.paths.get(from).and_then(|paths| paths.get(to)).map_or(0, |path| path.last)
    }

    /// Occupies a peer connection for the time that its receiver takes for `frame`.
    pub(super) fn occupy_receiver(&mut self, from: usize, to: usize, now: u64, frame: &PeerFrame) {
        if matches!(frame, PeerFrame::Basic(Frame::Copies(_))) {
            let ms = self.path(from, to).frame_ms;
            self.occupy(from, to, now, ms);
        }
    }

    /// Sets the time that the receiver takes for each replication frame.
    pub(super) fn set_frame_ms(&mut self, from: usize, to: usize, ms: u64) {
        self.path(from, to).frame_ms = ms;
    }

    /// Occupies a peer connection for another `ms` milliseconds.
    pub(super) fn occupy(&mut self, from: usize, to: usize, now: u64, ms: u64) {
        let path = self.path(from, to);
        path.last = path.last.max(now) + ms;
    }

    /// Returns the arrival time and connection number of a frame sent now; `None` if the peer
    /// connection is cut or stuck.
    pub(super) fn send(
        &mut self,
        from: usize,
        to: usize,
        now: u64,
        delay: u64,
    ) -> Option<(u64, u32)> {
        let one_way_ms = self.round_trip_ms(from, to) / 2;
        let path = self.path(from, to);
        if path.cut || path.is_stuck {
            return None;
        }
        path.last = path.last.max(now + delay);
        path.last_delayed = path.last_delayed.max(path.last + one_way_ms);
        Some((path.last_delayed, path.number))
    }

    /// Returns whether a frame sent on connection `number` arrives.
    pub(super) fn arrives(&mut self, from: usize, to: usize, number: u32) -> bool {
        let path = self.path(from, to);
        !path.cut && path.number == number
    }
}

//! The simulated network. Frames on a connection arrive in order after a delay; frames in flight
//! are lost when it is cut.

/// One link for each ordered pair of machines.
#[derive(Default)]
pub(super) struct Network {
    /// The links by sender and receiver.
    links: Vec<Vec<Link>>,
}

#[derive(Clone, Copy, Default)]
struct Link {
    cut: bool,
    /// Counts the connections on this link; frames of an earlier one are lost.
    number: u32,
    /// The arrival time of the last frame sent.
    last: u64,
}

impl Network {
    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        self.links.resize_with(self.links.len().max(from + 1), Vec::new);
        let links = &mut self.links[from];
        links.resize(links.len().max(to + 1), Link::default());
        &mut links[to]
    }

    pub(super) fn is_cut(&mut self, a: usize, b: usize) -> bool {
        self.link(a, b).cut
    }

    /// Cuts or restores one direction.
    pub(super) fn set(&mut self, from: usize, to: usize, cut: bool) {
        self.link(from, to).cut = cut;
        self.renew(from, to);
    }

    /// Replaces the connections in both directions.
    pub(super) fn reset(&mut self, a: usize, b: usize) {
        self.renew(a, b);
        self.renew(b, a);
    }

    /// Returns the number of the current connection.
    pub(super) fn number(&mut self, from: usize, to: usize) -> u32 {
        self.link(from, to).number
    }

    /// Replaces the connection in one direction.
    pub(super) fn renew(&mut self, from: usize, to: usize) {
        self.link(from, to).number += 1;
    }

    /// Returns the arrival time of the last frame sent.
    pub(super) fn busy_until(&self, from: usize, to: usize) -> u64 {
        self.links.get(from).and_then(|links| links.get(to)).map_or(0, |link| link.last)
    }

    /// Occupies a link for another `ms` milliseconds.
    pub(super) fn occupy(&mut self, from: usize, to: usize, now: u64, ms: u64) {
        let link = self.link(from, to);
        link.last = link.last.max(now) + ms;
    }

    /// Returns the arrival time and connection number of a frame sent now; `None` if the link is
    /// cut.
    pub(super) fn send(
        &mut self,
        from: usize,
        to: usize,
        now: u64,
        delay: u64,
    ) -> Option<(u64, u32)> {
        let link = self.link(from, to);
        if link.cut {
            return None;
        }
        link.last = link.last.max(now + delay);
        Some((link.last, link.number))
    }

    /// Returns whether a frame sent on connection `number` arrives.
    pub(super) fn arrives(&mut self, from: usize, to: usize, number: u32) -> bool {
        let link = self.link(from, to);
        !link.cut && link.number == number
    }
}

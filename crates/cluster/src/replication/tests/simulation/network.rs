//! The simulated network: one connection per direction between each pair of nodes. Packets are
//! delayed but stay in order, and those in flight are lost when a connection breaks.

use rand::Rng;
use rand::rngs::StdRng;

/// The links between all nodes.
#[derive(Debug)]
pub(super) struct Network {
    n: usize,
    links: Vec<Link>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    cut: bool,
    /// Increases whenever the connection breaks.
    generation: u32,
    /// The arrival time of the last packet.
    last: u64,
}

impl Network {
    pub(super) fn new(n: usize) -> Self {
        Self { n, links: vec![Link::default(); n * n] }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.n + to]
    }

    pub(super) fn is_up(&self, from: usize, to: usize) -> bool {
        from == to || !self.links[from * self.n + to].cut
    }

    /// Returns whether the link works in both directions.
    pub(super) fn talk(&self, a: usize, b: usize) -> bool {
        self.is_up(a, b) && self.is_up(b, a)
    }

    pub(super) fn cut(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.cut = true;
        link.generation += 1;
    }

    /// Restores all links, and returns those that were cut.
    pub(super) fn heal(&mut self) -> Vec<(usize, usize)> {
        let cut = (0..self.links.len()).filter(|at| self.links[*at].cut);
        let healed: Vec<_> = cut.map(|at| (at / self.n, at % self.n)).collect();
        self.links.iter_mut().for_each(|link| link.cut = false);
        healed
    }

    /// Breaks and re-establishes a connection.
    pub(super) fn reset(&mut self, from: usize, to: usize) {
        self.link(from, to).generation += 1;
    }

    /// Returns the arrival time and connection generation of a packet sent now; `None` if the link
    /// is cut.
    pub(super) fn send(
        &mut self,
        from: usize,
        to: usize,
        now: u64,
        random: &mut StdRng,
    ) -> Option<(u64, u32)> {
        let delay = match random.random_range(0..100) {
            0 => random.random_range(20..200),
            1..10 => random.random_range(3..20),
            _ => random.random_range(0..3),
        };
        let link = self.link(from, to);
        if link.cut && from != to {
            return None;
        }
        link.last = link.last.max(now + delay);
        Some((link.last, link.generation))
    }

    pub(super) fn arrives(&self, from: usize, to: usize, generation: u32) -> bool {
        let link = &self.links[from * self.n + to];
        from == to || !link.cut && link.generation == generation
    }
}

//! The simulated network: one connection per direction between each pair of nodes. Packets are
//! delayed but stay in order, and those in flight are lost when a connection breaks.

use rand::RngExt;
use rand::rngs::StdRng;

/// The connections between all nodes.
#[derive(Debug)]
pub(super) struct Network {
    n: usize,
    paths: Vec<Path>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Path {
    cut: bool,
    /// Increases whenever the connection breaks.
    generation: u32,
    /// The arrival time of the last packet.
    last: u64,
}

impl Network {
    pub(super) fn new(n: usize) -> Self {
        Self { n, paths: vec![Path::default(); n * n] }
    }

    fn path(&mut self, from: usize, to: usize) -> &mut Path {
        &mut self.paths[from * self.n + to]
    }

    pub(super) fn is_up(&self, from: usize, to: usize) -> bool {
        from == to || !self.paths[from * self.n + to].cut
    }

    /// Returns whether the connection works in both directions.
    pub(super) fn talk(&self, a: usize, b: usize) -> bool {
        self.is_up(a, b) && self.is_up(b, a)
    }

    pub(super) fn cut(&mut self, from: usize, to: usize) {
        let path = self.path(from, to);
        path.cut = true;
        path.generation += 1;
    }

    /// Restores all connections, and returns those that were cut.
    pub(super) fn heal(&mut self) -> Vec<(usize, usize)> {
        let cut = (0..self.paths.len()).filter(|at| self.paths[*at].cut);
        let healed: Vec<_> = cut.map(|at| (at / self.n, at % self.n)).collect();
        self.paths.iter_mut().for_each(|path| path.cut = false);
        healed
    }

    /// Breaks and re-establishes a connection.
    pub(super) fn reset(&mut self, from: usize, to: usize) {
        self.path(from, to).generation += 1;
    }

    /// Returns the arrival time and connection generation of a packet sent now; `None` if the
    /// connection is cut.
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
        let path = self.path(from, to);
        if path.cut && from != to {
            return None;
        }
        path.last = path.last.max(now + delay);
        Some((path.last, path.generation))
    }

    pub(super) fn arrives(&self, from: usize, to: usize, generation: u32) -> bool {
        let path = &self.paths[from * self.n + to];
        from == to || !path.cut && path.generation == generation
    }
}

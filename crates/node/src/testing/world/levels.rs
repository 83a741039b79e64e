//! Worlds at an older feature level, and the rise from it.

use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, NodeRole};

use super::World;

impl World {
    /// Creates `n` nodes at feature level 0, as during a rolling upgrade from 0.1.0.
    pub(crate) fn at_v0(n: usize, seed: u64) -> Self {
        Self::at_level(&vec![NodeRole::Data; n], seed, FeatureLevel::V0)
    }

    /// Creates `n` nodes at feature level 1, as during a rolling upgrade from 0.2.0.
    pub(crate) fn at_v1(n: usize, seed: u64) -> Self {
        Self::at_level(&vec![NodeRole::Data; n], seed, FeatureLevel::V1)
    }

    /// Raises the feature level to the highest one; each node learns of it after its own delay.
    pub(crate) fn raise_feature_level(&mut self) {
        self.raise_feature_level_to(FeatureLevel::SUPPORTED);
    }

    /// Like [`Self::raise_feature_level`], to `level`.
    pub(crate) fn raise_feature_level_to(&mut self, level: FeatureLevel) {
        let members = self.metadata().incarnations();
        self.command(ClusterCommand::RaiseFeatureLevel { level, members });
    }
}

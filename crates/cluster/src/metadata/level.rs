//! The feature level: which formats and apply rules a standalone broker, or the members of a
//! cluster, may use.
//!
//! `docs/reference/upgrading.md` describes the levels, and `docs/internals/compatibility.md` the
//! rules for changing a format.

use std::fmt;

use leveret_model::{BrokerError, TopologyCommand};
use serde::{Deserialize, Serialize};

use super::{ClusterReply, Metadata, MetadataChanges, MetadataError};
use crate::ids::{Incarnation, NodeId};

/// The formats and apply rules that every member of a cluster supports. A cluster's level never
/// falls.
///
/// It is a number and not an enum, so that a build can decode and report a level above its own.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The formats and rules of leveret 0.1.0.
    pub const V0: Self = Self(0);
    /// The formats and rules of leveret 0.2.0.
    pub const V1: Self = Self(1);
    /// The formats and rules of leveret 0.3.0.
    pub const V2: Self = Self(2);
    /// The formats and rules of leveret 0.4.0.
    #[doc(hidden)]
    pub const V3: Self = Self(3);
    /// The formats and rules of leveret 0.5.0.
    #[doc(hidden)]
    pub const V4: Self = Self(4);
    /// The highest level that this build supports.
    pub const SUPPORTED: Self = Self::V4;

    /// Refuses a command that needs level 3 or a later one, if that is above this level.
    ///
    /// # Errors
    /// [`BrokerError::Validation`], which names the feature and its level.
    #[doc(hidden)]
    pub fn check_command(self, command: &TopologyCommand) -> Result<(), BrokerError> {
        let features =
            [(Self::V3, command.level_3_feature()), (Self::V4, command.level_4_feature())];
        for (needed, feature) in features {
            if self < needed
                && let Some(feature) = feature
            {
                let text = format!("{feature} needs feature level {needed}");
                return Err(BrokerError::Validation(text.into()));
            }
        }
        Ok(())
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.0)
    }
}

impl Metadata {
    /// Returns the feature level at this state's log position. Rules inside Raft apply depend on
    /// this value only.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Returns this state with the level that its snapshot stores separately.
    pub(crate) fn with_feature_level(self, feature_level: FeatureLevel) -> Self {
        Self { feature_level, ..self }
    }

    /// Returns every member with its current incarnation, in order of id.
    #[must_use]
    pub fn incarnations(&self) -> Vec<(NodeId, Incarnation)> {
        self.nodes().map(|(id, node)| (id, node.incarnation)).collect()
    }

    /// Raises the level, unless a node has joined or restarted since `members` were found to
    /// support it.
    pub(super) fn raise_feature_level(
        &mut self,
        level: FeatureLevel,
        members: &[(NodeId, Incarnation)],
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let unchecked = self.incarnations().into_iter().find(|member| !members.contains(member));
        if let Some((node, _)) = unchecked {
            return Err(MetadataError::OldIncarnation(node));
        }
        if self.feature_level < FeatureLevel::V2 && level >= FeatureLevel::V2 {
            self.inherit_targets();
        }
        let reaches_v3 = self.feature_level < FeatureLevel::V3 && level >= FeatureLevel::V3;
        if reaches_v3 {
            self.inherit_losses();
        }
        self.feature_level = self.feature_level.max(level);
        if reaches_v3 {
            let queues: Vec<_> = self.queues.keys().copied().collect();
            queues.into_iter().for_each(|queue| self.restore_mirrors(queue, changes));
        }
        Ok(ClusterReply::Done)
    }
}

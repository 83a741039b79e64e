//! The feature level of a standalone broker. It rises by the same Raft entry as a cluster's: as the
//! last step of a start, and when a reload lifts `cluster.feature_level_max`. In a cluster, the
//! Raft leader raises it.

use super::{Server, StartError};
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel, Metadata};
use leveret_cluster::{ClusterCommandError, MetaConsensus as _, OpenError};
use std::sync::Arc;
use tokio::sync::oneshot;
use tracing::{error, info, warn};

impl Server {
    /// Raises the level of a standalone broker as far as `max` allows, waits until that is on disk,
    /// and logs the level. Call it after every step that can fail for a reason that a rollback
    /// would cure.
    pub(super) async fn start_feature_level(&self, max: u8) -> Result<(), StartError> {
        if self.node.membership().is_some() {
            return Ok(());
        }
        let (sender, raised) = oneshot::channel();
        // The receiver is gone if the start was interrupted.
        self.raise_standalone(FeatureLevel(max), move |result| drop(sender.send(result)));
        // The sender is dropped unused if the level stays.
        if let Ok(Err(error)) = raised.await {
            let reason = format!("cannot raise the feature level: {error}");
            return Err(StartError::Agreement(OpenError::Kept(reason)));
        }
        self.node.liveness().declare_schedule_queues(self.clock.now());
        let level = self.node.feature_level();
        let supported = FeatureLevel::SUPPORTED;
        info!(%supported, "the feature level is {level}");
        if max < level.0 {
            warn!(
                "cluster.feature_level_max = {max} has no effect: the broker is already at feature \
                 level {level}, and the level never falls"
            );
        }
        Ok(())
    }

    /// Applies a reloaded `cluster.feature_level_max`.
    pub(crate) fn set_feature_level_max(&self, max: u8) {
        self.raft.consensus.set_feature_level_max(FeatureLevel(max));
        if self.node.membership().is_none() {
            let node = Arc::clone(&self.node);
            let clock = Arc::clone(&self.clock);
            self.raise_standalone(FeatureLevel(max), move |result| match result {
                Ok(()) => node.liveness().declare_schedule_queues(clock.now()),
                Err(error) => {
                    error!(%error, "cannot raise the feature level; reload or restart to retry");
                }
            });
        }
    }

    /// Proposes the highest level that `max` allows, if it is above the current one, and then calls
    /// `done` with the outcome.
    fn raise_standalone(
        &self,
        max: FeatureLevel,
        done: impl FnOnce(Result<(), ClusterCommandError>) + Send + 'static,
    ) {
        let from = self.node.feature_level();
        let level = max.min(FeatureLevel::SUPPORTED);
        if level <= from {
            return;
        }
        let members = self.node.with_metadata(Metadata::incarnations);
        let raise = ClusterCommand::RaiseFeatureLevel { level, members };
        let decided = move |result: Result<_, _>| {
            if result.is_ok() {
                warn!(
                    "raised the feature level from {from} to {level}; there is no way back: \
                     releases without level {level} refuse this data directory and its new backups"
                );
            }
            done(result.map(drop));
        };
        self.raft.consensus.decide(raise, self.clock.now(), Box::new(decided));
    }
}

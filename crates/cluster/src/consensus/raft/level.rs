//! Raises the cluster feature level to the highest one that every member supports and allows, and
//! reports which members hold it back.
//!
//! An older build cannot decode the command that raises the level, even if applying it has no
//! effect. The command must therefore enter the log only at a position where it succeeds, or a node
//! that was just rolled back could never follow the log again. The Raft leader ensures this: it
//! blocks joins and registrations, waits until its whole log is applied, asks every member, and
//! only then appends the command.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::handler::RequestHandler;
use super::local::allowed_by;
use super::shared::Shared;
use crate::consensus::encoding::{Batch, StampedEntry};
use crate::ids::{Incarnation, NodeId};
use crate::legacy::raft::StoredChange;
use crate::metadata::{ClusterCommand, FeatureLevel, NodeInfo, NodeState};
use crate::transport::{CallError, Transport};
use crate::wire::{Frame, LevelReport};

/// How often the Raft leader checks whether the level can rise.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a member may take to report. A member that takes longer holds the level back until the
/// next check.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long one attempt may block joins and registrations. It is abandoned then, and repeated at
/// the next check.
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a member keeps the cluster below the highest feature level of this build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelBlocker {
    /// The member runs a build that does not support the level.
    #[error("runs an older release")]
    OlderRelease,
    /// An operator has limited the level on the member.
    #[error("has cluster.feature_level_max = {0}")]
    Held(FeatureLevel),
    /// The member is stopped, starting or stopping, so it may come back with any build.
    #[error("is not up")]
    NotUp,
    /// The member did not report.
    #[error("does not answer")]
    Unreachable,
}

/// The result of asking every member what it supports.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The level that the cluster can rise to now, if it is above the current one.
    target: Option<FeatureLevel>,
    /// The members that were asked, in order of id.
    members: Vec<(NodeId, Incarnation)>,
    /// The members that do not allow the highest level of this build, in order of id.
    pub(super) blockers: Vec<(NodeId, LevelBlocker)>,
}

impl Survey {
    /// Queries every member. Returns `None` if the level is already the highest one, or the state
    /// is not available.
    pub(super) async fn take(shared: &Shared, transport: &Arc<Transport>) -> Option<Self> {
        let (current, members) = shared.with_metadata(|metadata| {
            let members = metadata.nodes().map(|(id, node)| (id, node.clone()));
            let current = metadata.feature_level();
            (current < FeatureLevel::SUPPORTED).then(|| (current, members.collect::<Vec<_>>()))
        })??;
        let mut queries = JoinSet::new();
        for (id, node) in members {
            let transport = Arc::clone(transport);
            let own = shared.level.report();
            queries.spawn(async move {
                let is_own = id == transport.identity().node;
                let report = if is_own { Ok(own) } else { request(&transport, id).await };
                (id, node.incarnation, limit(&node, current, report))
            });
        }
        let mut survey = Self::default();
        let mut lowest = FeatureLevel::SUPPORTED;
        while let Some(result) = queries.join_next().await {
            let (id, incarnation, limit) = result.ok()?;
            survey.members.push((id, incarnation));
            if let Some((level, blocker)) = limit {
                lowest = lowest.min(level);
                survey.blockers.push((id, blocker));
            }
        }
        survey.target = (lowest > current).then_some(lowest);
        survey.members.sort_unstable();
        survey.blockers.sort_unstable_by_key(|(id, _)| *id);
        Some(survey)
    }
}

async fn request(transport: &Transport, node: NodeId) -> Result<LevelReport, LevelBlocker> {
    match transport.call(node, Frame::LevelQuery, REPORT_TIMEOUT).await {
        Ok(Frame::LevelReport(report)) => Ok(report),
        Err(CallError::OldProtocol(_)) => Err(LevelBlocker::OlderRelease),
        Ok(_) | Err(_) => Err(LevelBlocker::Unreachable),
    }
}

/// Returns the highest level that a member accepts now and the reason for that limit, or `None` if
/// it accepts the highest level of this build. A report allows a rise only if it comes from the
/// incarnation that the Raft state lists as up.
fn limit(
    node: &NodeInfo,
    current: FeatureLevel,
    report: Result<LevelReport, LevelBlocker>,
) -> Option<(FeatureLevel, LevelBlocker)> {
    let is_up = node.state == NodeState::Up;
    let report = match report {
        Err(LevelBlocker::Unreachable) if !is_up => return Some((current, LevelBlocker::NotUp)),
        Err(blocker) => return Some((current, blocker)),
        Ok(report) => report,
    };
    let allowed = allowed_by(report);
    if allowed > current && (!is_up || report.incarnation != node.incarnation) {
        return Some((current, LevelBlocker::NotUp));
    }
    let is_held = report.max < report.supported;
    let blocker = if is_held { LevelBlocker::Held(report.max) } else { LevelBlocker::OlderRelease };
    (allowed < FeatureLevel::SUPPORTED).then_some((allowed, blocker))
}

/// Runs on every member, and raises the level while that member is the Raft leader.
pub(super) struct LevelRaiser {
    handler: RequestHandler,
    transport: Arc<Transport>,
    /// The blockers that were logged last.
    logged: Vec<(NodeId, LevelBlocker)>,
}

impl LevelRaiser {
    /// Creates the task. From here on this process reports as `incarnation`.
    pub(super) fn new(
        handler: RequestHandler,
        transport: Arc<Transport>,
        incarnation: Incarnation,
    ) -> Self {
        handler.shared.level.register(incarnation);
        Self { handler, transport, logged: Vec::new() }
    }

    /// Logs the level and each change of it. Ends when the level is the highest one of this build.
    pub(super) async fn run(mut self) {
        let mut logged = None;
        while logged != Some(FeatureLevel::SUPPORTED) {
            self.check().await;
            let level = self.handler.shared.feature_level();
            if let Some(level) = level.filter(|level| logged != Some(*level)) {
                logged = Some(level);
                self.log_level(level);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn log_level(&self, level: FeatureLevel) {
        let LevelReport { supported, max, .. } = self.handler.shared.level.report();
        info!(%supported, "the cluster feature level is {level}");
        if max < level {
            warn!(
                "cluster.feature_level_max = {max} has no effect: the cluster is already at feature level {level}, and the level \
                 never falls"
            );
        }
    }

    /// Raises the level if this node is the Raft leader and every member allows a higher one.
    pub(super) async fn check(&mut self) {
        if !self.handler.is_leader() {
            return;
        }
        let Some(survey) = Survey::take(&self.handler.shared, &self.transport).await else {
            return;
        };
        if survey.target.is_some() {
            // A failed attempt is repeated at the next check, here or on the next leader.
            let _ = timeout(RAISE_TIMEOUT, self.raise()).await;
        }
        for (node, blocker) in survey.blockers.iter().filter(|it| !self.logged.contains(it)) {
            info!(%node, "the cluster feature level cannot rise yet: the node {blocker}");
        }
        self.logged = survey.blockers;
    }

    async fn raise(&self) -> Option<()> {
        let _no_arrivals = self.handler.shared.level.block_arrivals().await;
        // Once this empty entry is applied, so is every join and registration before it.
        self.append(None).await?;
        let Survey { target, members, .. } =
            Survey::take(&self.handler.shared, &self.transport).await?;
        self.append(Some(ClusterCommand::RaiseFeatureLevel { level: target?, members })).await
    }

    /// Appends to the log of this leader and waits until the entry is applied. It is never
    /// forwarded to another leader.
    async fn append(&self, command: Option<ClusterCommand>) -> Option<()> {
        let at = (self.handler.clock)();
        let mut changes =
            command.map(|it| StampedEntry { at, change: StoredChange::Cluster(it) }).into_iter();
        let batch_id = self.handler.shared.unnumbered_batch_id();
        let batch = Batch::collect(batch_id, &mut changes, usize::MAX, usize::MAX).ok()?;
        self.handler.raft.client_write(batch).await.ok().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::raft::local::LocalLevel;
    use crate::ids::DataDirId;
    use crate::metadata::{Metadata, MetadataChanges, NodeRole};

    fn blocker(node: &NodeInfo, report: Result<LevelReport, LevelBlocker>) -> Option<LevelBlocker> {
        limit(node, FeatureLevel::V0, report).map(|(_, blocker)| blocker)
    }

    #[test]
    fn a_member_limits_the_level_by_its_release_or_its_hold_whichever_is_lower() {
        use LevelBlocker::{Held, NotUp, OlderRelease};
        let [v0, v1, later] = [0, 1, u8::MAX].map(FeatureLevel);
        let (mut metadata, node) = (Metadata::default(), NodeId(1));
        for command in [
            ClusterCommand::AddNode { name: "a".into(), addresses: vec![], role: NodeRole::Data },
            ClusterCommand::Register { node, store: DataDirId(1), durable: 0 },
        ] {
            metadata.apply(&command, &mut MetadataChanges::default()).unwrap();
        }
        for (incarnation, supported, max, expected) in [
            (1, later, later, None),
            (1, later, FeatureLevel::SUPPORTED, None),
            (1, later, v1, Some((v1, Held(v1)))),
            (1, v1, later, Some((v1, OlderRelease))),
            (1, v1, v1, Some((v1, OlderRelease))),
            (1, v1, v0, Some((v0, Held(v0)))),
            // A process that has not registered does not allow even a lower level.
            (0, v1, later, Some((v0, NotUp))),
            (0, later, v1, Some((v0, NotUp))),
        ] {
            let report = LevelReport { incarnation: Incarnation(incarnation), supported, max };
            assert_eq!(limit(metadata.node(node).unwrap(), v0, Ok(report)), expected, "{report:?}");
        }
    }

    #[test]
    fn only_a_report_of_the_current_incarnation_of_a_running_node_counts() {
        let (mut metadata, node) = (Metadata::default(), NodeId(1));
        let mut after = |command| {
            metadata.apply(&command, &mut MetadataChanges::default()).unwrap();
            metadata.node(node).unwrap().clone()
        };
        let register = || ClusterCommand::Register { node, store: DataDirId(1), durable: 0 };
        let unregistered = LocalLevel::default().report();
        let first = LevelReport { incarnation: Incarnation(1), ..unregistered };
        let (name, addresses) = ("witness".into(), Vec::new());
        let joined = after(ClusterCommand::AddNode { name, addresses, role: NodeRole::Witness });
        assert_eq!(blocker(&joined, Ok(unregistered)), Some(LevelBlocker::NotUp));
        let up = after(register());
        assert_eq!(blocker(&up, Ok(first)), None);
        let held = LevelReport { max: FeatureLevel::V0, ..first };
        assert_eq!(blocker(&up, Ok(held)), Some(LevelBlocker::Held(FeatureLevel::V0)));
        let stopping = after(ClusterCommand::Drain { node });
        assert_eq!(blocker(&stopping, Ok(first)), Some(LevelBlocker::NotUp));
        let restarted = after(register());
        assert_eq!(blocker(&restarted, Ok(first)), Some(LevelBlocker::NotUp));
    }
}

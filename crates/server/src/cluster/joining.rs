//! Entering and leaving a cluster from outside: the steps of `join_cluster` and `reset`.

use super::membership::MemberRecord;
use super::remote::{self, CallError};
use super::responses::Rejection;
use super::settings::ClusterSettings;
use super::standing::{FOUND, REMOVE, REPLACE, Removal, Role};
use leveret_cluster::JoinError;
use leveret_cluster::admission::joining::Applicant;
use leveret_cluster::metadata::{FeatureLevel, MetadataError};
use leveret_cluster::transport::HandshakeError;
use leveret_ctl::control_api::STATUS;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

pub(super) use leveret_cluster::admission::joining::Reset;

/// How long `join_cluster` retries. The other node may be starting, or restarting to create the
/// cluster, and this node's earlier process may not be fenced yet.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node tries to tell its peers that it leaves, when it leaves whatever they answer.
pub(super) const FAREWELL_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A node that is asked to join the cluster of another node.
pub(super) struct Joiner<'a> {
    pub(super) settings: &'a ClusterSettings,
    pub(super) record: Option<&'a MemberRecord>,
    /// Counts the messages. Clients of a running broker may publish between attempts.
    pub(super) count_messages: &'a (dyn Fn() -> u64 + Sync),
    pub(super) reset: Option<Reset>,
    /// The feature level at which the node is held.
    pub(super) level_max: FeatureLevel,
}

/// A failed attempt to join.
pub(super) enum Setback {
    Retry(Rejection),
    Final(Rejection),
}

impl From<Setback> for Rejection {
    fn from((Setback::Retry(rejection) | Setback::Final(rejection)): Setback) -> Self {
        rejection
    }
}

impl From<CallError> for Setback {
    fn from(error: CallError) -> Self {
        let rejection = Rejection::unreachable(error.to_string());
        match error {
            CallError::Connect(HandshakeError::Refused { .. } | HandshakeError::Refuses { .. }) => {
                Self::Final(rejection)
            }
            _ => Self::Retry(rejection),
        }
    }
}

impl Joiner<'_> {
    /// Joins the cluster of `target`, which becomes a cluster if it is standalone. Returns `None`
    /// if this node is a member of that cluster and stays one, with its data.
    pub(super) async fn join(&self, target: &str) -> Result<Option<MemberRecord>, Rejection> {
        let mut last = Rejection::unreachable(format!("{target} did not respond"));
        let attempts = async {
            loop {
                match self.attempt(target).await {
                    Ok(joined) => return Ok(joined),
                    Err(Setback::Final(rejection)) => return Err(rejection),
                    Err(Setback::Retry(rejection)) => last = rejection,
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let joined = tokio::time::timeout(JOIN_TIMEOUT, attempts).await;
        let joined = joined.unwrap_or(Err(last))?;
        if let (Some(old), Some(new)) = (self.record, &joined)
            && old.cluster() != new.cluster()
            && let Err(reason) = leave(self.settings, old, FAREWELL_TIMEOUT).await
        {
            warn!("the previous cluster still lists this node: {reason}");
        }
        Ok(joined)
    }

    async fn attempt(&self, target: &str) -> Result<Option<MemberRecord>, Setback> {
        let with_itself =
            || Setback::Final(Rejection::new("cannot cluster a node with itself or its namesake"));
        if target == &*self.settings.identity.name {
            return Err(with_itself());
        }
        let (address, role) = match remote::locate(self.settings, target).await {
            Ok((_, standing)) if *standing.rank.name == *self.settings.identity.name => {
                return Err(with_itself());
            }
            Ok((address, standing)) => (address, Some(standing.role)),
            Err(error) => match error.older_release() {
                Some(address) if self.record.is_none() => (address.to_owned(), None),
                _ => return Err(error.into()),
            },
        };
        let applicant = self.applicant();
        if let Some(Role::Member(member)) = &role
            && applicant.stays_in(member)
        {
            return Ok(None);
        }
        let checked = applicant.check_nothing_is_lost();
        checked.map_err(|refusal| Setback::Final(Rejection::new(refusal.to_string())))?;
        if self.reset.is_none() && self.record.is_none() && matches!(role, Some(Role::Member(_))) {
            check_level(self.settings, &address, self.level_max).await?;
        }
        let retry = |reason: String| Setback::Retry(Rejection::new(reason));
        match role {
            Some(Role::Member(_)) | None => {
                enter(self.settings, &address).await.map(Some).map_err(retry)
            }
            Some(Role::Standalone) => {
                invite(self.settings, &address).await?;
                Err(retry(format!("{target} has not restarted as a cluster node; see its log")))
            }
            Some(Role::Busy | Role::New) => {
                Err(retry(format!("{target} is stopped, starting or waiting for other nodes")))
            }
        }
    }

    fn applicant(&self) -> Applicant {
        Applicant {
            place: self.record.map(|record| (record.cluster(), record.node())),
            has_peers: self.record.is_some_and(|record| !record.peers().is_empty()),
            n_messages: (self.count_messages)(),
            reset: self.reset,
        }
    }
}

/// Refuses to take a standalone broker that is held at `max` into a cluster above that level, from
/// which it could not be rolled back, or into one that does not tell its level.
pub(super) async fn check_level(
    settings: &ClusterSettings,
    address: &str,
    max: FeatureLevel,
) -> Result<(), Setback> {
    if max >= FeatureLevel::SUPPORTED {
        return Ok(());
    }
    let status = match remote::get::<Value>(settings, address, STATUS).await {
        Ok(status) => status,
        Err(error) if error.older_release().is_some() => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if status["cluster"].is_null() {
        return Ok(());
    }
    match status["feature_level"].as_u64() {
        Some(level) if level > u64::from(max.0) => Err(Setback::Final(Rejection::new(format!(
            "the cluster is at feature level {level}, and this broker is held at level {max}: \
             remove cluster.feature_level_max to join, which rules out a rollback"
        )))),
        _ => Ok(()),
    }
}

/// Joins through the member at `address`. A member of the same name that is down is this node's
/// earlier self, whose data directory was lost or reset, and is replaced.
pub(super) async fn enter(
    settings: &ClusterSettings,
    address: &str,
) -> Result<MemberRecord, String> {
    let name = Arc::clone(&settings.identity.name);
    let name_taken = MetadataError::NameTaken(Arc::clone(&name)).to_string();
    match settings.join(address).await {
        Err(JoinError::Refused(reason)) if reason == name_taken => {
            let replaced = remote::change::<Value>(settings, address, REPLACE, &*name).await;
            replaced.map_err(|error| format!("{reason} ({error})"))?;
            info!("the cluster had a node of this name whose data is gone; taking its place");
            settings.join(address).await
        }
        joined => joined,
    }
    .map_err(|error| error.to_string())
}

/// Asks the standalone broker at `address` to restart as the first node of a cluster.
pub(super) async fn invite(settings: &ClusterSettings, address: &str) -> Result<(), CallError> {
    remote::change::<Value>(settings, address, FOUND, &*settings.identity.name).await.map(drop)
}

/// Has the peers of this stopped member remove it from their cluster.
pub(super) async fn leave(
    settings: &ClusterSettings,
    record: &MemberRecord,
    within: Duration,
) -> Result<(), String> {
    let peers = record.peers();
    let mut last = "a majority of the other nodes must be running".to_owned();
    let attempts = async {
        for (_, address) in peers.iter().cycle() {
            match remote::standing(settings, address, None).await.map(|standing| standing.role) {
                Ok(Role::Member(member)) if member.cluster == record.cluster().to_string() => {
                    match remote::change(settings, address, REMOVE, record.node().0).await {
                        Ok(Removal::Removed) => break,
                        Ok(Removal::Refused(reason)) => return Err(reason),
                        Err(error) => last = error.to_string(),
                    }
                }
                Ok(_) => {}
                Err(error) => last = error.to_string(),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    };
    let left = tokio::time::timeout(within, attempts).await;
    left.unwrap_or(Err(last))
}

/// Returns whether any peer of this member answers in time, or it has none.
pub(super) async fn reaches_a_peer(
    settings: &ClusterSettings,
    record: &MemberRecord,
    within: Duration,
) -> bool {
    let attempts = async {
        for (_, address) in record.peers().iter().cycle() {
            if remote::standing(settings, address, None).await.is_ok() {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::time::timeout(within, attempts).await.is_ok()
}

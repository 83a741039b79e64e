//! Keeps a broker that runs alone from serving in the place of a cluster's member.

use super::membership::{self, MembershipFileError};
use super::remote;
use super::routes::ClusterControl;
use super::settings::ClusterSettings;
use super::standing::Role;
use leveret_cluster::admission::rivals::{Claim, Rival, claim};
use leveret_cluster::wire::ClusterId;
use leveret_cluster::{OpenError, stored_member_addresses};
use leveret_ctl::control_api::STATUS;
use leveret_store::MetaStore;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// The pause between two rounds of questions while the broker starts, and while it runs.
const START_INTERVAL: Duration = Duration::from_millis(500);
const WATCH_INTERVAL: Duration = Duration::from_secs(3);

/// How long a start waits for a starting cluster. The broker then runs, and keeps asking.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why [`check_former_member`] stops a start.
pub(crate) enum FormerMemberError {
    /// The member's state cannot be read, or its cluster still has that member.
    Raft(OpenError),
    /// The member's peers cannot be recorded.
    File(MembershipFileError),
}

/// Checks a data directory without `cluster.json`, before Raft converts a member's state for a
/// standalone broker. It records that member's peers for [`watch`].
pub(crate) async fn check_former_member(
    settings: &ClusterSettings,
    store: &dyn MetaStore,
    data_dir: &Path,
) -> Result<(), FormerMemberError> {
    let peers = stored_member_addresses(store).map_err(FormerMemberError::Raft)?;
    if peers.len() < 2 {
        return Ok(());
    }
    let settled = async {
        loop {
            match ask(settings, &peers, None).await {
                Claim::Pending => sleep(START_INTERVAL).await,
                claim => return claim,
            }
        }
    };
    if let Ok(Claim::Claimed { by, member }) = timeout(START_TIMEOUT, settled).await {
        return Err(FormerMemberError::Raft(OpenError::Cluster(format!(
            "its data directory is a copy of a member's, and would serve as a second broker beside \
             the cluster of {by}, which still has the member {member}. If this is that member and \
             `cluster.json` was lost, run `leveret repair`. Otherwise, to rejoin, start with an \
             empty data directory. To run this copy on its own, run `leveret cluster forget \
             {member}` on {by} first, or give it another node name and cluster address"
        ))));
    }
    membership::store_former_peers(data_dir, &peers).map_err(FormerMemberError::File)
}

/// Asks the seeds, the former peers and a member that expects this broker, for as long as the
/// broker is standalone or the only member.
pub(super) async fn watch(control: &ClusterControl, settings: &ClusterSettings) {
    let former = membership::former_peers(&control.data_dir).unwrap_or_else(|error| {
        warn!(%error, "cannot read the addresses of this broker's former cluster");
        Vec::new()
    });
    let displacement = &control.displacement;
    let has_seeds = settings.sources.is_configured();
    if former.is_empty() && !has_seeds {
        displacement.wait_for_caller().await;
    }
    let cluster = control.record.as_ref().map(|record| record.cluster());
    while control.node.with_metadata(|metadata| metadata.nodes().count() < 2) {
        let mut addresses = former.clone();
        addresses.extend(displacement.caller());
        match ask(settings, &addresses, cluster).await {
            // The broker has just joined that cluster.
            Claim::Claimed { .. } if control.is_restarting.load(Ordering::Acquire) => {}
            Claim::Claimed { by, member } => {
                let remedy = if has_seeds || !former.is_empty() {
                    "move its messages with `leveret migrate` and restart it with an empty data \
                     directory"
                } else {
                    "run `leveret ctl join_cluster ADDRESS` here, with the address of any member"
                };
                let reason = format!(
                    "this broker runs alone in the place of {member}, a member of the cluster of \
                     {by}, so it is out of service. To rejoin, {remedy}. To keep it apart, run \
                     `leveret cluster forget {member}` on {by}"
                );
                displacement.begin(&control.node, reason);
            }
            Claim::Released => displacement.end(),
            Claim::Unknown | Claim::Pending => {}
        }
        sleep(WATCH_INTERVAL).await;
    }
}

/// Returns the claim of the clusters other than `own` that the seeds and `former` lead to.
async fn ask(settings: &ClusterSettings, former: &[String], own: Option<ClusterId>) -> Claim {
    let mut addresses = BTreeSet::from_iter(settings.sources.addresses().await);
    addresses.extend(former.iter().filter(|it| **it != *settings.address).cloned());
    let mut questions = JoinSet::new();
    for address in addresses {
        questions.spawn(ask_one(settings.clone(), address, own));
    }
    let mut rivals: Vec<Rival> = questions.join_all().await.into_iter().flatten().collect();
    // A node can have several addresses.
    rivals.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    rivals.dedup_by(|a, b| a.name == b.name);
    claim(&settings.rank(), &rivals)
}

/// The members in the response to [`STATUS`].
#[derive(Deserialize)]
struct Status {
    nodes: Vec<ListedNode>,
}

#[derive(Deserialize)]
struct ListedNode {
    name: String,
    address: Option<String>,
}

async fn ask_one(
    settings: ClusterSettings,
    address: String,
    own: Option<ClusterId>,
) -> Option<Rival> {
    let standing = remote::standing(&settings, &address, None).await.ok()?;
    let Role::Member(member) = standing.role else { return None };
    if own.is_some_and(|own| own.to_string() == member.cluster) {
        return None;
    }
    let status = remote::get::<Status>(&settings, &address, STATUS).await.ok();
    let entry = |node: ListedNode| (node.name, node.address.unwrap_or_default());
    let members = status.map(|status| status.nodes.into_iter().map(entry).collect());
    Some(Rival { name: standing.rank.name, member, members })
}

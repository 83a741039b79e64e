//! Finds a member's peers again after their addresses have changed, even all at once.
//!
//! While a peer is not connected, the node introduces itself at every address that it knows: the
//! seeds, the last addresses of its peers, and its own previous one, which a peer may have now.
//! A standalone broker at a missing peer's address learns that way that it is expected as a member.

use super::membership::{self, MemberRecord};
use super::remote;
use super::settings::ClusterSettings;
use leveret_cluster::transport::Transport;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tracing::warn;

/// How often the peers are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The first and the longest pause between searches.
const SEARCH_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));

/// Searches for missing peers and keeps their addresses in `cluster.json`. Runs until it is
/// dropped, which must happen before the transport shuts down.
pub(super) async fn run(
    transport: Arc<Transport>,
    settings: ClusterSettings,
    record: MemberRecord,
    data_dir: PathBuf,
) {
    let known = record.known_addresses();
    tokio::join!(
        search(&transport, &settings, known),
        remember(&transport, &settings, record, data_dir)
    );
}

async fn search(transport: &Arc<Transport>, settings: &ClusterSettings, known: Vec<String>) {
    let mut pause = SEARCH_PAUSES.0;
    loop {
        tokio::time::sleep(pause).await;
        let peers = transport.peer_addresses();
        let connected = transport.connected();
        if peers.len() == connected.len() {
            pause = SEARCH_PAUSES.0;
            continue;
        }
        // Connected peers are asked too: they may have found the missing one.
        let mut addresses: BTreeSet<String> = peers.iter().map(|(_, it)| it.to_string()).collect();
        addresses.extend(known.iter().cloned());
        addresses.extend(settings.sources.addresses().await);
        addresses.remove(&*settings.address);
        let mut introductions = JoinSet::new();
        for address in addresses {
            let transport = Arc::clone(transport);
            introductions.spawn(async move { _ = transport.introduce(&address).await });
        }
        for (_, address) in peers.into_iter().filter(|(node, _)| !connected.contains(node)) {
            let settings = settings.clone();
            // The usual result is that no node listens there.
            introductions.spawn(async move { _ = remote::expect(&settings, &address).await });
        }
        introductions.join_all().await;
        pause = (pause + SEARCH_PAUSES.0).min(SEARCH_PAUSES.1);
    }
}

async fn remember(
    transport: &Transport,
    settings: &ClusterSettings,
    mut record: MemberRecord,
    data_dir: PathBuf,
) {
    // The transport has no peers until Raft has opened.
    while transport.peer_addresses().is_empty() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    loop {
        let peers = transport.peer_addresses();
        let connected = transport.connected();
        let current = record.with_addresses(&settings.address, &peers, &connected);
        if current != record {
            if let Err(error) = membership::update(&data_dir, &current) {
                warn!(%error, "cannot store the addresses of the peers");
            }
            record = current;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

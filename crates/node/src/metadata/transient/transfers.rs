//! Fetches a peer's set in pages, and serves the pages that peers fetch, from feature level 2 on.
//!
//! A node fetches from one peer at a time and has one request pending. It repeats that request
//! until the page arrives, so a transfer continues after a peer connection reset. The pages take
//! effect only when all have arrived, so an abandoned transfer leaves nothing behind.

use std::collections::BTreeMap;

use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::rare::Rare;
use leveret_cluster::wire::routing::Tag;
use leveret_cluster::wire::transfer::{Fetch, Page, PageEnd, TransferBody, TransferId};

use super::registry::{IncomingSet, Member, Registry};
use crate::state::{Peers, Sender};

/// The number of lease renewals without a page from which a request is repeated at each one.
const RETRY_RENEWALS: u32 = 2;

/// The number of lease renewals without a request after which a snapshot is released. A peer that
/// asks later starts again.
pub(crate) const SNAPSHOT_RENEWALS: u32 = 40;

/// The transfers from and to this node.
#[derive(Default)]
pub(super) struct Transfers {
    download: Option<Download>,
    uploads: BTreeMap<Incarnation, Upload>,
    last_request: u64,
}

struct Download {
    source: Member,
    transfer: TransferId,
    /// The last tag that has arrived.
    after: Option<Tag>,
    set: IncomingSet,
    n_idle_renewals: u32,
}

#[derive(Default)]
struct Upload {
    node: NodeId,
    /// The transfer of the latest snapshot.
    transfer: Option<TransferId>,
    last_request: u64,
    /// The request that waits for room on the peer connection, or for the end of a merge.
    pending: Option<Fetch>,
    n_idle_renewals: u32,
}

impl Transfers {
    /// Returns the peer whose set is being fetched.
    pub(super) fn source(&self) -> Option<Member> {
        self.download.as_ref().map(|download| download.source)
    }

    /// Starts to fetch the set of `source`.
    pub(super) fn fetch(&mut self, peers: &Peers, registry: &Registry, source: Member) {
        assert!(self.download.is_none(), "one set is fetched at a time");
        let transfer = TransferId { requester: registry.me(), number: self.last_request + 1 };
        let set = IncomingSet::default();
        self.download = Some(Download { source, transfer, after: None, set, n_idle_renewals: 0 });
        self.request_page(peers, registry);
    }

    /// Repeats the pending request if it went to `node`, whose connection has been replaced.
    pub(super) fn resume_with(&mut self, peers: &Peers, registry: &Registry, node: NodeId) {
        if self.source().is_some_and(|source| source.node == node) {
            self.request_page(peers, registry);
        }
    }

    /// Stores a page and requests the next. After the last one the registry starts to merge the
    /// set. Returns whether the transfer has ended, even without success.
    pub(super) fn receive_page(
        &mut self,
        peers: &Peers,
        registry: &mut Registry,
        (from, transfer): (Incarnation, TransferId),
        page: Option<Page>,
    ) -> bool {
        let is_awaited = |it: &mut Download| {
            (it.source.incarnation, it.transfer) == (from, transfer)
                && page.as_ref().is_none_or(|page| page.after == it.after)
        };
        // Any other page is a duplicate, or belongs to an abandoned transfer.
        let Some(mut download) = self.download.take_if(is_awaited) else { return false };
        let Some(Page { entries, known, removed, end, .. }) = page else { return true };
        download.set.extend(entries, &known, &removed);
        match end {
            PageEnd::More(last) => {
                Rare::SetSentInPages.reached();
                self.download =
                    Some(Download { after: Some(last), n_idle_renewals: 0, ..download });
                self.request_page(peers, registry);
                false
            }
            PageEnd::Last(seen) => {
                download.set.seen = seen;
                registry.begin_merge(download.set);
                true
            }
        }
    }

    /// Answers a peer's request, now or once that is possible.
    pub(super) fn receive_fetch(
        &mut self,
        peers: &Peers,
        registry: &mut Registry,
        node: NodeId,
        fetch: Fetch,
    ) {
        let upload = self.uploads.entry(fetch.transfer.requester).or_default();
        if fetch.request > upload.last_request {
            (upload.node, upload.last_request, upload.n_idle_renewals) = (node, fetch.request, 0);
            upload.pending = Some(fetch);
            upload.serve(peers, registry);
        }
    }

    /// Answers the requests that had to wait.
    pub(super) fn serve_pending(&mut self, peers: &Peers, registry: &mut Registry) {
        self.uploads.values_mut().for_each(|upload| upload.serve(peers, registry));
    }

    /// Abandons the download if its source is no longer live.
    pub(super) fn follow_members(&mut self, registry: &Registry) {
        self.download.take_if(|download| !registry.members().contains(&download.source));
    }

    /// Repeats an unanswered request and releases unused snapshots. Called at each lease renewal.
    pub(super) fn tick(&mut self, peers: &Peers, registry: &mut Registry) {
        self.uploads.retain(|process, upload| {
            upload.n_idle_renewals = upload.n_idle_renewals.saturating_add(1);
            let has_ended = registry.has_ended(*process);
            if has_ended || upload.n_idle_renewals >= SNAPSHOT_RENEWALS {
                registry.close_snapshot(*process);
                upload.pending = None;
            }
            !has_ended
        });
        if let Some(download) = &mut self.download {
            download.n_idle_renewals = download.n_idle_renewals.saturating_add(1);
            if download.n_idle_renewals >= RETRY_RENEWALS {
                self.request_page(peers, registry);
            }
        }
    }

    #[expect(clippy::expect_used, reason = "every caller has a download")]
    fn request_page(&mut self, peers: &Peers, registry: &Registry) {
        let &Download { source, transfer, after, .. } = self.download.as_ref().expect("a download");
        self.last_request += 1;
        let request = self.last_request;
        let seen = registry.seen().clone();
        let fetch = Fetch { transfer, request, after, seen };
        peers.send_transfer(source.node, TransferBody::Fetch(fetch));
    }
}

impl Upload {
    fn serve(&mut self, peers: &Peers, registry: &mut Registry) {
        let is_first = |fetch: &Fetch| self.transfer != Some(fetch.transfer);
        let may_send = |fetch: &mut Fetch| {
            !(is_first(fetch) && registry.is_merging())
                && peers.send_queues().admits(self.node, Sender::Transients)
        };
        let Some(fetch) = self.pending.take_if(may_send) else { return };
        let transfer = fetch.transfer;
        if self.transfer.replace(transfer) != Some(transfer) {
            // The first pages may have come from this node's previous process.
            match fetch.after {
                None => registry.open_snapshot(transfer.requester),
                Some(_) => registry.close_snapshot(transfer.requester),
            }
        }
        let page = registry.page(&fetch);
        peers.send_transfer(self.node, TransferBody::Page { transfer, page });
    }
}

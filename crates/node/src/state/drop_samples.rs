//! [`DropSamples`]: the dropped messages of one turn, which are described when it ends.

use std::sync::Arc;

use leveret_engine::QueueId;
use leveret_engine::drops::{DropSite, DroppedRuns};

use super::connections::ConnectionHandle;

/// How many recent entries are searched for one to add to.
const MERGE_DEPTH: usize = 4;

/// The dropped messages of one turn, by queue or exchange.
#[derive(Default)]
pub(crate) struct DropSamples {
    sites: Vec<SiteSamples>,
    /// The queue of the last entry, if [`Self::add`] has made it.
    last_added: Option<QueueId>,
}

/// Messages that one queue or exchange has dropped.
pub(crate) struct SiteSamples {
    pub(crate) vhost: Arc<str>,
    pub(crate) site: DropSite,
    pub(crate) runs: DroppedRuns,
    /// The publisher of those that were dropped on arrival.
    pub(crate) publisher: Option<Arc<ConnectionHandle>>,
}

impl DropSamples {
    /// Adds messages that a queue has dropped.
    pub(crate) fn add(
        &mut self,
        id: QueueId,
        (vhost, queue): (&Arc<str>, &Arc<str>),
        runs: DroppedRuns,
    ) {
        let site = DropSite::Queue(Arc::clone(queue));
        self.sites.push(SiteSamples { vhost: Arc::clone(vhost), site, runs, publisher: None });
        self.last_added = Some(id);
    }

    /// Returns the list for the dead letters of a queue.
    pub(crate) fn of_queue(&mut self, vhost: &Arc<str>, queue: &Arc<str>) -> &mut DroppedRuns {
        let is_site = |site: &DropSite| matches!(site, DropSite::Queue(name) if name == queue);
        self.entry(vhost, is_site, || DropSite::Queue(Arc::clone(queue)), None)
    }

    /// Returns the list for the messages that the turn's own connection publishes to an exchange.
    pub(crate) fn of_exchange(
        &mut self,
        vhost: &Arc<str>,
        exchange: &[u8],
        publisher: &Arc<ConnectionHandle>,
    ) -> &mut DroppedRuns {
        let is_site = |site: &DropSite| matches!(site, DropSite::Exchange(name) if name.as_bytes() == exchange);
        let site = || DropSite::Exchange(String::from_utf8_lossy(exchange).into());
        self.entry(vhost, is_site, site, Some(publisher))
    }

    /// Names the publisher of the batch that `queue` has just received.
    pub(crate) fn attribute(&mut self, queue: QueueId, publisher: &Arc<ConnectionHandle>) {
        if self.last_added == Some(queue)
            && let Some(samples) = self.sites.last_mut()
        {
            samples.publisher = Some(Arc::clone(publisher));
        }
    }

    pub(crate) fn into_sites(self) -> Vec<SiteSamples> {
        self.sites
    }

    fn entry(
        &mut self,
        vhost: &Arc<str>,
        is_site: impl Fn(&DropSite) -> bool,
        site: impl FnOnce() -> DropSite,
        publisher: Option<&Arc<ConnectionHandle>>,
    ) -> &mut DroppedRuns {
        let fits = |it: &SiteSamples| {
            is_site(&it.site) && it.vhost == *vhost && it.publisher.is_some() == publisher.is_some()
        };
        let depth = self.sites.iter().rev().take(MERGE_DEPTH).position(fits).unwrap_or_else(|| {
            let publisher = publisher.cloned();
            self.sites.push(SiteSamples {
                vhost: Arc::clone(vhost),
                site: site(),
                runs: DroppedRuns::default(),
                publisher,
            });
            self.last_added = None;
            0
        });
        let at = self.sites.len() - 1 - depth;
        &mut self.sites[at].runs
    }
}

//! [`RecentDrops`]: the counts and the latest samples of the drops of each queue and exchange.
//!
//! A *group* has the drops of one queue or exchange for one cause, so that a flood of one kind
//! displaces no other. It exists only after a drop, and outlives its queue or exchange. A vhost
//! that exceeds its memory loses the groups that have been quiet for longest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_engine::Timestamp;
use leveret_engine::drops::{DropCause, DropSite};
use leveret_engine::view::{DropGroup, DropQuery, DropSample};

/// The samples that a group keeps, and the most that it takes per second.
pub(super) const GROUP_SAMPLES_MAX: usize = 100;

/// The samples that a vhost takes per second. Beyond it each group takes one per second.
const VHOST_SAMPLES_PER_SECOND: usize = 2000;

/// The memory for the groups of one vhost.
const VHOST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The memory for the groups of all vhosts.
const NODE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The estimated memory of a group, besides its name and its samples.
const GROUP_BYTES: usize = 384;

/// The estimated overhead of each allocation.
const ALLOCATION_BYTES: usize = 16;

/// A queue or exchange, and the index of a cause.
type Key = (DropSite, usize);

/// The recent drops of a node.
#[derive(Default)]
pub(super) struct RecentDrops {
    vhosts: BTreeMap<Arc<str>, VhostDrops>,
    bytes: usize,
}

#[derive(Default)]
struct VhostDrops {
    groups: BTreeMap<Key, Group>,
    /// The keys by [`Group::rank`].
    by_age: BTreeMap<u64, Key>,
    last_rank: u64,
    bytes: usize,
    intake: Intake,
}

struct Group {
    /// Grows with the second of its latest drop.
    rank: u64,
    n_messages: u64,
    first: Timestamp,
    last: Timestamp,
    /// The oldest first.
    samples: VecDeque<Arc<DropSample>>,
    /// How many of the latest samples the log has not seen.
    n_unlogged: usize,
    intake: Intake,
}

/// The number of samples that were taken in one second.
#[derive(Default)]
struct Intake {
    second: u64,
    n_samples: usize,
}

impl RecentDrops {
    /// Counts `n` dropped messages.
    pub(super) fn count(
        &mut self,
        (vhost, site): (&Arc<str>, &DropSite),
        cause: DropCause,
        n: u64,
        now: Timestamp,
    ) {
        self.change(vhost, |drops| drops.touch(key(site, cause), now).0.n_messages += n);
    }

    /// Takes from `samples` as many as this second's limits allow. It does not count them.
    pub(super) fn sample(
        &mut self,
        (vhost, site): (&Arc<str>, &DropSite),
        cause: DropCause,
        samples: impl Iterator<Item = DropSample>,
        now: Timestamp,
    ) {
        self.change(vhost, |drops| drops.sample(key(site, cause), samples, now));
    }

    /// Returns up to `n_max` different routing keys of the samples that are new since the last
    /// call, oldest first.
    pub(super) fn take_new_keys(
        &mut self,
        (vhost, site): (&Arc<str>, &DropSite),
        cause: DropCause,
        n_max: usize,
    ) -> Vec<String> {
        let mut keys = Vec::new();
        let group = self.vhosts.get_mut(vhost).and_then(|it| it.groups.get_mut(&key(site, cause)));
        let Some(group) = group else { return keys };
        let n_old = group.samples.len() - std::mem::take(&mut group.n_unlogged);
        for sample in group.samples.range(n_old..) {
            if keys.len() < n_max && !keys.contains(&sample.routing_key) {
                keys.push(sample.routing_key.clone());
            }
        }
        keys
    }

    /// Returns the groups that match, the latest first.
    pub(super) fn select(&self, query: &DropQuery) -> Vec<DropGroup> {
        let mut found = Vec::new();
        for (vhost, drops) in query.vhosts.iter().filter_map(|it| self.vhosts.get_key_value(it)) {
            let newest =
                drops.by_age.values().rev().filter_map(|key| drops.view(vhost, key, query));
            found.extend(newest.take(query.n_groups_max));
            found.sort_by_key(|group| Reverse(group.last));
            found.truncate(query.n_groups_max);
        }
        found
    }

    /// Forgets a deleted vhost, so that a new one with its name does not see its messages.
    pub(super) fn forget_vhost(&mut self, vhost: &str) {
        self.bytes -= self.vhosts.remove(vhost).map_or(0, |drops| drops.bytes);
    }

    /// Changes the groups of a vhost, and then enforces the limits on memory.
    fn change(&mut self, vhost: &Arc<str>, change: impl FnOnce(&mut VhostDrops)) {
        let drops = self.vhosts.entry(Arc::clone(vhost)).or_default();
        let before = drops.bytes;
        change(drops);
        drops.shrink_to(VHOST_BYTES_MAX);
        self.bytes = self.bytes + drops.bytes - before;
        if self.bytes > NODE_BYTES_MAX {
            // A quarter is freed, so that this runs rarely. Small vhosts lose nothing.
            let share = NODE_BYTES_MAX / 4 * 3 / self.vhosts.len();
            self.vhosts.values_mut().for_each(|drops| drops.shrink_to(share));
            self.vhosts.retain(|_, drops| !drops.groups.is_empty());
            self.bytes = self.vhosts.values().map(|drops| drops.bytes).sum();
        }
    }
}

impl VhostDrops {
    /// Returns a group, created if necessary, as one that has had a drop at `now`.
    fn touch(&mut self, key: Key, now: Timestamp) -> (&mut Group, &mut usize, &mut Intake) {
        let group = self.groups.entry(key.clone()).or_insert_with(|| {
            self.bytes += key_bytes(&key);
            Group {
                rank: 0,
                n_messages: 0,
                first: now,
                last: now,
                samples: VecDeque::new(),
                n_unlogged: 0,
                intake: Intake::default(),
            }
        });
        if group.rank == 0 || second_of(group.last) < second_of(now) {
            self.by_age.remove(&group.rank);
            self.last_rank += 1;
            group.rank = self.last_rank;
            self.by_age.insert(group.rank, key);
        }
        group.last = group.last.max(now);
        (group, &mut self.bytes, &mut self.intake)
    }

    fn sample(&mut self, key: Key, samples: impl Iterator<Item = DropSample>, now: Timestamp) {
        let (group, bytes, intake) = self.touch(key, now);
        let n_own = group.intake.at(now);
        let n_all = intake.at(now);
        let shared = VHOST_SAMPLES_PER_SECOND.saturating_sub(*n_all).max(usize::from(*n_own == 0));
        for sample in samples.take(shared.min(GROUP_SAMPLES_MAX - *n_own)) {
            (*n_own, *n_all) = (*n_own + 1, *n_all + 1);
            if group.samples.len() == GROUP_SAMPLES_MAX {
                *bytes -= group.samples.pop_front().map_or(0, |oldest| sample_bytes(&oldest));
            }
            *bytes += sample_bytes(&sample);
            group.samples.push_back(Arc::new(sample));
            group.n_unlogged = group.samples.len().min(group.n_unlogged + 1);
        }
    }

    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((_, key)) = self.by_age.pop_first()
        {
            let samples = self.groups.remove(&key).map(|group| group.samples).unwrap_or_default();
            self.bytes -=
                key_bytes(&key) + samples.iter().map(|it| sample_bytes(it)).sum::<usize>();
        }
        debug_assert_eq!(self.groups.len(), self.by_age.len());
    }

    /// Returns a group if it matches the query.
    fn view(&self, vhost: &Arc<str>, key: &Key, query: &DropQuery) -> Option<DropGroup> {
        let site = &key.0;
        let cause = DropCause::ALL[key.1];
        let is_wanted = (query.sites.is_empty() || query.sites.contains(site))
            && query.cause.is_none_or(|wanted| wanted == cause);
        let group = is_wanted.then(|| self.groups.get(key))??;
        let has_id = |sample: &&Arc<DropSample>| {
            query.id.is_none() || query.id == sample.message_id || query.id == sample.correlation_id
        };
        let samples = group.samples.iter().rev().filter(has_id).take(query.n_samples_max);
        let samples = Vec::from_iter(samples.cloned());
        (query.id.is_none() || !samples.is_empty()).then(|| DropGroup {
            vhost: Arc::clone(vhost),
            site: site.clone(),
            cause,
            n_messages: group.n_messages,
            n_kept: group.samples.len() as u64,
            first: group.first,
            last: group.last,
            samples,
        })
    }
}

impl Intake {
    /// Returns the count of the current second. Turns on other threads may be a little behind.
    fn at(&mut self, now: Timestamp) -> &mut usize {
        if self.second < second_of(now) {
            *self = Self { second: second_of(now), n_samples: 0 };
        }
        &mut self.n_samples
    }
}

fn key(site: &DropSite, cause: DropCause) -> Key {
    (site.clone(), cause as usize)
}

fn second_of(time: Timestamp) -> u64 {
    time.0 / 1000
}

fn key_bytes((DropSite::Queue(name) | DropSite::Exchange(name), _): &Key) -> usize {
    GROUP_BYTES + name.len()
}

fn sample_bytes(sample: &DropSample) -> usize {
    let DropSample { message_id, correlation_id, user_id, app_id, publisher, .. } = sample;
    let of_publisher =
        publisher.iter().flat_map(|it| [Some(&it.connection), it.name.as_ref(), Some(&it.user)]);
    let texts = [message_id, correlation_id, user_id, app_id].map(Option::as_ref).into_iter();
    let texts = texts.chain(of_publisher).flatten().chain([&sample.exchange, &sample.routing_key]);
    let lengths = texts.map(String::len).chain(sample.headers.as_ref().map(Vec::len));
    lengths.chain([size_of::<DropSample>()]).map(|bytes| bytes + ALLOCATION_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAUSE: DropCause = DropCause::Expired;

    fn add(recent: &mut RecentDrops, vhost: &str, queue: usize, n: usize, ms: u64) {
        let place = (&vhost.into(), &DropSite::Queue(format!("q{queue}").into()));
        let sample =
            |n: usize| DropSample { routing_key: format!("{n:255}"), ..DropSample::default() };
        recent.sample(place, CAUSE, (0..n).map(sample), Timestamp(ms));
        recent.count(place, CAUSE, n as u64, Timestamp(ms));
    }

    fn groups(recent: &RecentDrops, vhost: &str) -> Vec<DropGroup> {
        let vhosts = vec![vhost.into()];
        recent.select(&DropQuery { vhosts, n_groups_max: usize::MAX, ..DropQuery::default() })
    }

    #[test]
    fn flood_is_counted_but_sampled_only_up_to_the_limits_of_a_second() {
        let mut recent = RecentDrops::default();
        (0..30).for_each(|queue| add(&mut recent, "/", queue, 1000, 0));
        add(&mut recent, "/", 0, 1000, 999);
        let kept =
            |recent: &RecentDrops| groups(recent, "/").iter().map(|it| it.n_kept).sum::<u64>();
        assert_eq!(kept(&recent), VHOST_SAMPLES_PER_SECOND as u64 + 10);
        add(&mut recent, "/", 0, 1000, 1000);
        let latest = &groups(&recent, "/")[0];
        assert_eq!((latest.n_messages, latest.n_kept), (3000, GROUP_SAMPLES_MAX as u64));
    }

    #[test]
    fn vhost_over_its_memory_loses_its_quietest_groups_and_no_other_vhost_does() {
        let mut recent = RecentDrops::default();
        add(&mut recent, "quiet", 0, 1, 0);
        for queue in 1..200 {
            add(&mut recent, "busy", queue, 100, queue as u64 * 1000);
            add(&mut recent, "busy", 0, 1, queue as u64 * 1000);
        }
        assert!(recent.vhosts["busy"].bytes <= VHOST_BYTES_MAX);
        let has = |name: &str| {
            groups(&recent, "busy").iter().any(|it| it.site == DropSite::Queue(name.into()))
        };
        assert_eq!(["q0", "q1", "q199"].map(has), [true, false, true]);
        for (vhost, queue) in (0..10).flat_map(|vhost| (0..100).map(move |queue| (vhost, queue))) {
            add(&mut recent, &format!("v{vhost}"), queue, 100, queue as u64 * 1000);
            assert!(recent.bytes <= NODE_BYTES_MAX);
        }
        assert_eq!(groups(&recent, "quiet").len(), 1);
        let names = Vec::from_iter(recent.vhosts.keys().cloned());
        names.iter().for_each(|name| recent.forget_vhost(name));
        assert_eq!(recent.bytes, 0);
    }
}

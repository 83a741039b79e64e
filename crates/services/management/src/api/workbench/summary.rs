//! [`Summary`]: counts messages by the queue and the reason of their first death.

use super::{REASON_HEADER, header_text};
use crate::sort;
use leveret_api as api;
use leveret_model::Timestamp;
use leveret_model::browse::BrowsedMessage;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of groups. Messages of further groups are only counted.
const GROUPS_MAX: usize = 1000;

/// The maximum length of each name of a group, in bytes. Publishers can forge the headers.
const NAME_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Summary {
    /// The key is the source queue, the reason and the consumer's reason.
    groups: BTreeMap<[Option<Vec<u8>>; 3], Group>,
    /// The key of the current message, whose buffers are reused.
    key: [Option<Vec<u8>>; 3],
    n_other: u64,
}

struct Group {
    n: u64,
    body_bytes: u64,
    oldest: Timestamp,
    newest: Timestamp,
}

impl Summary {
    pub(super) fn add(&mut self, message: &BrowsedMessage<'_>) {
        let death = message.death();
        let names = [
            death.map(|death| death.queue.as_bytes()),
            death.map(|death| death.reason.as_bytes()),
            header_text(message, REASON_HEADER),
        ];
        if names.iter().flatten().any(|name| name.len() > NAME_BYTES_MAX) {
            self.n_other += 1;
            return;
        }
        for (buffer, name) in self.key.iter_mut().zip(names) {
            match name {
                Some(name) => name.clone_into(buffer.get_or_insert_default()),
                None => *buffer = None,
            }
        }
        let time = death.and_then(|death| death.at).map_or_else(|| message.time(), |at| at..=at);
        let (oldest, newest) = time.into_inner();
        let body_bytes = message.record.body_len() as u64;
        if let Some(group) = self.groups.get_mut(&self.key) {
            group.n += 1;
            group.body_bytes += body_bytes;
            (group.oldest, group.newest) = (group.oldest.min(oldest), group.newest.max(newest));
        } else if self.groups.len() < GROUPS_MAX {
            self.groups.insert(self.key.clone(), Group { n: 1, body_bytes, oldest, newest });
        } else {
            self.n_other += 1;
        }
    }

    /// Returns the groups, largest first, and the totals.
    pub(super) fn into_api(self) -> api::Summary {
        let mut groups = Vec::from_iter(self.groups);
        sort::by_key(&mut groups, |(_, group)| Reverse(group.n));
        let n_grouped: u64 = groups.iter().map(|(_, group)| group.n).sum();
        let groups = groups.iter().map(|(names, group)| {
            let [queue, reason, dead_letter_reason] = names
                .each_ref()
                .map(|name| name.as_deref().map(|it| String::from_utf8_lossy(it).into_owned()));
            api::SummaryGroup {
                queue,
                reason,
                dead_letter_reason,
                count: group.n,
                bytes: group.body_bytes,
                oldest: group.oldest.0,
                newest: group.newest.0,
            }
        });
        api::Summary {
            groups: groups.collect(),
            other: self.n_other,
            matched: n_grouped + self.n_other,
            ..api::Summary::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::filter::tests::{dead_in, with_message};
    use super::*;
    use serde_json::json;

    #[test]
    fn groups_are_bounded_in_number_and_size() {
        let mut summary = Summary::default();
        let names = (0..=GROUPS_MAX).map(|n| n.to_string());
        for queue in ["x".repeat(NAME_BYTES_MAX + 1)].into_iter().chain(names).chain(["7".into()]) {
            with_message(&dead_in(&queue), |message| summary.add(message));
        }
        let all = api::to_json(&summary.into_api());
        assert_eq!(all["groups"].as_array().unwrap().len(), GROUPS_MAX);
        assert_eq!((&all["other"], &all["matched"]), (&json!(2), &json!(GROUPS_MAX + 3)));
        let largest = json!({
            "queue": "7", "reason": "rejected", "dead_letter_reason": "BadAddress", "count": 2,
            "bytes": 84, "oldest": 400_000, "newest": 400_000,
        });
        assert_eq!(all["groups"][0], largest);
    }
}

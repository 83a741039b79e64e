//! Reports this node's memory and disk alarms to the timeline and the webhook. Each node reports
//! only its own, so a cluster reports each alarm once.

use super::alarms::{Alarms, Thresholds};
use super::resources::Readings;
use leveret_engine::Timestamp;
use leveret_engine::timeline::{Audience, Inbox, Note};
use std::sync::Arc;
use tokio::sync::broadcast;

/// How long an alarm must stay off before it is reported as cleared, in milliseconds. A memory
/// alarm can come and go ten times per second.
const CLEAR_AFTER_MS: u64 = 2_000;

/// The most events that wait for the webhook. Beyond it, the oldest are dropped.
const WAITING_MAX: usize = 64;

/// Turns the state of the alarms into events.
pub(crate) struct AlarmEvents {
    node: Arc<str>,
    inbox: Arc<Inbox>,
    webhook: broadcast::Sender<Note>,
    /// The alarms that were reported as set: memory, then disk.
    reported: [Option<Reported>; 2],
}

#[derive(Clone, Copy)]
struct Reported {
    set_at: Timestamp,
    off_since: Option<Timestamp>,
}

impl AlarmEvents {
    pub(crate) fn new(node: &str, inbox: Arc<Inbox>) -> Self {
        let webhook = broadcast::Sender::new(WAITING_MAX);
        Self { node: node.into(), inbox, webhook, reported: [None; 2] }
    }

    /// Returns a receiver of the events from now on.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Note> {
        self.webhook.subscribe()
    }

    /// Takes over the alarms that the previous process has reported as set, so that their end is
    /// reported too. `set_at` returns the start of such an alarm for a resource.
    pub(crate) fn resume(&mut self, set_at: impl Fn(&str) -> Option<Timestamp>) {
        let resume = |resource| Some(Reported { set_at: set_at(resource)?, off_since: None });
        self.reported = ["memory", "disk"].map(resume);
    }

    /// Takes the result of one check.
    pub(crate) fn observe(
        &mut self,
        alarms: Alarms,
        (readings, thresholds): (&Readings, Thresholds),
        now: Timestamp,
    ) {
        let states = [
            ("memory", alarms.memory, readings.memory_used, "used", thresholds.memory),
            ("disk", alarms.disk, readings.disk_free.unwrap_or(0), "free", thresholds.disk),
        ];
        for (reported, (resource, is_on, bytes, what, limit)) in
            self.reported.iter_mut().zip(states)
        {
            let node = &self.node;
            let note = match (&mut *reported, is_on) {
                (None, false) => continue,
                (None, true) => {
                    *reported = Some(Reported { set_at: now, off_since: None });
                    let [bytes, limit] = [bytes, limit].map(|it| it / 1_000_000);
                    let detail = format!(
                        "a {resource} alarm on node {node} blocks publishers: {bytes} MB {what}, \
                         limit {limit} MB"
                    );
                    Note {
                        is_warning: true,
                        ..Note::new("alarm.set", Audience::Management, now, detail)
                    }
                }
                (Some(alarm), true) => {
                    alarm.off_since = None;
                    continue;
                }
                (Some(alarm), false) => {
                    let off_since = *alarm.off_since.get_or_insert(now);
                    if now.since(off_since) < CLEAR_AFTER_MS {
                        continue;
                    }
                    let seconds = off_since.since(alarm.set_at).div_ceil(1000);
                    *reported = None;
                    let detail =
                        format!("the {resource} alarm on node {node} ended after {seconds} s");
                    Note::new("alarm.cleared", Audience::Management, off_since, detail)
                }
            };
            let note = note.on(Arc::clone(node)).about(None, &resource.into());
            // There is no receiver without a webhook.
            let _ = self.webhook.send(note.clone());
            self.inbox.note(note);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_that_ended_with_a_restart_is_reported_as_cleared() {
        let inbox = Arc::new(Inbox::default());
        let mut events = AlarmEvents::new("a", Arc::clone(&inbox));
        events.resume(|resource| (resource == "disk").then_some(Timestamp(0)));
        let readings = Readings { memory_used: 0, disk_free: None, descriptors_used: 0 };
        for now in [9_000, 9_000 + CLEAR_AFTER_MS] {
            let thresholds = Thresholds { memory: 0, disk: 0 };
            events.observe(Alarms::default(), (&readings, thresholds), Timestamp(now));
        }
        let [note] = &inbox.take(Timestamp(0))[..] else { panic!("one event is expected") };
        assert_eq!(note.detail, "the disk alarm on node a ended after 9 s");
    }

    #[test]
    fn flapping_alarm_is_reported_once() {
        let inbox = Arc::new(Inbox::default());
        let mut events = AlarmEvents::new("a", Arc::clone(&inbox));
        let mut webhook = events.subscribe();
        let readings = Readings { memory_used: 0, disk_free: None, descriptors_used: 0 };
        for tenth in 0..100 {
            let alarms = Alarms { memory: tenth < 50 && tenth % 2 == 0, disk: false };
            let thresholds = Thresholds { memory: 0, disk: 0 };
            events.observe(alarms, (&readings, thresholds), Timestamp(tenth * 100));
        }
        let notes = inbox.take(Timestamp(0));
        let seen: Vec<_> = notes.iter().map(|note| (note.event, note.at.0)).collect();
        assert_eq!(seen, [("alarm.set", 0), ("alarm.cleared", 4900)]);
        assert_eq!(std::iter::from_fn(|| webhook.try_recv().ok()).collect::<Vec<_>>(), notes);
    }
}

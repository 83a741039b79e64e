//! The workload: publishers with confirms or transactions, and consumers that ack, reject, hold and
//! requeue. Clients record each operation in the history before sending it, and each confirm
//! after receiving it. They stop quietly when the broker exits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use leveret_codec::amqp::{AMQPClass, basic, queue, tx};
use leveret_codec::{PropertiesWriter, put_ack, put_method, put_nack};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::history::{History, QUEUES};
use super::messages::{id_of, outgoing};
use crate::ledger::Id;
use crate::{Client, Event, Outgoing, TIMEOUT};

/// The fanout exchange bound to the first two queues, and the queue for durability markers.
pub(super) const BOTH: &str = "both";
pub(super) const MARKERS: &str = "marks";

/// The maximum publishes per write, and the maximum unconfirmed publishes.
const BATCH: usize = 12;
const WINDOW: usize = 40;

/// The consumer prefetch, and the number of settlements between durability barriers.
pub(super) const PREFETCH: u16 = 24;
const BARRIER_INTERVAL: usize = 16;

/// The interval at which an idle consumer checks the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The state shared by all clients of a round.
pub(super) struct Shared {
    pub(super) seed: u64,
    pub(super) history: Mutex<History>,
    /// Messages confirmed in this round.
    pub(super) confirmed: AtomicU64,
    pub(super) stop: AtomicBool,
}

/// The broker has exited.
pub(super) struct BrokerGone;

impl Shared {
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn confirm(&self, ids: &[Id]) {
        let mut history = self.history();
        ids.iter().for_each(|id| history.confirm(*id));
        drop(history);
        self.confirmed.fetch_add(ids.len() as u64, Ordering::Relaxed);
    }
}

/// Publishes `count` messages with confirms to queue `own`. If `fanout` is set, some go to the
/// fanout exchange.
pub(super) fn publish(
    shared: &Shared,
    mut client: Client,
    (publisher_id, own, fanout): (u64, usize, bool),
    count: u64,
) -> Result<(), BrokerGone> {
    let mut rng = StdRng::seed_from_u64(shared.seed ^ publisher_id);
    let mut open = BTreeMap::new();
    let mut number = 0;
    while number < count {
        let mut out = BytesMut::new();
        for _ in 0..rng.random_range(1..=BATCH) {
            let id = Id::new(publisher_id, number);
            number += 1;
            let persistent = !rng.random_bool(0.05);
            let wide = fanout && rng.random_bool(0.3);
            let (address, queues): (_, &[usize]) =
                if wide { ((BOTH, ""), &[0, 1]) } else { (("", QUEUES[own]), &[own]) };
            shared.history().send(id, queues, persistent);
            outgoing(id, shared.seed, address, persistent).put(&mut out, 1, client.frame_max());
            open.insert(number, id);
        }
        client.try_send_bytes(&out).map_err(|_| BrokerGone)?;
        settle_confirms(shared, &mut client, own, &mut open, WINDOW)?;
    }
    settle_confirms(shared, &mut client, own, &mut open, 0)
}

/// Reads confirms until at most `left` are outstanding.
fn settle_confirms(
    shared: &Shared,
    client: &mut Client,
    own: usize,
    open: &mut BTreeMap<u64, Id>,
    left: usize,
) -> Result<(), BrokerGone> {
    while open.len() > left {
        let Event::Confirm { tag, multiple, ack, .. } = next(client)? else { continue };
        let Some(id) = open.remove(&tag) else {
            shared.history().ledgers[own].report(format!("O4: confirm {tag} is not outstanding"));
            continue;
        };
        let mut ids = vec![id];
        if multiple {
            let later = open.split_off(&tag);
            ids.extend(std::mem::replace(open, later).into_values());
        }
        // A broker that is stopping may nack messages that it did not write.
        if ack {
            shared.confirm(&ids);
        }
    }
    Ok(())
}

/// Publishes transactions, some of which are rolled back.
pub(super) fn transact(
    shared: &Shared,
    mut client: Client,
    (publisher_id, own): (u64, usize),
    count: u64,
) -> Result<(), BrokerGone> {
    let mut rng = StdRng::seed_from_u64(shared.seed ^ publisher_id);
    let mut number = 0;
    while number < count {
        let mut out = BytesMut::new();
        let commits = rng.random_bool(0.8);
        let mut ids = Vec::new();
        for _ in 0..rng.random_range(1..=BATCH) {
            let id = Id::new(publisher_id, number);
            number += 1;
            if commits {
                shared.history().send(id, &[own], true);
            }
            let message = outgoing(id, shared.seed, ("", QUEUES[own]), true);
            message.put(&mut out, 1, client.frame_max());
            ids.push(id);
        }
        let end = if commits {
            tx::AMQPMethod::Commit(tx::Commit {})
        } else {
            tx::AMQPMethod::Rollback(tx::Rollback {})
        };
        put_method(&mut out, 1, &AMQPClass::Tx(end));
        client.try_send_bytes(&out).map_err(|_| BrokerGone)?;
        while !matches!(next(&mut client)?, Event::Method { method: AMQPClass::Tx(_), .. }) {}
        if commits {
            shared.confirm(&ids);
        }
    }
    Ok(())
}

/// Consumes queue `own`. Rejects the fraction `rejects`, holds a quarter for later requeueing, and
/// acks the rest.
pub(super) fn consume(
    shared: &Shared,
    client: Client,
    (publisher_id, own): (u64, usize),
    rejects: f64,
) -> Result<(), BrokerGone> {
    let mut rng = StdRng::seed_from_u64(shared.seed ^ publisher_id);
    let mut consumer =
        Consumer { shared, client, own, waiting: VecDeque::new(), unsynced: Vec::new(), marks: 0 };
    let mut held = Vec::new();
    while !shared.stop.load(Ordering::Relaxed) {
        let Some((tag, id)) = consumer.delivery()? else { continue };
        let decision: f64 = rng.random();
        if decision < 0.25 {
            held.push(tag);
        } else {
            consumer.settle(tag, id, decision < 0.25 + rejects)?;
        }
        if held.len() + 4 > usize::from(PREFETCH) {
            for tag in held.drain(..) {
                consumer.send(|out| put_nack(out, 1, tag, false, true))?;
            }
        }
        if consumer.unsynced.len() >= BARRIER_INTERVAL {
            consumer.durability_barrier()?;
        }
    }
    Ok(())
}

struct Consumer<'a> {
    shared: &'a Shared,
    client: Client,
    own: usize,
    /// Deliveries received while waiting for another event.
    waiting: VecDeque<(u64, Id)>,
    /// Settled messages that are not yet known to be on disk.
    unsynced: Vec<Id>,
    marks: u64,
}

impl Consumer<'_> {
    fn delivery(&mut self) -> Result<Option<(u64, Id)>, BrokerGone> {
        if let Some(delivery) = self.waiting.pop_front() {
            return Ok(Some(delivery));
        }
        match self.client.next_event(POLL_INTERVAL) {
            Some(Event::End | Event::Closed(_)) => Err(BrokerGone),
            Some(event) => Ok(self.check_delivery(&event)),
            None => Ok(None),
        }
    }

    /// Checks a delivery against the ledger and returns its tag and id.
    fn check_delivery(&self, event: &Event) -> Option<(u64, Id)> {
        let Event::Message(message) = event else { return None };
        let ledger = &mut self.shared.history().ledgers[self.own];
        match id_of(&message.body, self.shared.seed) {
            Some(id) if ledger.entry(id).is_some() => return Some((message.delivery_tag, id)),
            Some(id) => ledger.report(format!("D2: {id} is delivered but was not routed here")),
            None => ledger.report("D2: a delivered body was never published".to_owned()),
        }
        None
    }

    fn send(&mut self, put: impl FnOnce(&mut BytesMut)) -> Result<(), BrokerGone> {
        let mut out = BytesMut::new();
        put(&mut out);
        self.client.try_send_bytes(&out).map_err(|_| BrokerGone)
    }

    fn settle(&mut self, tag: u64, id: Id, rejected: bool) -> Result<(), BrokerGone> {
        self.shared.history().settle(self.own, id, rejected);
        self.unsynced.push(id);
        self.send(|out| {
            if rejected {
                put_nack(out, 1, tag, false, false);
            } else {
                put_ack(out, 1, tag, false);
            }
        })
    }

    /// Waits until earlier settlements are on disk. The response to a call proves that they were
    /// applied, and a later publish is confirmed only after they are durable.
    fn durability_barrier(&mut self) -> Result<(), BrokerGone> {
        let probe = queue::Declare { queue: MARKERS.into(), passive: true, ..Default::default() };
        let probe = AMQPClass::Queue(queue::AMQPMethod::Declare(probe));
        self.send(|out| put_method(out, 1, &probe))?;
        self.wait(|event| matches!(event, Event::Method { method: AMQPClass::Queue(_), .. }))?;
        let properties = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
        let mark = Outgoing::new("", MARKERS, self.marks.to_be_bytes()).with(&properties);
        self.marks += 1;
        let frame_max = self.client.frame_max();
        self.send(|out| mark.put(out, 1, frame_max))?;
        let wanted = self.marks;
        self.wait(
            |event| matches!(event, Event::Confirm { tag, ack: true, .. } if *tag == wanted),
        )?;
        self.shared.history().durable(self.own, &self.unsynced);
        self.unsynced.clear();
        Ok(())
    }

    fn wait(&mut self, wanted: impl Fn(&Event) -> bool) -> Result<(), BrokerGone> {
        loop {
            let event = next(&mut self.client)?;
            if wanted(&event) {
                return Ok(());
            }
            let delivery = self.check_delivery(&event);
            self.waiting.extend(delivery);
        }
    }
}

/// Returns the next event. A broker that stays silent until the timeout counts as gone.
fn next(client: &mut Client) -> Result<Event, BrokerGone> {
    match client.next_event(TIMEOUT) {
        None | Some(Event::End | Event::Closed(_)) => Err(BrokerGone),
        Some(event) => Ok(event),
    }
}

/// Enables confirms, sets the prefetch and starts consuming.
pub(super) fn start_consumer(client: &mut Client, own: usize) {
    client.confirms(1);
    client.call(1, basic::Qos { prefetch_count: PREFETCH, global: false });
    client.consume(1, QUEUES[own], "proof", false);
}

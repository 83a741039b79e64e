//! The services that an application uses: connections, queues, policies, seeded choices, pacing
//! and checked deliveries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::ledger::{Guarantee, Ledger, RequeueOrder};
use super::publisher::Publisher;
use super::shared::{Phase, Shared};
use crate::{
    AMQPValue, Client, Deadline, FieldTable, Login, Management, Message, Stopwatch, Target, basic,
    pause, queue, text,
};

/// The channel that every connection uses.
pub(super) const CHANNEL: u16 = 1;

/// The time that a client waits for the broker before it reports a stall.
pub(super) const STALL: Duration = Duration::from_secs(45);

/// The pause between two polls of the broker.
const POLL: Duration = Duration::from_millis(200);

/// The time by which a paced application may catch up after a delay.
const MAX_CATCH_UP: Duration = Duration::from_secs(1);

/// The prefetch count and the ack interval of [`Context::drain`].
const DRAIN_BATCH: u16 = 100;

/// The kind of a queue, which is also the last part of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Classic,
    /// A classic queue with replicas on all nodes.
    Mirrored,
    Quorum,
}

/// An application's counters, which the monitor reads.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The number of checked deliveries.
    pub(super) n_messages: AtomicU64,
    /// Counts every sign of life: a delivery, a deliberate pause, or a change in a polled value.
    pub(super) n_beats: AtomicU64,
}

/// One application's access to the run.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) shared: Arc<Shared>,
    pub(super) rng: StdRng,
    name: &'static str,
    targets: Vec<Target>,
    progress: Arc<Progress>,
    clock: Stopwatch,
    /// The time until which the work so far is scheduled.
    paced_until: Duration,
    n_names: u64,
    /// The declared queues that still exist.
    queues: Vec<String>,
}

/// Sets the policy that mirrors the queues of [`Kind::Mirrored`].
pub(super) fn define_mirroring(targets: &[Target]) {
    let policy =
        json!({"pattern": r"\.mirrored$", "apply-to": "queues", "definition": mirroring()});
    let api = Management(targets[0].management);
    let (status, answer) = api.request("PUT", "/api/policies/%2f/mirrored", &policy.to_string());
    assert_eq!(status, 201, "the mirroring policy was refused: {answer}");
}

fn mirroring() -> Value {
    json!({"ha-mode": "all", "ha-sync-mode": "automatic"})
}

impl Context {
    /// Creates the context of the `index`-th application.
    pub(super) fn new(
        name: &'static str,
        index: u64,
        shared: Arc<Shared>,
        targets: Vec<Target>,
        progress: Arc<Progress>,
    ) -> Self {
        Self {
            rng: StdRng::seed_from_u64(shared.options.seed.rotate_left(8) ^ index),
            shared,
            name,
            targets,
            progress,
            clock: Stopwatch::start(),
            paced_until: Duration::ZERO,
            n_names: 0,
            queues: Vec::new(),
        }
    }

    /// Returns the time that the ledgers use.
    pub(super) fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    /// Returns whether the load is over, so that the current step should end soon.
    pub(super) fn is_ending(&self) -> bool {
        self.shared.phase() > Phase::Load
    }

    /// Multiplies `count` by `--scale`.
    pub(super) fn scaled(&self, count: usize) -> usize {
        (count as f64 * self.shared.options.scale).ceil() as usize
    }

    /// Pauses after `count` operations to keep `per_second` times `--scale`, until the load ends.
    pub(super) fn pace(&mut self, count: usize, per_second: usize) {
        let now = self.now();
        let cost = Duration::from_secs_f64(count as f64 / self.scaled(per_second) as f64);
        self.paced_until = self.paced_until.max(now.saturating_sub(MAX_CATCH_UP)) + cost;
        self.idle(self.paced_until.saturating_sub(now));
    }

    /// Pauses for `time`, or until the load ends.
    pub(super) fn idle(&self, time: Duration) {
        self.beat();
        self.shared.wait_for(Phase::Rest, time);
        self.beat();
    }

    /// Pauses for a random time around `seconds`, so that the applications' cycles drift apart.
    pub(super) fn idle_about(&mut self, seconds: f64) {
        let factor = self.rng.random_range(0.5..1.5);
        self.idle(Duration::from_secs_f64(seconds * factor));
    }

    /// Polls `value` until it is `expected`. Fails if it keeps another value for [`STALL`].
    pub(super) fn wait_for(
        &self,
        what: &str,
        expected: usize,
        mut value: impl FnMut() -> usize,
    ) -> Result<()> {
        let (mut last, mut deadline) = (value(), Deadline::after(STALL));
        while last != expected {
            ensure!(!deadline.is_over(), "L1: {what} stays at {last} instead of {expected}");
            pause(POLL);
            let current = value();
            if current != last {
                (last, deadline) = (current, Deadline::after(STALL));
                self.beat();
            }
        }
        self.beat();
        Ok(())
    }

    /// Waits until `queue` has `count` ready messages.
    pub(super) fn wait_for_length(
        &self,
        client: &mut Client,
        queue: &str,
        count: usize,
    ) -> Result<()> {
        let what = format!("the length of {queue}");
        self.wait_for(&what, count, || client.counts(CHANNEL, queue).0 as usize)
    }

    /// Picks a node.
    pub(super) fn node(&mut self) -> Target {
        self.targets[self.rng.random_range(0..self.targets.len())]
    }

    /// Returns all nodes.
    pub(super) fn nodes(&self) -> &[Target] {
        &self.targets
    }

    /// Connects to a random node, without heartbeats.
    #[track_caller]
    pub(super) fn connect(&mut self) -> Client {
        connect(self.node(), 0)
    }

    /// Connects a publisher to a random node.
    #[track_caller]
    pub(super) fn publisher(&mut self) -> Publisher {
        Publisher::new(self.connect())
    }

    /// Connects a consumer of `queue` to a random node. A `prefetch` of 0 is unlimited.
    #[track_caller]
    pub(super) fn consumer(&mut self, queue: &str, prefetch: u16) -> Client {
        let mut client = self.connect();
        client.prefetch(CHANNEL, prefetch);
        client.consume(CHANNEL, queue, "", false);
        client
    }

    /// Picks a kind of queue.
    pub(super) fn kind(&mut self) -> Kind {
        let kinds = [Kind::Classic, Kind::Quorum, Kind::Mirrored];
        kinds[self.rng.random_range(0..if self.targets.len() > 1 { 3 } else { 2 })]
    }

    /// Returns a name that the run has not used yet.
    pub(super) fn unique_name(&mut self) -> String {
        self.n_names += 1;
        format!("{}.{}", self.name, self.n_names)
    }

    /// Returns a new name for a queue of `kind`.
    pub(super) fn queue_name(&mut self, kind: Kind) -> String {
        format!("{}.{kind:?}", self.unique_name()).to_lowercase()
    }

    /// Declares a durable queue of a random kind and returns its name.
    #[track_caller]
    pub(super) fn declare(&mut self, client: &mut Client, arguments: FieldTable) -> String {
        let kind = self.kind();
        let queue = self.queue_name(kind);
        self.declare_named(client, &queue, arguments);
        queue
    }

    /// Declares a durable queue whose name is from [`Context::queue_name`].
    #[track_caller]
    pub(super) fn declare_named(
        &mut self,
        client: &mut Client,
        queue: &str,
        mut arguments: FieldTable,
    ) {
        if is_quorum(queue) {
            arguments.insert("x-queue-type".into(), text("quorum"));
            arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(-1));
        }
        self.queues.push(queue.to_owned());
        client.declare_durable(CHANNEL, queue, arguments);
    }

    /// Deletes a queue whose ledger is settled, and checks that it was empty.
    #[track_caller]
    pub(super) fn delete(&mut self, client: &mut Client, queue: &str) -> Result<()> {
        let delete = queue::Delete { queue: queue.into(), ..Default::default() };
        let n_left = client.call(CHANNEL, delete).message_count;
        self.queues.retain(|name| name != queue);
        ensure!(n_left == 0, "D2 or D3: {queue} has {n_left} messages more than its ledger");
        Ok(())
    }

    /// Deletes the queues of a failed application, whose messages no ledger accounts for.
    pub(super) fn delete_all(&mut self) {
        let queues = std::mem::take(&mut self.queues);
        let mut client = self.connect();
        for queue in queues {
            client.call(CHANNEL, queue::Delete { queue: queue.into(), ..Default::default() });
            self.beat();
        }
    }

    /// Sets this application's policy, for `queue` only. A mirrored queue stays mirrored unless
    /// `definition` has its own `ha-mode`.
    pub(super) fn set_policy(&mut self, queue: &str, mut definition: Value) -> Result<()> {
        if queue.ends_with(".mirrored") && definition.get("ha-mode").is_none() {
            let keys = definition.as_object_mut().context("a definition is an object")?;
            keys.extend(mirroring().as_object().cloned().unwrap_or_default());
        }
        let pattern = format!("^{}$", queue.replace('.', r"\."));
        let policy = json!({
            "pattern": pattern, "apply-to": "queues", "priority": 1, "definition": definition,
        });
        self.change_policy("PUT", &policy.to_string())
    }

    /// Deletes this application's policy.
    pub(super) fn clear_policy(&mut self) -> Result<()> {
        self.change_policy("DELETE", "")
    }

    fn change_policy(&mut self, verb: &str, body: &str) -> Result<()> {
        let path = format!("/api/policies/%2f/{}", self.name);
        let (status, answer) = Management(self.node().management).request(verb, &path, body);
        ensure!(matches!(status, 201 | 204), "{verb} {path} {body}: {status} {answer}");
        Ok(())
    }

    /// Creates an empty ledger.
    pub(super) fn ledger(&mut self, guarantee: Guarantee) -> Ledger {
        Ledger::new(self.rng.random(), guarantee, Arc::clone(&self.shared.live_bytes))
    }

    /// Checks a delivery; see [`Ledger::deliver`].
    pub(super) fn check(&self, ledger: &mut Ledger, message: &Message) -> Result<Option<u64>> {
        self.progress.n_messages.fetch_add(1, Ordering::Relaxed);
        self.beat();
        let checked = ledger.deliver(&message.body, message.redelivered, self.now());
        checked.with_context(|| format!("a delivery with routing key {}", message.routing_key))
    }

    /// Waits for the next message of `ledger`, and returns its number and the delivery. Permitted
    /// duplicates are acked and skipped.
    #[track_caller]
    pub(super) fn receive(
        &self,
        client: &mut Client,
        ledger: &mut Ledger,
    ) -> Result<(u64, Message)> {
        loop {
            let message = client.message_within(CHANNEL, STALL).with_context(|| {
                format!("D1 or L1: none of {} messages arrived in {STALL:?}", ledger.n_ready())
            })?;
            match self.check(ledger, &message)? {
                Some(number) => return Ok((number, message)),
                None => client.ack(CHANNEL, message.delivery_tag, false),
            }
        }
    }

    /// Receives `count` messages, which must fit into the prefetch limit, and acks them at once.
    #[track_caller]
    pub(super) fn take(
        &self,
        client: &mut Client,
        ledger: &mut Ledger,
        count: usize,
    ) -> Result<()> {
        for left in (0..count).rev() {
            let (number, message) = self.receive(client, ledger)?;
            ledger.ack(number)?;
            if left == 0 {
                client.ack(CHANNEL, message.delivery_tag, true);
            }
        }
        Ok(())
    }

    /// Consumes the `count` messages of `queue` at the rate `per_second`.
    #[track_caller]
    pub(super) fn drain(
        &mut self,
        client: &mut Client,
        queue: &str,
        ledger: &mut Ledger,
        mut count: usize,
        per_second: usize,
    ) -> Result<()> {
        client.prefetch(CHANNEL, 2 * DRAIN_BATCH);
        client.consume(CHANNEL, queue, "drain", false);
        while count > 0 {
            let batch = count.min(DRAIN_BATCH.into());
            self.take(client, ledger, batch).with_context(|| format!("draining {queue}"))?;
            self.pace(batch, per_second);
            count -= batch;
        }
        client.call(CHANNEL, basic::Cancel { consumer_tag: "drain".into(), nowait: false });
        let extra = client.message_within(CHANNEL, Duration::ZERO);
        ensure!(extra.is_none(), "D2 or D3: {queue} has more messages than its ledger");
        Ok(())
    }

    fn beat(&self) {
        self.progress.n_beats.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the order in which `queue` delivers requeued messages.
pub(super) fn requeue_order(queue: &str) -> RequeueOrder {
    if is_quorum(queue) { RequeueOrder::Return } else { RequeueOrder::Position }
}

fn is_quorum(queue: &str) -> bool {
    queue.ends_with(".quorum")
}

/// Connects to `node` with a heartbeat timeout in seconds, and opens [`CHANNEL`].
#[track_caller]
pub(super) fn connect(node: Target, heartbeat: u16) -> Client {
    // The client would take a `connection.blocked` for the response to its `connection.close`.
    let login = Login { heartbeat, capable: false, ..Login::default() };
    let mut client = Client::login(node.amqp, &login);
    client.set_timeout(STALL);
    client.open(CHANNEL);
    client
}

//! Computes rates from snapshots of the threads' counters, and merges their histograms.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::broker_cpu::{self, BrokerCpu, Usage};
use super::latency::{Latency, Percentiles};
use super::options::{Pattern, RunPlan};
use super::report::Summary;
use super::shared::Run;

/// The values of all counters at one instant.
#[derive(Debug, Clone, Copy)]
pub(super) struct Snapshot {
    at: Instant,
    sent: u64,
    received: u64,
    confirmed: u64,
    nacked: u64,
    completed: u64,
    cpu_seconds: Option<f64>,
}

impl Snapshot {
    fn take(run: &Run) -> Self {
        Self {
            at: Instant::now(),
            sent: run.producer_total(|producer| &producer.sent),
            received: run.consumer_total(|consumer| &consumer.received),
            confirmed: run.producer_total(|producer| &producer.confirmed),
            nacked: run.producer_total(|producer| &producer.nacked),
            completed: run.producer_total(|producer| &producer.completed),
            cpu_seconds: broker_cpu::cpu_seconds(Path::new("/proc/self"))
                .ok()
                .map(|(user, system)| user + system),
        }
    }

    /// Returns the counter of the last stage that the plan's messages reach.
    fn headline(&self, plan: &RunPlan) -> u64 {
        match plan.pattern {
            Pattern::Rpc | Pattern::Get | Pattern::Churn => self.completed,
            Pattern::Pipeline if plan.consumers > 0 => self.received,
            Pattern::Pipeline if plan.confirms > 0 => self.confirmed,
            Pattern::Pipeline => self.sent,
        }
    }
}

/// Rates and latencies since the previous progress line.
#[derive(Debug)]
pub(super) struct Tick {
    /// Time since the run started or the warm-up ended.
    pub(super) elapsed: Duration,
    pub(super) sent: f64,
    pub(super) received: f64,
    pub(super) confirmed: f64,
    pub(super) latency: Option<Percentiles>,
    pub(super) confirm_latency: Option<Percentiles>,
    pub(super) n_blocked: usize,
}

/// Collects the statistics of one run.
pub(super) struct Meter<'r> {
    run: &'r Run,
    start: Snapshot,
    last: Snapshot,
    sent_end: Snapshot,
    received_end: Snapshot,
    /// The broker's usage at `start` and at `received_end`; `None` if it is not known.
    broker_start: Option<Usage>,
    broker_end: Option<Usage>,
    latency: Latency,
    confirm_latency: Latency,
    send_lag: Latency,
}

impl<'r> Meter<'r> {
    pub(super) fn new(run: &'r Run) -> Self {
        let now = Snapshot::take(run);
        Self {
            run,
            start: now,
            last: now,
            sent_end: now,
            received_end: now,
            broker_start: None,
            broker_end: None,
            latency: Latency::new(),
            confirm_latency: Latency::new(),
            send_lag: Latency::new(),
        }
    }

    /// Discards the samples so far and starts the measurement.
    pub(super) fn restart(&mut self) {
        self.run.measure_from_ns.store(self.run.clock.now_ns(), Relaxed);
        self.collect();
        for histogram in [&mut self.latency, &mut self.confirm_latency, &mut self.send_lag] {
            histogram.clear();
        }
        self.broker_start = self.broker_usage();
        self.start = Snapshot::take(self.run);
        self.last = self.start;
    }

    /// Returns the statistics since the previous call; called about once per second.
    pub(super) fn tick(&mut self) -> Tick {
        let last = self.last;
        let now = Snapshot::take(self.run);
        self.last = now;
        let per_second = |n: u64| n as f64 / (now.at - last.at).as_secs_f64().max(1e-9);
        let (latency, confirm_latency) = self.collect();
        Tick {
            elapsed: now.at - self.start.at,
            sent: per_second(now.sent - last.sent),
            received: per_second(now.received - last.received),
            confirmed: per_second(now.confirmed - last.confirmed),
            latency,
            confirm_latency,
            n_blocked: self.run.n_blocked(),
        }
    }

    /// Moves the threads' new samples into the totals. Returns the delivery and confirm percentiles
    /// of those samples.
    pub(super) fn collect(&mut self) -> (Option<Percentiles>, Option<Percentiles>) {
        let mut latency = Latency::new();
        let mut confirm_latency = Latency::new();
        for consumer in &self.run.consumers {
            latency.merge_from(&mut consumer.latency.lock());
        }
        for producer in &self.run.producers {
            let is_confirm = self.run.plan.pattern == Pattern::Pipeline;
            let histogram = if is_confirm { &mut confirm_latency } else { &mut latency };
            histogram.merge_from(&mut producer.response_latency.lock());
            self.send_lag.merge_from(&mut producer.send_lag.lock());
        }
        let percentiles = (latency.percentiles(), confirm_latency.percentiles());
        self.latency.merge_from(&mut latency);
        self.confirm_latency.merge_from(&mut confirm_latency);
        percentiles
    }

    /// Marks the end of the measured sending period.
    pub(super) fn end_sending(&mut self) {
        self.sent_end = Snapshot::take(self.run);
    }

    /// Marks the end of the measured receiving period.
    pub(super) fn end_receiving(&mut self) {
        self.received_end = Snapshot::take(self.run);
        self.broker_end = self.broker_usage();
    }

    fn broker_usage(&self) -> Option<Usage> {
        let pids = &self.run.plan.broker_pids;
        if pids.is_empty() { None } else { Usage::read(pids).ok() }
    }

    fn broker_cpu(&self, messages: u64, seconds: f64) -> Option<BrokerCpu> {
        let start = self.broker_start.as_ref()?;
        let end = self.broker_end.as_ref()?;
        (messages > 0).then(|| end.per_message(start, messages, seconds))
    }

    /// Returns a counter that grows whenever a message is sent, confirmed or received.
    pub(super) fn progress_counter(&self) -> u64 {
        self.run.producer_total(|producer| &producer.sent)
            + self.run.producer_total(|producer| &producer.confirmed)
            + self.received()
    }

    pub(super) fn received(&self) -> u64 {
        self.run.consumer_total(|consumer| &consumer.received)
    }

    /// Returns the number of deliveries expected from the messages sent so far.
    pub(super) fn expected_deliveries(&self) -> u64 {
        let sent = self.run.producer_total(|producer| &producer.sent);
        let nacked = self.run.producer_total(|producer| &producer.nacked);
        let queued = sent - nacked.min(sent) + u64::from(self.run.plan.prefill);
        queued * self.run.plan.deliveries_per_message()
    }

    /// Builds the summary of the run.
    pub(super) fn summary(
        &self,
        broker: String,
        blocked: Duration,
        interrupted: bool,
        notes: Vec<String>,
    ) -> Summary {
        let plan = &self.run.plan;
        let total = Snapshot::take(self.run);
        let start = self.start;
        let sent_end = self.sent_end;
        let received_end = self.received_end;
        let sending = (sent_end.at - start.at).as_secs_f64().max(1e-9);
        let receiving = (received_end.at - start.at).as_secs_f64().max(1e-9);
        let sent_per_second = (sent_end.sent - start.sent) as f64 / sending;
        let received_per_second = (received_end.received - start.received) as f64 / receiving;
        let size = plan.size as f64;
        let headline = received_end.headline(plan) - start.headline(plan);
        Summary {
            broker,
            address: plan.endpoint.uri.address(),
            protocol: plan.protocol,
            pattern: plan.pattern,
            producers: plan.producers,
            consumers: plan.consumers,
            queues: plan.queues.len(),
            size_bytes: plan.size,
            rate_per_producer: plan.rate,
            persistent: plan.persistent,
            durable: plan.durable,
            properties: plan.properties,
            tls: plan.endpoint.uri.secure,
            prefill: plan.prefill,
            confirms_in_flight: plan.confirms,
            prefetch: plan.prefetch,
            ack_every: plan.ack_every,
            measured_seconds: sending.max(receiving),
            sent: total.sent,
            received: total.received,
            confirmed: total.confirmed,
            nacked: total.nacked,
            completed: total.completed,
            throughput: headline as f64 / receiving,
            broker_cpu: self.broker_cpu(headline, receiving),
            sent_per_second,
            received_per_second,
            confirmed_per_second: (sent_end.confirmed - start.confirmed) as f64 / sending,
            sent_bytes_per_second: sent_per_second * size,
            received_bytes_per_second: received_per_second * size,
            latency_us: self.latency.percentiles(),
            confirm_latency_us: self.confirm_latency.percentiles(),
            send_lag_us: self.send_lag.percentiles(),
            out_of_order: self.run.consumer_total(|consumer| &consumer.out_of_order),
            blocked_seconds: blocked.as_secs_f64(),
            idle_connections: plan.idle_connections,
            cpu_seconds: received_end
                .cpu_seconds
                .zip(start.cpu_seconds)
                .map(|(end, start)| end - start),
            interrupted,
            notes,
        }
    }
}

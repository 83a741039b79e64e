//! Connects devices to the nodes of a [`World`], and lets time pass for both.

use std::sync::Arc;

use rand::Rng;

use super::device::Device;
use super::links::{Link, Service};
use crate::testing::World;

/// The interval at which clients and tasks run, in milliseconds.
const STEP_MS: u64 = 3;

/// The silence after which a device pings, in milliseconds.
const PING_MS: u64 = 500;

pub(super) struct Fleet {
    pub(super) world: World,
    pub(super) devices: Vec<Device>,
    pub(super) is_publishing: bool,
    /// The network state of each device.
    lines: Vec<Line>,
    /// The links that their clients have left, and when their nodes can learn of that.
    abandoned: Vec<(Link, u64)>,
    services: Vec<Option<Service>>,
    n_processes: u64,
}

#[derive(Default)]
struct Line {
    link: Option<Link>,
    connects_at: u64,
    heard_at: u64,
    pinged_at: u64,
    /// The silence after which the device gives up its connection, in milliseconds.
    patience_ms: u64,
}

impl Fleet {
    pub(super) fn new(world: World) -> Self {
        Self {
            services: (0..world.len()).map(|_| None).collect(),
            world,
            devices: Vec::new(),
            is_publishing: false,
            lines: Vec::new(),
            abandoned: Vec::new(),
            n_processes: 0,
        }
    }

    pub(super) fn add(&mut self, device: Device) {
        self.devices.push(device);
        self.lines.push(Line::default());
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        let until = self.world.now + ms;
        while self.world.now < until {
            self.step();
        }
    }

    pub(super) fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let until = self.world.now + 120_000;
        while !holds(self) {
            assert!(self.world.now < until, "timed out waiting for {what}");
            self.step();
        }
    }

    /// Makes a device leave its connection, which its node notices at once or seconds later.
    pub(super) fn abandon_link(&mut self, at: usize) {
        if let Some(link) = self.take_link(at, "leaves") {
            let random = &mut self.world.random;
            let delay_ms = if random.random_bool(0.5) { 0 } else { random.random_range(0..8_000) };
            self.abandoned.push((link, self.world.now + delay_ms));
        }
    }

    pub(super) fn switch_off(&mut self, at: usize) {
        self.abandon_link(at);
        self.lines[at].connects_at = u64::MAX;
    }

    fn take_link(&mut self, at: usize, event: &str) -> Option<Link> {
        let link = self.lines[at].link.take()?;
        self.devices[at].is_connected = false;
        self.lines[at].connects_at = self.world.now + self.world.random.random_range(0..300);
        self.world.note(format!("{} {event} {}", self.devices[at].name, link.machine));
        Some(link)
    }

    fn step(&mut self) {
        self.world.run_for(STEP_MS);
        // A process that wakes from a pause may run its tasks in any order.
        let are_workers_first = self.world.random.random_bool(0.5);
        if are_workers_first {
            self.run_workers();
        }
        (0..self.devices.len()).for_each(|at| self.run_device(at));
        self.run_abandoned();
        if !are_workers_first {
            self.run_workers();
        }
        self.world.pump();
    }

    fn run_workers(&mut self) {
        let now = self.world.time();
        for (of, slot) in self.services.iter_mut().enumerate() {
            let node = self.world.node(of);
            slot.take_if(|service| node.is_none_or(|node| !Arc::ptr_eq(node, &service.node)));
            let Some(node) = self.world.running(of) else { continue };
            let service = slot.get_or_insert_with(|| {
                self.n_processes += 1;
                Service::start(node, self.n_processes, now)
            });
            service.poll(now);
        }
    }

    fn has_process(&self, link: &Link) -> bool {
        self.world.node(link.machine).is_some_and(|node| Arc::ptr_eq(node, &link.node))
    }

    fn run_abandoned(&mut self) {
        let now = self.world.time();
        for (mut link, ends_at) in std::mem::take(&mut self.abandoned) {
            if !self.has_process(&link) {
                continue;
            }
            let is_paused = self.world.running(link.machine).is_none();
            if is_paused || link.poll(now, &mut Vec::new()) && now.0 < ends_at {
                self.abandoned.push((link, ends_at));
            } else {
                link.close(now);
            }
        }
    }

    fn run_device(&mut self, at: usize) {
        let Some(link) = &self.lines[at].link else { return self.connect(at) };
        if !self.has_process(link) {
            self.take_link(at, "has lost");
            return;
        }
        let (now, device, line) = (self.world.time(), &mut self.devices[at], &mut self.lines[at]);
        if self.is_publishing && self.world.random.random_bool(0.08) {
            device.publish();
        }
        if device.is_connected && now.0 >= line.heard_at.max(line.pinged_at) + PING_MS {
            line.pinged_at = now.0;
            device.ping();
        }
        let (link, mut sent) = (line.link.as_mut().unwrap(), Vec::new());
        link.unread.append(&mut device.output);
        let is_open = self.world.running(link.machine).is_none() || link.poll(now, &mut sent);
        if !sent.is_empty() {
            line.heard_at = now.0;
            device.receive(&sent);
        }
        if !is_open {
            self.take_link(at, "is closed by").unwrap().close(now);
        } else if now.0 >= line.heard_at + line.patience_ms {
            self.abandon_link(at);
        }
    }

    fn connect(&mut self, at: usize) {
        let (now, device, line) = (self.world.time(), &mut self.devices[at], &mut self.lines[at]);
        if now.0 < line.connects_at {
            return;
        }
        let of =
            device.home.unwrap_or_else(|| self.world.random.random_range(0..self.services.len()));
        let (Some(service), Some(_)) = (&self.services[of], self.world.running(of)) else { return };
        line.link = Some(service.accept(of, now));
        line.heard_at = now.0;
        // An impatient device leaves a paused node, and the other kind waits for it.
        line.patience_ms = if self.world.random.random_bool(0.5) { 2_000 } else { 40_000 };
        device.connect();
        self.world
            .note(format!("{} makes connection {} to {of}", device.name, device.n_connections));
    }
}

//! [`Fleet`]: connects devices to the nodes, and runs their connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_engine::ConnectionId;
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::device::Device;
use super::service::Service;
use crate::testing::{Socket, World};

/// The silence after which a device pings, in milliseconds.
const PING_MS: u64 = 500;

#[derive(Default)]
pub(crate) struct Fleet {
    pub(super) devices: Vec<Device>,
    /// The network state of each device.
    lines: Vec<Line>,
    /// The links that their devices have left, and when their nodes can learn of that.
    abandoned: Vec<(Link, u64)>,
    /// By machine.
    services: BTreeMap<usize, Service>,
    n_processes: u64,
}

#[derive(Default)]
struct Line {
    link: Option<Link>,
    is_switched_off: bool,
    heard_at: u64,
    /// The silence after which the device gives up its connection, in milliseconds.
    patience_ms: u64,
}

struct Link {
    machine: usize,
    socket: Socket,
}

impl Fleet {
    pub(super) fn add(&mut self, device: Device) {
        self.devices.push(device);
        self.lines.push(Line::default());
    }

    /// Lets each publisher send a few messages.
    pub(crate) fn publish(&mut self, world: &mut World) {
        for device in &mut self.devices {
            for _ in 0..world.random.random_range(0..3) {
                device.publish();
            }
        }
    }

    /// Makes a random device leave its connection.
    pub(crate) fn roam(&mut self, world: &mut World) {
        if let Some(at) = (0..self.devices.len()).choose(&mut world.random) {
            self.abandon_link(at, world);
        }
    }

    pub(super) fn switch_off(&mut self, at: usize, world: &mut World) {
        self.abandon_link(at, world);
        self.lines[at].is_switched_off = true;
    }

    /// Starts the MQTT services of the `serving` machines. Devices connect, ping or give up.
    pub(crate) fn tick(&mut self, serving: &[usize], world: &mut World) {
        if self.devices.is_empty() {
            return;
        }
        for &machine in serving {
            self.services.entry(machine).or_insert_with(|| {
                self.n_processes += 1;
                let node = world.running(machine).unwrap();
                Service::start(node, self.n_processes, world.time_of(machine))
            });
        }
        for at in 0..self.devices.len() {
            let line = &self.lines[at];
            if line.link.is_none() {
                self.connect(at, serving, world);
            } else if world.now >= line.heard_at + line.patience_ms {
                self.abandon_link(at, world);
            } else if world.now >= line.heard_at + PING_MS && self.devices[at].is_connected {
                self.devices[at].ping();
            }
        }
    }

    /// Runs the due tasks of a running machine once. Returns whether there was one.
    pub(crate) fn serve(&mut self, machine: usize, world: &mut World) -> bool {
        let Some(service) = self.services.get(&machine) else { return false };
        assert!(world.node(machine).is_some_and(|node| Arc::ptr_eq(node, &service.node)));
        // A process that wakes from a pause may run its tasks in any order.
        let is_worker_first = world.random.random();
        let mut was_due = is_worker_first && self.serve_worker(machine, world);
        for at in 0..self.devices.len() {
            was_due |= self.serve_device(at, machine, world);
        }
        was_due |= self.serve_abandoned(machine, world);
        was_due | self.serve_worker(machine, world)
    }

    /// Forgets the tasks of a process that has ended.
    pub(crate) fn lose_process(&mut self, machine: usize, world: &mut World) {
        self.services.remove(&machine);
        self.abandoned.retain(|(link, _)| link.machine != machine);
        for at in 0..self.devices.len() {
            if self.lines[at].link.as_ref().is_some_and(|link| link.machine == machine) {
                self.take_link(at, "has lost", world);
            }
        }
    }

    /// Ends all devices. Every machine must be running.
    pub(super) fn dismiss(&mut self, world: &World) {
        self.devices.clear();
        let links = self.lines.drain(..).filter_map(|line| line.link);
        for link in links.chain(self.abandoned.drain(..).map(|(link, _)| link)) {
            link.socket.close(world.time_of(link.machine));
        }
    }

    /// Returns the connections of the MQTT store's tasks, which last as long as their processes.
    pub(crate) fn workers(&self) -> Vec<ConnectionId> {
        self.services.values().map(|service| service.worker_id).collect()
    }

    fn connect(&mut self, at: usize, serving: &[usize], world: &mut World) {
        let (device, line) = (&mut self.devices[at], &mut self.lines[at]);
        let allowed = serving.iter().filter(|it| device.home.is_none_or(|home| home == **it));
        let Some(&machine) = allowed.choose(&mut world.random) else { return };
        if line.is_switched_off {
            return;
        }
        let socket = self.services[&machine].accept(world.time_of(machine));
        line.link = Some(Link { machine, socket });
        line.heard_at = world.now;
        // An impatient device leaves a paused node, and the other kind waits for it.
        line.patience_ms = if world.random.random() { 2_000 } else { 40_000 };
        device.connect();
        world.note(format!(
            "{} makes connection {} to {machine}",
            device.name, device.n_connections
        ));
    }

    /// The node notices the end of the connection at once or seconds later.
    fn abandon_link(&mut self, at: usize, world: &mut World) {
        if let Some(link) = self.take_link(at, "leaves", world) {
            let random = &mut world.random;
            let delay_ms = if random.random() { 0 } else { random.random_range(0..8_000) };
            self.abandoned.push((link, world.now + delay_ms));
        }
    }

    fn take_link(&mut self, at: usize, event: &str, world: &mut World) -> Option<Link> {
        let (mut link, device) = (self.lines[at].link.take()?, &mut self.devices[at]);
        link.socket.output().append(&mut device.output);
        device.is_connected = false;
        world.note(format!("{} {event} {}", device.name, link.machine));
        Some(link)
    }

    fn serve_worker(&mut self, machine: usize, world: &World) -> bool {
        let worker = &mut self.services.get_mut(&machine).unwrap().worker;
        let now = world.time_of(machine);
        let is_due = worker.is_due(now);
        if is_due {
            assert!(worker.poll(now), "L1: the MQTT store's task has ended");
        }
        is_due
    }

    fn serve_device(&mut self, at: usize, machine: usize, world: &mut World) -> bool {
        let (device, line) = (&mut self.devices[at], &mut self.lines[at]);
        let Some(link) = line.link.as_mut().filter(|link| link.machine == machine) else {
            return false;
        };
        link.socket.output().append(&mut device.output);
        let now = world.time_of(machine);
        if !link.socket.is_due(now) {
            return false;
        }
        let is_open = link.socket.poll(now);
        let received = link.socket.read();
        if !received.is_empty() {
            line.heard_at = world.now;
            device.receive(&received);
        }
        if !is_open {
            self.take_link(at, "is closed by", world).unwrap().socket.close(now);
        }
        true
    }

    fn serve_abandoned(&mut self, machine: usize, world: &World) -> bool {
        let now = world.time_of(machine);
        let is_due = |(link, ends_at): &(Link, u64)| {
            link.machine == machine && (link.socket.is_due(now) || *ends_at <= world.now)
        };
        let Some(index) = self.abandoned.iter().position(is_due) else { return false };
        let (link, ends_at) = &mut self.abandoned[index];
        if !link.socket.poll(now) || *ends_at <= world.now {
            self.abandoned.remove(index).0.socket.close(now);
        }
        true
    }
}

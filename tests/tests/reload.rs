//! Tests SIGHUP: which settings apply at once, which need a restart, and that an invalid file
//! changes nothing.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::path::PathBuf;

use leveret_tests::{Broker, Client, Folder, Login, Options, Outgoing, TIMEOUT, eventually};
use rustix::process::Signal;

/// A broker and its configuration file.
struct Configured {
    broker: Broker,
    file: PathBuf,
}

impl Configured {
    fn start(folder: &Folder, text: &str) -> Option<Self> {
        let file = folder.path().join("leveret.toml");
        fs::write(&file, text).unwrap();
        let broker = folder.broker(Options::default().set("LEVERET_CONFIG", &file))?;
        Some(Self { broker, file })
    }

    /// Rewrites the configuration, sends SIGHUP and waits until the log contains `expected`.
    fn reload(&self, text: &str, expected: &str) {
        fs::write(&self.file, text).unwrap();
        let before = self.broker.log().len();
        self.broker.signal(Signal::HUP);
        eventually(expected, TIMEOUT, || {
            let log = self.broker.log();
            log.get(before..).unwrap_or_default().contains(expected).then_some(())
        });
    }

    fn heartbeat(&self) -> u16 {
        let mut client = Client::raw(self.broker.amqp());
        client.greet();
        let login = Login::default();
        client.start_ok(&login, login.client_properties());
        client.tune().unwrap().heartbeat
    }
}

#[test]
fn connections_and_alarms_follow_the_configuration_without_a_restart() {
    let folder = Folder::new("reload");
    let Some(configured) = Configured::start(&folder, "amqp.heartbeat = 50") else { return };
    let mut old = Client::connect(&configured.broker);
    assert_eq!(configured.heartbeat(), 50);
    configured.reload(
        "amqp.heartbeat = 7\nresources.vm_memory_high_watermark = 0",
        "SIGHUP: changed keys=\"amqp.heartbeat, resources.vm_memory_high_watermark\"",
    );
    assert_eq!(configured.heartbeat(), 7);
    let alarm_on = || configured.broker.log().contains("memory alarm on");
    eventually("the alarm is on", TIMEOUT, || alarm_on().then_some(()));
    configured.reload("amqp.heartbeat = 7", "memory alarm off");
    // Existing connections still work.
    old.confirms(1);
    let queue = old.declare_exclusive(1);
    old.publish_confirmed(1, &Outgoing::new("", &queue, "x"));
    // One invalid key rejects the whole reload.
    configured.reload("amqp.heartbeat = 9\namqp.hartbeat = 9", "nothing has been changed");
    assert_eq!(configured.heartbeat(), 7);
}

#[test]
fn log_level_reloads_and_restart_only_keys_are_reported() {
    let folder = Folder::new("reload-log");
    let Some(configured) = Configured::start(&folder, "log.level = 'warn'") else { return };
    let connected = || {
        drop(Client::connect(&configured.broker));
        configured.broker.log().contains("connection open")
    };
    assert!(!connected());
    configured.reload("log.level = 'info'\namqp.backlog = 5", "next start keys=\"amqp.backlog\"");
    eventually("a connection is logged", TIMEOUT, || connected().then_some(()));
    configured.reload("log.level = 'loud'\namqp.backlog = 5", "`loud` is not a level");
}

//! Writes that arrive when the deletions that beat them are forgotten.

use leveret_frontend::contract::Broker;
use leveret_model::names::MQTT_STORE;
use leveret_model::record::sections::{Section, SectionKind, SectionsBuf};
use leveret_model::{Body, NewRecord};

use super::*;
use crate::hub::SharedStore;
use crate::limits::TOMBSTONE_MS;
use crate::store::entry::{Entry, Kind, LogRecord};

impl World {
    pub(super) fn store(&self) -> SharedStore {
        self.hub.store(&"/".into(), &self.node.topology())
    }

    /// Appends an entry to the stream, as a node does that has seen no fence.
    pub(super) fn append_entry(&mut self, entry: Entry) {
        let body = postcard::to_vec(&LogRecord::Entry { entry, base: 0 }).unwrap();
        let stream = self.node.topology().queue("/", MQTT_STORE).unwrap().id;
        let section = Section { kind: SectionKind::MQTT_STORE, version: 1, content: &[] };
        self.node.set_sections(SectionsBuf::new(&[section]).unwrap().view());
        let (address, properties, body) = (&[0, 0], &[0, 0], Body::Inline(&body));
        let record = NewRecord {
            address,
            properties,
            persistent: true,
            priority: 0,
            expires_at: None,
            body,
        };
        self.node.publish(stream, &record, None);
    }

    pub(super) fn retain(&mut self, topic: &str, payload: &str) {
        let client = self.clean("publisher");
        assert_eq!(self.ask(client, &publish(0x33, topic, 1, payload))[0][0], 0x40);
        self.drop_socket(client);
    }

    fn retained(&mut self, filter: &str) -> Vec<Vec<u8>> {
        let client = self.clean("reader");
        let found = self.subscribe(client, filter, 0).1;
        self.drop_socket(client);
        found
    }

    fn forget_deletions(&mut self) {
        self.pass(2 * TOMBSTONE_MS);
        (0..200).for_each(|n| self.retain("busy", &n.to_string()));
    }
}

#[test]
fn batch_that_arrives_after_a_compaction_restores_nothing() {
    let mut world = world();
    world.retain("t", "old");
    let (stamp, value) = world.store().lock().get(Kind::Retained, "t").unwrap();
    world.retain("t", "");
    world.forget_deletions();
    let entry = Entry { kind: Kind::Retained, key: "t".into(), stamp, value: Some(value) };
    world.append_entry(entry);
    assert_eq!(world.retained("t"), NOTHING);
    world.crash();
    assert_eq!(world.retained("t"), NOTHING);
}

#[test]
fn node_that_was_cut_off_restores_nothing_and_keeps_its_other_writes() {
    let mut world = world();
    ["gone/rewritten", "gone/changed", "kept"]
        .into_iter()
        .for_each(|topic| world.retain(topic, "old"));
    // The node is cut off during a compaction, and with changes that it has not written yet.
    let store = world.store();
    store.lock().rewrite_all(world.node.now);
    for topic in ["gone/changed", "kept"] {
        let (stamp, value) = store.lock().get(Kind::Retained, topic).unwrap();
        store.lock().write_after(Kind::Retained, &topic.into(), stamp, Some((*value).clone()));
    }
    let kept = store.lock().get(Kind::Retained, "kept").unwrap().0;
    world.while_cut_off(|world| {
        ["gone/rewritten", "gone/changed"].into_iter().for_each(|topic| world.retain(topic, ""));
        world.forget_deletions();
    });
    assert_eq!(store.lock().n_discards(), 1);
    for _ in 0..2 {
        assert_eq!(world.retained("gone/#"), NOTHING);
        assert_eq!(world.store().lock().get(Kind::Retained, "kept").unwrap().0, kept);
        world.crash();
    }
}

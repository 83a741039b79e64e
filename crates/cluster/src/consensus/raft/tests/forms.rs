//! The forms of topology commands in the log and in snapshots, below and at feature level 2.

use leveret_model::command::{ApplyTo, PolicySpec};
use leveret_model::exchange::federation::{MAX_HOPS, TYPE};
use leveret_model::parameter::owner::{Owner, Ownership};
use leveret_model::{ParameterValue, Value};

use super::*;
use crate::consensus::encoding::{self, Batch, BatchId, EntryBody, StampedEntry};

/// A text from each older form.
const OLDER_TEXTS: [&str; 3] = ["x-leveret-exchange-type", "leveret-owner", "(?#ascii"];

fn policy(name: &str, pattern: &str) -> Command {
    Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: name.into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::All,
        priority: 0,
        definition: vec![("max-length".into(), 1.into())],
    })
}

/// Returns a command for each older form, and a policy as 0.1.0 stored it.
fn commands(name: &str) -> [TopologyCommand; 4] {
    let exchange = Command::DeclareExchange(ExchangeDeclare {
        vhost: "/".into(),
        name: name.into(),
        kind: TYPE.into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Table(vec![(MAX_HOPS.into(), Value::Long(1))]),
        user: "guest".into(),
    });
    let value = ParameterValue::Object(vec![("uri".into(), "amqp://".into())]);
    let (owner, downstream_name) = (Owner::User("guest".into()), Some("east".into()));
    let ownership = Some(Ownership { owner, since: NOW, downstream_name });
    let component = "federation-upstream".into();
    let link = TopologyCommand::put_parameter("/".into(), component, name.into(), value, ownership);
    let unicode = TopologyCommand::from_legacy(policy(&format!("{name}-unicode"), r"^\w$"));
    [exchange.into(), link, policy(name, r"^\w$").into(), unicode]
}

fn older_texts_in(bytes: &[u8]) -> [bool; 3] {
    OLDER_TEXTS.map(|text| bytes.windows(text.len()).any(|part| part == text.as_bytes()))
}

fn open_held(store: &Arc<TestStore>) -> Running {
    let (sender, failed) = sync_channel(CHANNEL_CAPACITY);
    let options = RaftOptions {
        store: Arc::clone(store) as _,
        config: TopologyConfig::default(),
        first: first(),
        now: NOW,
        member: None,
        failed: Box::new(move |reason| drop(sender.send(reason))),
    };
    let OpenedRaft { state, consensus, .. } =
        RaftConsensus::open_with_level_max(options, FeatureLevel::V1).unwrap();
    let node = Arc::new(Node { state: Mutex::new(state), panics: AtomicBool::new(false) });
    consensus.attach(Arc::downgrade(&node) as _);
    Running { consensus, node, failed }
}

/// Commits commands, and returns the bytes of their entries.
fn commit(running: &Running, store: &TestStore, commands: &[TopologyCommand]) -> Vec<Vec<u8>> {
    let next = store.last().unwrap().unwrap().0 + 1;
    for command in commands {
        let (sender, result) = sync_channel(CHANNEL_CAPACITY);
        let done = Box::new(move |proposed| drop(sender.send(proposed)));
        assert!(running.consensus.propose_command(command.clone(), NOW, done).is_none());
        result.recv_timeout(TIMEOUT).unwrap().unwrap();
    }
    store.read(next, u64::MAX).unwrap().into_iter().map(|(_, bytes)| bytes).collect()
}

fn raise(level: FeatureLevel) -> ClusterCommand {
    ClusterCommand::RaiseFeatureLevel { level, members: Vec::new() }
}

fn is_current(entry: &[u8]) -> bool {
    let (_, EntryBody::Changes(batch)) = encoding::read_entry(entry).unwrap() else { panic!() };
    let is_current = matches!(batch.changes()[0].change, StoredChange::Current(_));
    assert_eq!(entry[0], if is_current { 3 } else { 1 }, "the format version");
    is_current
}

#[test]
fn log_changes_its_forms_at_level_2_and_replays_both() {
    let store = Arc::new(TestStore::default());
    let running = open_held(&store);
    running.decide(raise(FeatureLevel::V1)).unwrap();
    let before = commit(&running, &store, &commands("before"));
    assert!(!before.iter().any(|entry| is_current(entry)));
    assert_eq!(older_texts_in(&before.concat()), [true; 3]);

    running.decide(raise(FeatureLevel::V2)).unwrap();
    let after = commit(&running, &store, &commands("after"));
    assert!(after.len() == 4 && after.iter().all(|entry| is_current(entry)));
    assert_eq!(older_texts_in(&after.concat()), [false; 3]);

    let state = running.node.state.lock().durable_state();
    assert!(
        [commands("before"), commands("after")]
            .concat()
            .iter()
            .all(|it| state.commands.contains(it))
    );
    drop(running);
    assert_eq!(open(&store).node.state.lock().durable_state(), state);
}

/// Returns the state after `changes`, which follow the bootstrap commands in one entry.
fn replayed(changes: impl IntoIterator<Item = StoredChange>) -> RaftState {
    let all = first().into_iter().map(StoredChange::Topology).chain(changes);
    let mut stamped = all.map(|change| StampedEntry { at: NOW, change });
    let batch = Batch::collect(BatchId::default(), &mut stamped, usize::MAX, usize::MAX).unwrap();
    let mut state = RaftState::new(TopologyConfig::default());
    for one in Batch::decode(batch.bytes()).unwrap().changes() {
        state.apply_command(&one.change.read(), NodeId(1));
    }
    state
}

fn proposed_at(level: FeatureLevel) -> [StoredChange; 4] {
    commands("x").map(|command| StoredChange::new(LogCommand::Topology(command), level).unwrap())
}

#[test]
fn command_proposed_before_the_rise_has_the_same_effect_after_it() {
    let after_rise = |level| {
        let rise = StoredChange::Cluster(raise(FeatureLevel::V2));
        replayed([rise].into_iter().chain(proposed_at(level))).durable_state()
    };
    let state = after_rise(FeatureLevel::V1);
    assert_eq!(state, after_rise(FeatureLevel::V2));
    assert!(commands("x").iter().all(|command| state.commands.contains(command)));
}

#[test]
fn snapshot_has_the_forms_of_its_level_and_the_same_state() {
    for level in [FeatureLevel::V0, FeatureLevel::V1, FeatureLevel::V2] {
        let rise = StoredChange::Cluster(raise(level));
        let state = replayed(proposed_at(FeatureLevel::V0).into_iter().chain([rise]));
        let bytes = encoding::snapshot(&state.durable_state(), &[], &Vec::new()).unwrap();
        assert_eq!(older_texts_in(&bytes), [level < FeatureLevel::V2; 3], "level {level}");
        let (read, ..) = encoding::read_snapshot(&bytes).unwrap();
        let restored = RaftState::from_snapshot(TopologyConfig::default(), &read).unwrap();
        assert_eq!(restored.durable_state(), state.durable_state(), "level {level}");
        assert!(commands("x").iter().all(|command| read.commands.contains(command)));
    }
}

//! Tests of changing a queue's type and arguments in place.

use super::*;
use crate::command::{ApplyTo, QueueChange, TopologyCommand};
use crate::limits::FORMER_ARGUMENTS_MAX;
use crate::settings::DeliveryLimitRules;
use crate::topology::queue_changes::{ArgumentPatch, ChangePreview, Requester};

const TYPE: &str = "x-queue-type";
const TTL: &str = "x-message-ttl";

fn with_queue(arguments: &[(&str, Value)]) -> Topology {
    let mut topology = topology();
    topology.declare(declared(arguments));
    topology
}

fn declared(arguments: &[(&str, Value)]) -> QueueDeclare {
    QueueDeclare { arguments: table(arguments), ..queue("q") }
}

/// `Value::Void` removes an argument.
fn plan(
    topology: &Topology,
    entries: &[(&str, Value)],
) -> Result<(QueueChange, ChangePreview), String> {
    let entry = |(name, value): &(&str, Value)| {
        ((*name).to_owned(), Some(value.clone()).filter(|value| *value != Value::Void))
    };
    let patch = ArgumentPatch(entries.iter().map(entry).collect());
    let queue = topology.queue("/", "q").unwrap();
    let change = topology.queue_change(queue, &patch, Requester::Operator(&"ann".into()), NOW);
    let change = change.map_err(|error| error.explain())?;
    let preview = topology.preview_queue_change(&change, &patch, DeliveryLimitRules::Rabbit4);
    Ok((change, preview.map_err(|error| error.explain())?))
}

fn change(topology: &mut Topology, entries: &[(&str, Value)]) -> ChangePreview {
    let (change, preview) = plan(topology, entries).unwrap();
    topology.apply_command(&change.into()).unwrap();
    assert_eq!(**topology.queue("/", "q").unwrap(), preview.after);
    preview
}

fn put_policy(topology: &mut Topology, apply_to: ApplyTo, key: &str, value: ParameterValue) {
    topology.apply_ok(Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: key.into(),
        pattern: "^q".into(),
        apply_to,
        priority: 0,
        definition: vec![(key.into(), value)],
    }));
}

#[test]
fn new_type_drops_its_foreign_arguments_and_gets_its_policies_and_defaults() {
    let mut topology = with_queue(&[("x-queue-mode", "lazy".into()), ("own", 1.into())]);
    topology.bind_all(&[to_queue("amq.direct", "q", "k")]);
    put_policy(&mut topology, ApplyTo::ClassicQueues, "ha-mode", "all".into());
    put_policy(&mut topology, ApplyTo::QuorumQueues, "max-length", 5.into());
    let id = topology.queue("/", "q").unwrap().id;
    let preview = change(&mut topology, &[(TYPE, "quorum".into())]);
    assert_eq!(preview.dropped_arguments, ["x-queue-mode"]);
    let names = Vec::from_iter(preview.settings.iter().map(|setting| &*setting.name));
    assert_eq!(
        names,
        ["type", "policy", "ha-mode", "max-length", "max-priority", "delivery-limit"]
    );
    assert_eq!(preview.after.arguments, table(&[("own", 1.into()), (TYPE, "quorum".into())]));
    assert_eq!(preview.after.id, id);
    assert_eq!(topology.reached("amq.direct", &["k"]), ["q"]);
    let back = change(&mut topology, &[(TYPE, "mirrored".into())]).after;
    assert_eq!((back.kind, back.settings.max_length), (QueueKind::Classic, None));
}

#[test]
fn preview_names_an_ending_federation_and_an_unknown_argument() {
    let mut topology = with_queue(&[]);
    put_policy(&mut topology, ApplyTo::ClassicQueues, "federation-upstream-set", "all".into());
    let preview = change(&mut topology, &[(TYPE, "quorum".into()), ("x-message-tll", 1.into())]);
    let last = preview.settings.last().unwrap();
    assert_eq!((&*last.name, &last.after), ("federation-upstream-set", &None));
    let notes = preview.notes.join(" ");
    assert!(notes.contains("federation ends") && notes.contains("'x-message-tll'"), "{notes}");
    assert_eq!(notes.matches("unknown").count(), 1, "{notes}");
}

#[test]
fn preview_names_the_settings_that_no_policy_key_has() {
    let arguments =
        [("x-dead-letter-expired", false.into()), ("x-delayed-retry-type", "all".into())];
    let edits = [
        ("x-dead-letter-expired", Value::Void),
        ("x-delayed-retry-jitter", 10.into()),
        ("x-service-bus-status", "Disabled".into()),
    ];
    let preview = change(&mut with_queue(&arguments), &edits);
    let names = Vec::from_iter(preview.settings.iter().map(|setting| &*setting.name));
    assert_eq!(names, ["dead-letter-expired", "delayed-retry-jitter"]);
    assert_eq!(preview.notes, [""; 0]);
}

#[test]
fn ttl_that_changes_with_the_policy_of_a_new_type_applies_to_the_backlog() {
    for has_policy in [false, true] {
        let mut topology = with_queue(&[]);
        if has_policy {
            put_policy(&mut topology, ApplyTo::ClassicQueues, "message-ttl", 5.into());
        }
        let after = change(&mut topology, &[(TYPE, "quorum".into())]).after;
        let rules = topology.history_of(&after).unwrap().backlog;
        assert_eq!(rules.ttl_changed_at.is_some(), has_policy);
    }
}

#[test]
fn former_arguments_are_accepted_until_the_allowance_ends() {
    let mut topology = with_queue(&[(TTL, 5.into())]);
    let original = declared(&[(TTL, Value::Long(5))]);
    change(&mut topology, &[(TTL, Value::Void)]);
    let present = change(&mut topology, &[(TYPE, "quorum".into())]).after;
    for declare in [original.clone(), declared(&[]), declared(&[(TYPE, "quorum".into())])] {
        assert_eq!(
            topology.former_match(&declare).is_some(),
            !declare.arguments.contains_key(TYPE)
        );
        assert_eq!(*topology.declare(declare), present);
    }
    let other = Command::DeclareQueue(declared(&[(TTL, 6.into())]));
    assert!(topology.apply_err(other).starts_with("406 inequivalent arg"));
    let end = topology.end_of_former_arguments(&present).unwrap();
    topology.apply_command(&end.into()).unwrap();
    assert!(topology.apply_err(Command::DeclareQueue(original)).starts_with("406 inequivalent"));
    assert_eq!(topology.end_of_former_arguments(&present), None);
}

#[test]
fn former_arguments_are_bounded_and_end_with_their_queue() {
    let mut topology = topology();
    let empty_bytes = topology.vhost("/").unwrap().object_bytes;
    topology.declare(declared(&[]));
    for ttl in 0..FORMER_ARGUMENTS_MAX as i32 {
        change(&mut topology, &[(TTL, ttl.into())]);
    }
    assert!(plan(&topology, &[(TTL, 99.into())]).unwrap_err().contains("former-arguments"));
    // A return to former arguments takes no further place.
    change(&mut topology, &[(TTL, 3.into())]);
    topology.apply_ok(Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    assert_eq!(topology.vhost("/").unwrap().object_bytes, empty_bytes);
    topology.declare(declared(&[]));
    topology.apply_err(Command::DeclareQueue(declared(&[(TTL, 1.into())])));
}

#[test]
fn unsafe_changes_are_refused_with_the_reason() {
    let quorum = || (TYPE, Value::from("quorum"));
    let full = [("x-max-length", 5.into()), ("x-overflow", "reject-publish-dlx".into())];
    for (arguments, patch, reason) in [
        (&[][..], (TYPE, "stream".into()), "shovel"),
        (&[(TYPE, "stream".into())], quorum(), "shovel"),
        (&[], (TYPE, "other".into()), "unsupported queue type"),
        (&[], (TYPE, "mirrored".into()), "ha-mode"),
        (&[], (TTL, (-1).into()), "value_negative"),
        (&[], ("x-delivery-limit", 3.into()), "x-delivery-limit"),
        (&[], ("x-message-deduplication", true.into()), "is fixed"),
        (&[quorum(), ("x-service-bus", true.into())], (TYPE, "classic".into()), "is fixed"),
        (&full, quorum(), "would become drop-head"),
    ] {
        let error = plan(&with_queue(arguments), &[patch]).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    change(&mut with_queue(&full), &[quorum(), ("x-overflow", "reject-publish".into())]);
    for (declare, reason) in [
        (QueueDeclare { durable: false, ..queue("q") }, "not durable"),
        (QueueDeclare { auto_delete: true, ..queue("q") }, "auto-delete"),
    ] {
        let mut topology = topology();
        topology.declare(declare);
        assert!(plan(&topology, &[quorum()]).unwrap_err().contains(reason));
    }
}

#[test]
fn change_is_refused_if_another_command_came_first() {
    let mut topology = with_queue(&[]);
    let (late, _) = plan(&topology, &[(TYPE, "quorum".into())]).unwrap();
    let late = TopologyCommand::from(late);
    topology.exchanges(&[("local", "x-local-random")]);
    topology.bind_all(&[to_queue("local", "q", "")]);
    assert!(topology.execute_command(&late).unwrap_err().explain().contains("exchange 'local'"));
    change(&mut topology, &[(TTL, 1.into())]);
    assert!(topology.execute_command(&late).unwrap_err().explain().contains("came first"));
}

#[test]
fn patch_with_the_present_values_changes_nothing() {
    let topology = with_queue(&[(TTL, 5.into())]);
    let same = [(TTL, Value::Long(5)), (TYPE, "classic".into()), ("absent", Value::Void)];
    let (change, preview) = plan(&topology, &same).unwrap();
    assert!(!change.changes_arguments() && preview.settings.is_empty());
}

#[test]
fn change_reaches_snapshots_events_and_the_timeline() {
    let (mut topology, mut behind) =
        (with_queue(&[(TTL, 5.into())]), with_queue(&[(TTL, 5.into())]));
    let (change, _) = plan(&topology, &[(TYPE, "quorum".into()), (TTL, Value::Void)]).unwrap();
    let command = TopologyCommand::from(change).by(&"guest".into());
    let applied = topology.apply_command(&command).unwrap();
    assert_eq!(command.events(&applied, &topology, "node").len(), 1);
    let note = format!("{:?}", command.note(&applied, &topology, NOW).unwrap());
    assert!(note.contains("x-queue-type was set to 'quorum', x-message-ttl was removed"), "{note}");
    let snapshot = topology.snapshot();
    let mut restored = Topology::new(TopologyConfig::default());
    for command in &snapshot {
        restored.execute_command(command).unwrap();
        let update = behind.update_towards(command);
        for step in update.iter().chain(command.queue_change().map(|_| command)) {
            behind.execute_command(step).unwrap();
        }
    }
    for copy in [&mut restored, &mut behind] {
        assert_eq!(copy.snapshot(), snapshot);
        assert_eq!(copy.declare(declared(&[(TTL, 5.into())])).kind, QueueKind::Quorum);
    }
}

#[test]
fn relaxed_check_accepts_a_classic_declare_of_a_quorum_queue() {
    let mut topology = with_queue(&[(TYPE, "quorum".into()), (TTL, 5.into())]);
    let classic =
        declared(&[(TYPE, "classic".into()), (TTL, 5.into()), ("x-max-priority", 3.into())]);
    let classic = QueueDeclare { durable: false, ..classic };
    assert!(topology.examine_queue_declare(&classic).is_err());
    topology.set_relaxed_redeclares(true);
    assert!(topology.examine_queue_declare(&classic).is_ok());
    assert!(topology.examine_queue_declare(&declared(&[(TTL, 6.into())])).is_err());
    let strict = topology.strict_declare(&Command::DeclareQueue(classic)).unwrap();
    assert!(topology.execute_command(&strict.into()).unwrap().changes.is_empty());
}

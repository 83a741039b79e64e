//! Tests each conversion in both directions, against the forms that 0.1.0 and 0.2.0 wrote.

use super::*;
use crate::auth::Dialect::{Ascii, Unicode};
use crate::command::{
    ApplyTo, ExchangeDeclare, PermissionSpec, PolicySpec, TopicPermissionSpec, UserSpec, VhostSpec,
};
use crate::error::Permission;
use crate::exchange::federation::{MAX_HOPS, TYPE};
use crate::parameter::owner::{Owner, Ownership, downstream_name};
use crate::topology::TopologyConfig;
use leveret_codec::{Table, Value};
use proptest::prelude::*;

const MARKER: &str = "x-leveret-exchange-type";
const UPSTREAM: &str = "federation-upstream";

fn topology() -> Topology {
    let mut topology = Topology::new(TopologyConfig::default());
    let vhost = Command::PutVhost(VhostSpec { name: "/".into(), ..VhostSpec::default() });
    let user = Command::PutUser(UserSpec { name: "u".into(), password: None, tags: Vec::new() });
    for command in [vhost, user] {
        topology.apply_command(&command.into()).unwrap();
    }
    topology
}

/// Checks that the two forms convert into each other, and that a snapshot has either. Returns the
/// state that they lead to.
#[track_caller]
fn check_forms(older: Command, current: TopologyCommand) -> Topology {
    assert_eq!(TopologyCommand::from_legacy(older.clone()), current);
    assert_eq!(current.clone().into_legacy().unwrap(), older);
    let (older_by, current_by) = (older.clone().by(&"u".into()), current.clone().by(&"u".into()));
    assert_eq!(TopologyCommand::from_legacy(older_by.clone()), current_by);
    assert_eq!(current_by.clone().into_legacy().unwrap(), older_by);
    let mut topology = topology();
    topology.apply_command(&current_by).unwrap();
    assert!(topology.snapshot().contains(&current));
    assert!(topology.snapshot_commands().contains(&older));
    topology.deferred_clone()()
}

fn exchange(kind: &str, arguments: &[(&str, Value)]) -> Command {
    Command::DeclareExchange(ExchangeDeclare {
        vhost: "/".into(),
        name: "x".into(),
        kind: kind.into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments: Table(arguments.iter().map(|(key, it)| ((*key).into(), it.clone())).collect()),
        user: "u".into(),
    })
}

#[test]
fn marked_fanout_is_the_federation_type() {
    let hops = || (MAX_HOPS, Value::Long(2));
    let older = exchange("fanout", &[hops(), (MARKER, TYPE.into())]);
    let topology = check_forms(older, exchange(TYPE, &[hops()]).into());
    let declare = topology.exchange("/", "x").unwrap().declaration();
    assert_eq!(Command::DeclareExchange(declare), exchange(TYPE, &[hops()]));
}

#[test]
fn marker_has_no_meaning_elsewhere() {
    for other in [
        exchange("fanout", &[(MARKER, "other".into())]),
        exchange("direct", &[(MARKER, TYPE.into())]),
        exchange(
            "x-delayed-message",
            &[("x-delayed-type", "fanout".into()), (MARKER, TYPE.into())],
        ),
    ] {
        let topology = check_forms(other.clone(), other.into());
        assert_ne!(topology.exchange("/", "x").unwrap().type_name(), TYPE);
    }
}

#[test]
fn client_cannot_declare_the_marker() {
    for (kind, marker) in [("fanout", TYPE), (TYPE, TYPE), (TYPE, "other")] {
        let forged = exchange(kind, &[(MAX_HOPS, Value::Long(1)), (MARKER, marker.into())]);
        let error = topology().apply_command(&forged.into()).unwrap_err().to_string();
        assert!(error.contains("x-leveret-exchange-type is reserved"), "{error}");
    }
}

fn json(text: &str) -> ParameterValue {
    serde_json::from_str(text).unwrap()
}

fn parameter(component: &str, value: &str) -> Command {
    let (vhost, component, name) = ("/".into(), component.into(), "p".into());
    Command::PutParameter { vhost, component, name, value: json(value) }
}

fn link(component: &str, value: &str, owner: Owner, downstream: Option<&str>) -> TopologyCommand {
    let downstream_name = downstream.map(Arc::from);
    let ownership = Some(Ownership { owner, since: Timestamp(7), downstream_name });
    TopologyCommand::put_parameter("/".into(), component.into(), "p".into(), json(value), ownership)
}

#[test]
fn owner_key_of_an_upstream_is_a_field() {
    let older = r#"{"uri": "amqp://", "leveret-owner":
        {"kind": "user", "name": "u", "since": 7, "downstream": "east"}}"#;
    let value = r#"{"uri": "amqp://"}"#;
    let current = link(UPSTREAM, value, Owner::User("u".into()), Some("east"));
    let topology = check_forms(parameter(UPSTREAM, older), current);
    let vhost = topology.vhost("/").unwrap();
    assert_eq!(vhost.parameter(UPSTREAM, "p"), Some(&json(value)));
    assert_eq!(vhost.ownership(UPSTREAM, "p").unwrap().owner, Owner::User("u".into()));
    assert_eq!(downstream_name(vhost), Some("east"));
}

#[test]
fn owner_keys_in_the_members_of_a_set_are_one_field() {
    const SET: &str = "federation-upstream-set";
    for (owner, kind, name) in
        [(Owner::Operator, "operator", ""), (Owner::External("e".into()), "external", "e")]
    {
        let key = format!(r#""leveret-owner": {{"kind": "{kind}", "name": "{name}", "since": 7}}"#);
        let older = format!(r#"[{{"upstream": "a", {key}}}, {{"upstream": "b", {key}}}]"#);
        let current = link(SET, r#"[{"upstream": "a"}, {"upstream": "b"}]"#, owner, None);
        check_forms(parameter(SET, &older), current);
    }
}

#[test]
fn link_of_the_first_release_has_no_owner() {
    let older = parameter(UPSTREAM, r#"{"uri": "amqp://"}"#);
    let topology = check_forms(older.clone(), older.into());
    assert_eq!(topology.vhost("/").unwrap().ownership(UPSTREAM, "p"), None);
}

#[test]
fn owner_key_in_a_users_json_never_becomes_an_owner() {
    let forged = r#"{"uri": "amqp://", "leveret-owner": {"kind": "operator"}}"#;
    let forged = TopologyCommand::from(parameter(UPSTREAM, forged));
    assert!(topology().apply_command(&forged).is_err());
    assert_eq!(forged.into_legacy().unwrap(), parameter(UPSTREAM, r#"{"uri": "amqp://"}"#));
}

const WORD: &str = r"^\w$";
const STORED_WORD: &str = "(?#ascii 1)^[[:word:]]$";

fn permission([configure, write, read]: [&str; 3]) -> Command {
    let [configure, write, read] = [configure, write, read].map(Arc::from);
    let (user, vhost) = ("u".into(), "/".into());
    Command::SetPermission(PermissionSpec { user, vhost, configure, write, read })
}

#[test]
fn each_pattern_of_a_permission_has_its_own_dialect() {
    let (command, dialects) = (permission([WORD, WORD, ""]), [Ascii, Unicode, Ascii]);
    let current = TopologyCommand::WithDialects { command, dialects };
    let topology = check_forms(permission([STORED_WORD, WORD, ""]), current);
    let permissions = topology.permissions().next().unwrap();
    assert!(permissions.allows(Permission::Configure, "u"));
    assert!(!permissions.allows(Permission::Configure, "ü"));
    assert!(permissions.allows(Permission::Write, "ü"));
    assert_eq!([&**permissions.configure.source(), permissions.write.source()], [WORD, WORD]);
    assert_eq!(Command::SetPermission(permissions.spec()), permission([STORED_WORD, WORD, ""]));
}

#[test]
fn topic_patterns_keep_their_dialects_and_variables() {
    let topic = |write: &str| {
        Command::SetTopicPermission(TopicPermissionSpec {
            user: "u".into(),
            vhost: "/".into(),
            exchange: "t".into(),
            write: write.into(),
            read: r"^{client_id}\w$".into(),
        })
    };
    let (command, dialects) = (topic(r"^{username}\w$"), [Ascii, Unicode, Ascii]);
    let current = TopologyCommand::WithDialects { command, dialects };
    let topology = check_forms(topic("(?#ascii 11)^{username}[[:word:]]$"), current);
    let topic = topology.vhost("/").unwrap().topic_permissions().next().unwrap();
    assert!(topic.allows(Permission::Write, "ua", None));
    assert!(!topic.allows(Permission::Write, "uü", None));
    assert!(topic.allows(Permission::Read, "cü", Some("c")));
}

fn policy(pattern: &str) -> PolicySpec {
    PolicySpec {
        vhost: "/".into(),
        name: "p".into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::All,
        priority: 0,
        definition: vec![("max-length".into(), 1.into())],
    }
}

#[test]
fn rewritten_policy_pattern_is_ascii_and_any_other_is_unicode() {
    for put in [Command::PutPolicy, Command::PutOperatorPolicy] {
        check_forms(put(policy(STORED_WORD)), put(policy(WORD)).into());
        check_forms(put(policy("^plain")), put(policy("^plain")).into());
        let (command, dialects) = (put(policy(WORD)), [Unicode, Ascii, Ascii]);
        check_forms(put(policy(WORD)), TopologyCommand::WithDialects { command, dialects });
    }
}

#[test]
fn policy_that_is_set_as_a_parameter_is_converted_too() {
    let put = |pattern: &str| {
        let value = serde_json::json!({"pattern": pattern, "definition": {"max-length": 1}});
        parameter("policy", &value.to_string())
    };
    assert_eq!(TopologyCommand::from(put(WORD)).into_legacy().unwrap(), put(STORED_WORD));
    for (stored, matches_umlaut) in [(STORED_WORD, false), (WORD, true)] {
        let mut topology = topology();
        topology.apply_command(&TopologyCommand::from_legacy(put(stored))).unwrap();
        let pattern = &topology.vhost("/").unwrap().policy("p").unwrap().pattern;
        assert_eq!((&**pattern.source(), pattern.matches("ü")), (WORD, matches_umlaut));
    }
}

#[test]
fn pattern_that_looks_rewritten_is_stored_as_written() {
    let mut topology = topology();
    let command = TopologyCommand::from(Command::PutPolicy(policy(STORED_WORD)));
    topology.apply_command(&command).unwrap();
    assert!(topology.deferred_clone()().snapshot().contains(&command));
}

proptest! {
    #[test]
    fn any_stored_pattern_converts_back(
        comment in r"(\(\?#ascii( [0-9]){1,2}\))?",
        body in r"([\[\]^ü-]|\\[wdb\\]|\[\[:word:\]\]){0,6}",
    ) {
        let older = Command::PutPolicy(policy(&format!("{comment}{body}")));
        let current = TopologyCommand::from_legacy(older.clone());
        prop_assert_eq!(current.into_legacy().unwrap(), older);
    }
}

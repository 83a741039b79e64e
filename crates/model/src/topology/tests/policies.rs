//! Tests of applying policies to existing queues and exchanges.

use super::*;

fn policy(name: &str, pattern: &str, definition: &[(&str, ParameterValue)]) -> PolicySpec {
    PolicySpec {
        vhost: "/".into(),
        name: name.into(),
        pattern: pattern.into(),
        apply_to: crate::command::ApplyTo::All,
        priority: 0,
        definition: definition.iter().map(|(key, value)| ((*key).into(), value.clone())).collect(),
    }
}

#[test]
fn policies_apply_to_existing_queues_in_name_order() {
    let mut topology = topology();
    topology.queues(&["qb", "z", "qa"]);
    let put = |n: i64| Command::PutPolicy(policy("p", "^q", &[("max-length", n.into())]));
    let changes = |applied: &Applied| change_summary(applied).split_off(1);
    assert_eq!(changes(&topology.apply_ok(put(1))), ["~queue qa", "~queue qb"]);
    assert_eq!(topology.queue("/", "qa").unwrap().settings.max_length, Some(1));
    assert_eq!(change_summary(&topology.apply_ok(put(1))), [""; 0]);
    assert_eq!(changes(&topology.apply_ok(put(2))), ["~queue qa", "~queue qb"]);
    let late = topology.declare(queue("qc"));
    assert_eq!((late.settings.max_length, late.policy.is_some()), (Some(2), true));
    let delete = Command::DeletePolicy { vhost: "/".into(), name: "p".into() };
    assert_eq!(changes(&topology.apply_ok(delete)), ["~queue qa", "~queue qb", "~queue qc"]);
    assert_eq!(topology.queue("/", "qa").unwrap().settings.max_length, None);
}

#[test]
fn redeclare_equivalence_ignores_policies() {
    let mut topology = topology();
    topology.queues(&["q"]);
    topology.apply_ok(Command::PutPolicy(policy("p", ".*", &[("max-length", 5.into())])));
    topology.queues(&["q"]);
    let arguments = table(&[("x-max-length", Value::Int(5))]);
    topology.apply_err(Command::DeclareQueue(QueueDeclare { arguments, ..queue("q") }));
}

#[test]
fn operator_policy_is_merged_with_policy() {
    let mut topology = topology();
    topology.queues(&["q"]);
    topology.apply_ok(Command::PutPolicy(policy("p", "", &[("max-length", 5.into())])));
    topology.apply_ok(Command::PutOperatorPolicy(policy("o", "", &[("max-length", 3.into())])));
    let queue = topology.queue("/", "q").unwrap();
    assert_eq!(queue.settings.max_length, Some(3));
    assert_eq!(queue.operator_policy.as_ref().map(|policy| &*policy.name), Some("o"));
    topology.apply_ok(Command::DeleteOperatorPolicy { vhost: "/".into(), name: "o".into() });
    assert_eq!(topology.queue("/", "q").unwrap().settings.max_length, Some(5));
}

#[test]
fn policy_sets_the_alternate_exchange() {
    let mut topology = topology();
    topology.queues(&["q"]);
    topology.exchanges(&[("x", "direct"), ("ae", "fanout"), ("ae2", "fanout")]);
    topology.bind_all(&[to_queue("ae", "q", "")]);
    let arguments = table(&[("alternate-exchange", "ae2".into())]);
    let with_argument = ExchangeDeclare { arguments, ..exchange("own", "direct") };
    topology.apply_ok(Command::DeclareExchange(with_argument));
    let spec = policy("p", "^(x|own)$", &[("alternate-exchange", "ae".into())]);
    let applied = topology.apply_ok(Command::PutPolicy(spec));
    assert_eq!(change_summary(&applied).split_off(1), ["~exchange own", "~exchange x"]);
    assert_eq!(topology.reached("x", &["k"]), ["q"]);
    assert_eq!(topology.reached("own", &["k"]), [""; 0]);
    topology.apply_ok(Command::DeletePolicy { vhost: "/".into(), name: "p".into() });
    assert_eq!(topology.reached("x", &["k"]), [""; 0]);
}

#[test]
fn a_bad_policy_changes_nothing() {
    let mut topology = topology();
    let mut refused = |spec| topology.apply_err(Command::PutPolicy(spec));
    assert_eq!(refused(policy("p", "", &[])), "406 no policy provided");
    assert!(
        refused(policy("p", "(", &[("max-length", 1.into())])).starts_with("406 Invalid regular")
    );
    assert_eq!(topology.vhost("/").unwrap().policies().count(), 0);
    let delete = Command::DeletePolicy { vhost: "/".into(), name: "p".into() };
    assert_eq!(topology.apply_ok(delete).outcome, Outcome::Deleted { existed: false });
}

#[test]
fn parameters_may_be_policies_and_limits() {
    let mut topology = topology();
    topology.queues(&["q"]);
    let parameter = |component: &str, value| Command::PutParameter {
        vhost: "/".into(),
        component: component.into(),
        name: "limits".into(),
        value,
    };
    let object = |fields: &[(&str, ParameterValue)]| {
        ParameterValue::Object(fields.iter().map(|(k, v)| ((*k).into(), v.clone())).collect())
    };
    topology.apply_ok(parameter("vhost-limits", object(&[("max-queues", 1.into())])));
    assert_eq!(topology.vhost("/").unwrap().limits().queues, Some(1));
    for (value, reason) in [
        (ParameterValue::from(5), "406 limits not a list 5"),
        (
            object(&[("max-queues", "x".into())]),
            "406 max-queues should be a number, actually was <<\"x\">>",
        ),
        (
            object(&[("max-connections", "x".into()), ("foo", 1.into()), ("bar", 2.into())]),
            "406 Unrecognised terms [{<<\"bar\">>,2},{<<\"foo\">>,1}] in limits\n\
             max-connections should be a number, actually was <<\"x\">>",
        ),
    ] {
        assert_eq!(topology.apply_err(parameter("vhost-limits", value)), reason);
    }
    assert_eq!(topology.vhost("/").unwrap().limits().queues, Some(1), "the limit is unchanged");
    topology.apply_ok(parameter("vhost-limits", object(&[("max-connections", (-1).into())])));
    assert_eq!(topology.vhost("/").unwrap().limits(), VhostLimits::default());
    let policy = object(&[
        ("pattern", "q".into()),
        ("definition", object(&[("max-length", 7.into())])),
        ("priority", 1.into()),
        ("apply-to", "queues".into()),
    ]);
    topology.apply_ok(parameter("operator_policy", policy));
    assert_eq!(topology.queue("/", "q").unwrap().settings.max_length, Some(7));
    assert_eq!(topology.apply_err(parameter("nope", object(&[]))), "406 component nope not found");
    assert_eq!(
        topology.apply_err(parameter("policy", object(&[]))),
        "406 Key \"pattern\" not found in \"limits\""
    );
    let mut shovel = vec![("src-uri", "amqp://".into()), ("src-queue", "q".into())];
    assert_eq!(
        topology.apply_err(parameter("shovel", object(&shovel))),
        "406 Key \"dest-uri\" not found in limits"
    );
    shovel.push(("dest-uri", "amqp://".into()));
    topology.apply_ok(parameter("shovel", object(&shovel)));
    assert!(topology.vhost("/").unwrap().parameter("shovel", "limits").is_some());
    let delete = Command::DeleteParameter {
        vhost: "/".into(),
        component: "shovel".into(),
        name: "limits".into(),
    };
    assert_eq!(topology.apply_ok(delete).outcome, Outcome::Deleted { existed: true });
}

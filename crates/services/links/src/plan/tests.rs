//! Tests the plan against a real topology.

use leveret_model::command::{
    ApplyTo, PermissionSpec, PolicySpec, QueueDeclare, UserSpec, VhostSpec,
};
use leveret_model::view::Table;
use leveret_model::{Command, ConnectionId, Timestamp, TopologyConfig};

use super::*;

struct Broker(Topology);

fn object(fields: &[(&str, &str)]) -> ParameterValue {
    ParameterValue::Object(fields.iter().map(|(key, it)| ((*key).into(), (*it).into())).collect())
}

fn user(name: &str) -> Option<Owner> {
    Some(Owner::User(name.into()))
}

impl Broker {
    fn new() -> Self {
        let mut broker = Self(Topology::new(TopologyConfig::default()));
        for name in ["/", "other"] {
            broker
                .apply(Command::PutVhost(VhostSpec { name: name.into(), ..VhostSpec::default() }));
        }
        broker.apply(Command::PutUser(UserSpec {
            name: "ann".into(),
            password: None,
            tags: vec![],
        }));
        broker
    }

    fn apply(&mut self, command: Command) {
        self.0.apply(&command, Timestamp(0)).unwrap();
    }

    fn put(&mut self, component: &str, name: &str, owner: Option<Owner>, value: ParameterValue) {
        let value = owner.map_or_else(|| value.clone(), |owner| owner.claim(&value, Timestamp(1)));
        let (component, name) = (component.into(), name.into());
        self.apply(Command::PutParameter { vhost: "/".into(), component, name, value });
    }

    fn put_shovel(&mut self, name: &str, owner: Option<Owner>, uri: &str) {
        let value = object(&[("src-uri", uri), ("src-queue", "q"), ("dest-uri", "amqp://there")]);
        self.put(SHOVEL, name, owner, value);
    }

    fn federate(&mut self, pattern: &str, definition: &[(&str, &str)]) {
        self.apply(Command::PutPolicy(PolicySpec {
            vhost: "/".into(),
            name: "p".into(),
            pattern: pattern.into(),
            apply_to: ApplyTo::All,
            priority: 0,
            definition: object(definition).as_object().unwrap().to_vec(),
        }));
    }

    fn declare(&mut self, name: &str, exclusive_owner: Option<ConnectionId>) {
        self.apply(Command::DeclareQueue(QueueDeclare {
            vhost: "/".into(),
            name: name.into(),
            server_named: false,
            durable: exclusive_owner.is_none(),
            exclusive_owner,
            auto_delete: false,
            arguments: Table::new(),
            user: "ann".into(),
            id: None,
        }));
    }

    fn permit(&mut self, vhost: &str, read: &str) {
        let (configure, write, read) = ("".into(), "".into(), read.into());
        let (user, vhost) = ("ann".into(), vhost.into());
        self.apply(Command::SetPermission(PermissionSpec { user, vhost, configure, write, read }));
    }

    fn definitions(&self) -> Definitions {
        Definitions::read(&self.0, &Arc::default())
    }

    fn links(&self) -> Vec<Wanted> {
        self.definitions().plan(&Placement::default(), &|_| true).here.into_values().collect()
    }
}

#[test]
fn policy_federates_all_but_exclusive_queues_and_the_default_exchange() {
    let mut broker = Broker::new();
    broker.declare("q", None);
    broker.declare("q-mine", Some(ConnectionId(1)));
    broker.put(UPSTREAM, "up", user("ann"), object(&[("uri", "amqp://there")]));
    assert!(broker.definitions().is_empty());
    broker.federate("^(q.*|amq.topic|)$", &[(UPSTREAM_SET, "all")]);
    let names = |ids: Vec<&LinkId>| Vec::from_iter(ids.iter().map(|id| id.name.to_string()));
    let plan = broker.definitions().plan(&Placement::default(), &|_| true);
    assert_eq!(names(plan.here.keys().collect()), ["amq.topic", "q"]);
    let plan = broker.definitions().plan(&Placement::default(), &|_| false);
    assert_eq!(names(plan.elsewhere.iter().collect()), ["q"], "it follows its queue's leader");
}

#[test]
fn link_without_an_owner_names_the_command_that_starts_it() {
    let mut broker = Broker::new();
    broker.put_shovel("it's old", None, "amqp://");
    broker.put(UPSTREAM, "up", None, object(&[("uri", "amqp://there")]));
    broker.put(
        UPSTREAM_SET,
        "set",
        user("ann"),
        ParameterValue::List(vec![object(&[("upstream", "up")])]),
    );
    broker.federate("^amq.topic$", &[(UPSTREAM_SET, "set")]);
    broker.put_shovel("-x", None, "amqp://");
    let mut halts: Vec<_> = broker.links().into_iter().map(|link| link.halt.unwrap()).collect();
    assert!(halts.remove(0).ends_with("`leveret ctl start_shovel -p / -- -x`"));
    assert!(halts[0].ends_with(r"`leveret ctl start_shovel -p / 'it'\''s old'`"), "{}", halts[0]);
    assert!(halts[1].ends_with("`leveret ctl start_federation_upstream -p / up`"), "{}", halts[1]);
}

#[test]
fn set_that_names_another_resource_has_no_more_permissions_than_either_author() {
    let mut broker = Broker::new();
    let upstream = object(&[("uri", "amqp:///other"), ("exchange", "public")]);
    broker.federate("^amq.topic$", &[(UPSTREAM_SET, "set")]);
    let set = ParameterValue::List(vec![
        object(&[("upstream", "up"), ("exchange", "private")]),
        object(&[("upstream", "up"), ("ack-mode", "no-ack")]),
    ]);
    let operator = || Some(Owner::Operator);
    for (of_upstream, of_set, expected) in [
        (operator(), user("ann"), user("ann")),
        (user("ann"), operator(), user("ann")),
        (user("ann"), user("ann"), user("ann")),
        (user("ann"), user("admin"), None),
        (operator(), None, None),
    ] {
        broker.put(UPSTREAM, "up", of_upstream.clone(), upstream.clone());
        broker.put(UPSTREAM_SET, "set", of_set, set.clone());
        let owners: Vec<_> = broker.links().into_iter().map(|link| link.owner).collect();
        assert_eq!(owners, [expected, of_upstream]);
    }
}

#[test]
fn upstream_with_the_same_address_takes_over_the_queue() {
    let mut broker = Broker::new();
    for (name, uri) in [("a", "amqp://a:1@there"), ("b", "amqp://b:2@there"), ("c", "amqp://far")] {
        broker.put(UPSTREAM, name, user("ann"), object(&[("uri", uri)]));
    }
    let mut plan_with = |upstream| {
        broker.federate("^amq.topic$", &[(UPSTREAM, upstream)]);
        broker.definitions().plan(&Placement::default(), &|_| true)
    };
    let (id, removed) = plan_with("a").here.pop_first().unwrap();
    assert!(plan_with("b").upstream_queues.has_successor(&id, &removed.definition));
    assert!(!plan_with("c").upstream_queues.has_successor(&id, &removed.definition));
}

#[test]
fn access_changes_only_with_permissions_that_a_local_uri_uses() {
    let mut broker = Broker::new();
    broker.put_shovel("local", user("ann"), "amqp://");
    broker.put_shovel("remote", user("ann"), "amqp://there");
    let mut changed_by = |vhost: &str, read: &str| {
        let before = broker.links();
        broker.permit(vhost, read);
        Vec::from_iter(before.iter().zip(broker.links()).map(|(a, b)| a.access != b.access))
    };
    assert_eq!(changed_by("/", ".*"), [true, false]);
    assert_eq!(changed_by("other", ".*"), [false, false]);
    assert_eq!(changed_by("/", ""), [true, false]);
}

#[test]
fn unrelated_policy_key_does_not_redefine_an_exchange_link() {
    let mut broker = Broker::new();
    broker.put(UPSTREAM, "up", user("ann"), object(&[("uri", "amqp://there")]));
    broker.federate("^amq.topic$", &[(UPSTREAM, "up")]);
    let before = broker.links().remove(0).definition;
    broker.federate("^amq.topic$", &[(UPSTREAM, "up"), ("alternate-exchange", "x")]);
    assert!(broker.links()[0].definition == before);
    broker.put(UPSTREAM, "up", user("ann"), object(&[("uri", "amqp://elsewhere")]));
    assert!(broker.links()[0].definition != before);
}

#[test]
fn schedule_has_the_users_value_and_the_time_beside_it() {
    let mut broker = Broker::new();
    broker.put_shovel("s", Some(Owner::Operator), "amqp://");
    let id = shovel_id(LinkKind::DynamicShovel, "/", "s");
    let schedule = broker.definitions().schedule(&Placement::default(), &|_| true);
    let value = broker.0.vhost("/").unwrap().parameter(SHOVEL, "s").unwrap();
    assert_eq!(value.as_object().unwrap().len(), 3);
    assert!(schedule.plan.here[&id].definition == Definition::Shovel(value.clone()));
    assert_eq!(schedule.defined_at, [(id, Timestamp(1))].into());
}

/// Returns a broker with 100 federated queues, each from `n_members` queues of one upstream.
fn with_set(n_members: usize, consumer_tag: &str) -> Broker {
    let mut broker = Broker::new();
    (0..100).for_each(|n| broker.declare(&format!("q{n}"), None));
    let upstream = object(&[("uri", "amqp://there"), ("consumer-tag", consumer_tag)]);
    broker.put(UPSTREAM, "up", user("ann"), upstream);
    let member = |n| object(&[("upstream", "up"), ("queue", &format!("source-{n}"))]);
    let set = ParameterValue::List((0..n_members).map(member).collect());
    broker.put(UPSTREAM_SET, "set", user("ann"), set);
    broker.federate("^q", &[(UPSTREAM_SET, "set")]);
    broker
}

fn n_planned(broker: &Broker, members: &[u64]) -> (usize, bool) {
    let placement = Placement { members: members.into(), ..Placement::default() };
    let Schedule { plan, incomplete, .. } = broker.definitions().schedule(&placement, &|_| true);
    (plan.here.len(), incomplete.contains("/"))
}

#[test]
fn plan_has_a_bounded_number_of_one_vhosts_links() {
    use super::allowance::PLANNED_PER_NODE_MAX;
    assert_eq!(n_planned(&with_set(110, "t"), &[]), (PLANNED_PER_NODE_MAX, false));
    let mut broker = with_set(1000, "t");
    broker.put_shovel("s", user("ann"), "amqp://");
    assert_eq!(n_planned(&broker, &[]), (PLANNED_PER_NODE_MAX + 1, true));
    assert_eq!(n_planned(&broker, &[0, 1]).0 / 10, 2 * PLANNED_PER_NODE_MAX / 10);
}

#[test]
fn large_definition_counts_as_several_links() {
    assert_eq!(n_planned(&with_set(100, &"t".repeat(999 * 4096)), &[]), (11, true));
}

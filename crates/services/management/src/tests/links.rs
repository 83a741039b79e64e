//! Tests of the status, the restart and the metrics of shovels and federation links.

use super::cluster::{FailingPeer, SilentPeer, WithPeer, clustered};
use super::{add_user, expect, permit};
use crate::testing::{Fake, FakeCluster};
use leveret_model::Timestamp;
use leveret_model::view::{LinkCounts, LinkId, LinkKind, LinkState, LinkView, MemberView};
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns a link in the default vhost. A federation link has the upstream `up`.
pub(super) fn link(kind: LinkKind, name: &str, state: LinkState) -> LinkView {
    let is_shovel = matches!(kind, LinkKind::DynamicShovel | LinkKind::StaticShovel);
    let (upstream, resource) = if is_shovel { ("", "") } else { ("up", "there") };
    let id = LinkId {
        kind,
        vhost: if kind == LinkKind::StaticShovel { "" } else { "/" }.into(),
        name: name.into(),
        upstream: upstream.into(),
        upstream_resource: resource.into(),
    };
    let counts = LinkCounts {
        forwarded: 5,
        forwarded_bytes: 50,
        pending: 3,
        refused: 2,
        failures: 1,
        remaining: None,
    };
    LinkView { id, state, since: Timestamp(3_723_000), counts, fields: Vec::new() }
}

fn shovel(name: &str, state: LinkState) -> LinkView {
    link(LinkKind::DynamicShovel, name, state)
}

fn place(fake: &Fake, links: impl IntoIterator<Item = LinkView>) {
    *fake.links.placed.lock().unwrap() = links.into_iter().collect();
}

fn restarted(fake: &Fake) -> Vec<String> {
    fake.links.restarted.lock().unwrap().iter().map(|id| id.name.to_string()).collect()
}

/// Returns links of one kind in every state, named `a` to `e`.
fn in_every_state(kind: LinkKind) -> [LinkView; 5] {
    [
        ("a", LinkState::Starting),
        ("b", LinkState::Running),
        ("c", LinkState::Blocked("alarm".into())),
        ("d", LinkState::Failed("refused".into())),
        ("e", LinkState::Stopped("no owner".into())),
    ]
    .map(|(name, state)| link(kind, name, state))
}

async fn define_shovel(fake: &Arc<Fake>, name: &str, more: Value) {
    let mut value = json!({"src-uri": "amqp://", "src-queue": "q", "dest-uri": "amqp://"});
    value.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
    let path = format!("/api/parameters/shovel/%2F/{name}");
    expect(fake, "PUT", &path, Some(json!({"value": value})), 201).await;
}

/// Returns a node and its peer.
fn two_nodes() -> (Arc<Fake>, Arc<Fake>) {
    let (fake, peer) = (Fake::new(), Fake::new());
    *fake.cluster.lock().unwrap() = Arc::new(WithPeer(Arc::clone(&peer)));
    (fake, peer)
}

#[tokio::test]
async fn shovel_row_has_rabbitmqs_fields_and_the_counters() {
    let fake = Fake::new();
    let mut running = shovel("move", LinkState::Running);
    running.fields = vec![("src_uri", "amqp://".into()), ("dest_queue", "b".into())];
    running.counts.remaining = Some(7);
    place(&fake, [running, link(LinkKind::FederatedQueue, "q", LinkState::Running)]);
    let row = json!({
        "node": "rabbit@test", "timestamp": "1970-01-01 1:02:03", "name": "move", "vhost": "/",
        "type": "dynamic", "state": "running", "blocked_status": "running", "src_uri": "amqp://",
        "dest_queue": "b", "remaining": 7, "remaining_unacked": 7, "forwarded": 5, "pending": 3,
        "forwarded_bytes": 50, "refused": 2, "failures": 1, "leveret_state": "running",
        "leveret_since": 3_723_000,
    });
    assert_eq!(fake.get("/api/shovels").await, json!([row]));
    assert_eq!(fake.get("/api/shovels/%2F").await, json!([row]));
    expect(&fake, "GET", "/api/shovels/none", None, 404).await;
}

#[tokio::test]
async fn shovel_states_have_rabbitmqs_words() {
    let fake = Fake::new();
    place(&fake, in_every_state(LinkKind::DynamicShovel));
    assert_eq!(
        fake.get("/api/shovels?columns=state,blocked_status,reason,leveret_state").await,
        json!([
            {"state": "starting", "leveret_state": "starting"},
            {"state": "running", "blocked_status": "running", "leveret_state": "running"},
            {"state": "running", "blocked_status": "blocked", "reason": "alarm",
             "leveret_state": "blocked"},
            {"state": "terminated", "reason": "refused", "leveret_state": "failed"},
            {"state": "terminated", "reason": "no owner", "leveret_state": "stopped"},
        ])
    );
}

#[tokio::test]
async fn federation_links_have_a_uri_and_an_id_in_every_state() {
    let fake = Fake::new();
    let upstream = json!({"value": {"uri": ["amqp://me:secret@first/v", "amqp://second"]}});
    expect(&fake, "PUT", "/api/parameters/federation-upstream/%2F/up", Some(upstream), 201).await;
    let mut links = in_every_state(LinkKind::FederatedQueue).to_vec();
    links[1].fields = vec![("uri", "amqp://second".into())];
    links.push(link(LinkKind::FederatedExchange, "e", LinkState::Running));
    place(&fake, links);
    let rows = fake.get("/api/federation-links").await;
    let rows = rows.as_array().unwrap();
    let mut ids: Vec<_> = rows.iter().map(|row| row["id"].as_str().unwrap()).collect();
    ids.dedup();
    assert_eq!(ids.len(), 6);
    for row in rows {
        let uri = if row["queue"] == "b" { "amqp://second" } else { "amqp://first/v" };
        let kind = row["type"].as_str().unwrap();
        assert_eq!(row["uri"], uri);
        assert_eq!(row[format!("upstream_{kind}")], "there");
        assert_eq!(row["consumer_tag"] == "federation-link-up", kind == "queue");
    }
    let down = json!([
        {"queue": "d", "status": "error", "error": "refused"},
        {"queue": "e", "status": "error", "error": "no owner"},
    ]);
    for path in ["state/down", "state/down/", "%2F/state/down"] {
        let path = format!("/api/federation-links/{path}?columns=queue,status,error");
        assert_eq!(fake.get(&path).await, down);
    }
    assert_eq!(fake.get("/api/federation-links/%2F?page=1&name=e").await["filtered_count"], 2);
    expect(&fake, "GET", "/api/federation-links/none", None, 404).await;
}

#[tokio::test]
async fn vhost_may_be_named_like_a_segment_of_a_route() {
    let fake = Fake::new();
    for vhost in ["vhost", "state"] {
        expect(&fake, "PUT", &format!("/api/vhosts/{vhost}"), None, 201).await;
        for path in ["shovels/V", "federation-links/V", "federation-links/V/state/down"] {
            assert_eq!(fake.get(&format!("/api/{}", path.replace('V', vhost))).await, json!([]));
        }
    }
}

#[tokio::test]
async fn links_are_visible_by_vhost_and_static_shovels_to_administrators() {
    let fake = Fake::new();
    expect(&fake, "PUT", "/api/vhosts/other", None, 201).await;
    add_user(&fake, "mon", "monitoring").await;
    permit(&fake, "mon", ".*").await;
    let mut hidden = shovel("hidden", LinkState::Running);
    hidden.id.vhost = "other".into();
    let fixed = link(LinkKind::StaticShovel, "fixed", LinkState::Running);
    place(&fake, [shovel("seen", LinkState::Running), hidden, fixed]);
    assert_eq!(
        fake.get("/api/shovels?columns=name,type,vhost").await,
        json!([
            {"name": "fixed", "type": "static"},
            {"name": "seen", "type": "dynamic", "vhost": "/"},
            {"name": "hidden", "type": "dynamic", "vhost": "other"},
        ])
    );
    for (path, names) in [("", json!([{"name": "seen"}])), ("/other", json!([]))] {
        let path = format!("/api/shovels{path}?columns=name");
        assert_eq!(fake.call_as("mon:pw", "GET", &path, None).await.body, names);
    }
    add_user(&fake, "pol", "policymaker").await;
    permit(&fake, "pol", ".*").await;
    for (login, method, path, status) in [
        ("mon:pw", "GET", "other/hidden", 404),
        ("mon:pw", "DELETE", "%2F/seen/restart", 401),
        ("mon:pw", "DELETE", "%2F/seen", 401),
        ("pol:pw", "DELETE", "other/hidden/restart", 404),
        ("pol:pw", "DELETE", "other/hidden", 404),
        ("pol:pw", "DELETE", "%2F/seen/restart", 204),
    ] {
        let reply = fake.call_as(login, method, &format!("/api/shovels/vhost/{path}"), None).await;
        assert_eq!(reply.status.as_u16(), status, "{login} {method} {path}");
    }
    assert_eq!(restarted(&fake), ["seen"]);
}

#[tokio::test]
async fn shovel_is_read_without_credentials_and_deleted_unless_protected() {
    let fake = Fake::new();
    let uris = json!({"src-uri": "amqp://me:secret@a", "dest-uri": ["amqps://b?password=secret"]});
    define_shovel(&fake, "move", uris).await;
    define_shovel(&fake, "kept", json!({"internal": true})).await;
    let value = json!({"src-uri": "amqp://a", "src-queue": "q", "dest-uri": ["amqps://b"]});
    assert_eq!(
        fake.get("/api/shovels/vhost/%2F/move").await,
        json!({"vhost": "/", "component": "shovel", "name": "move", "value": value})
    );
    for (method, path, status) in [
        ("DELETE", "%2F/move", 204),
        ("GET", "%2F/move", 404),
        ("DELETE", "%2F/move", 204),
        ("DELETE", "none/move", 404),
        ("DELETE", "%2F/kept", 405),
        ("GET", "%2F/kept", 200),
    ] {
        expect(&fake, method, &format!("/api/shovels/vhost/{path}"), None, status).await;
    }
}

#[tokio::test]
async fn link_that_two_nodes_report_has_one_row() {
    let (fake, peer) = two_nodes();
    let failed = || LinkState::Failed("refused".into());
    let later = |link| LinkView { since: Timestamp(9_000_000), ..link };
    for (kind, path) in
        [(LinkKind::DynamicShovel, "shovels"), (LinkKind::FederatedQueue, "federation-links")]
    {
        let link = |name, state| link(kind, name, state);
        place(&fake, [later(link("a", failed())), link("b", failed()), link("c", failed())]);
        place(&peer, [link("a", LinkState::Running), later(link("b", LinkState::Starting))]);
        let states = ["running", "starting", "failed"].map(|it| json!({"leveret_state": it}));
        assert_eq!(fake.get(&format!("/api/{path}?columns=leveret_state")).await, json!(states));
        let page = fake.get(&format!("/api/{path}/%2F?page=2&page_size=2")).await;
        assert_eq!((&page["total_count"], &page["item_count"]), (&json!(3), &json!(1)));
    }
    let down = fake.get("/api/federation-links/state/down?columns=queue").await;
    assert_eq!(down, json!([{"queue": "c"}]));
}

/// A cluster with a given feature level, which this node may be cut off from.
struct Standing {
    members: Vec<MemberView>,
    level: u8,
    isolation: Option<&'static str>,
}

impl FakeCluster for Standing {
    fn members(&self) -> Vec<MemberView> {
        self.members.clone()
    }

    fn feature_level(&self) -> u8 {
        self.level
    }

    fn isolation(&self) -> Option<String> {
        self.isolation.map(str::to_owned)
    }
}

fn set_standing(fake: &Fake, level: u8, isolation: Option<&'static str>) {
    let mut cluster = fake.cluster.lock().unwrap();
    *cluster = Arc::new(Standing { members: cluster.members(), level, isolation });
}

#[tokio::test]
async fn unreported_link_names_its_obstacle_and_keeps_its_time() {
    let fake = clustered();
    define_shovel(&fake, "move", Value::Null).await;
    let row = async || fake.get("/api/shovels").await[0].clone();
    for (level, isolation, reason) in
        [(0, None, "links need feature level 1"), (1, Some("no majority"), "no majority")]
    {
        set_standing(&fake, level, isolation);
        let first = row().await;
        assert_eq!(first["leveret_state"], "stopped");
        assert!(first["reason"].as_str().unwrap().starts_with(reason), "{first}");
        assert_ne!(first["leveret_since"], 7, "the state has changed");
        // The fake's clock stands still, so the record is made older instead.
        fake.samples
            .unreported_links
            .lock()
            .unwrap()
            .values_mut()
            .for_each(|it| it.1 = Timestamp(7));
        assert_eq!(row().await["leveret_since"], 7);
        expect(&fake, "DELETE", "/api/shovels/vhost/%2F/move/restart", None, 400).await;
    }
    place(&fake, [shovel("move", LinkState::Running)]);
    assert_eq!(row().await["leveret_state"], "running");
    assert!(fake.samples.unreported_links.lock().unwrap().is_empty());
}

#[tokio::test]
async fn unreported_link_without_an_owner_names_its_start_command() {
    let fake = clustered();
    let upstream = json!({
        "vhost": "/", "component": "federation-upstream", "name": "up", "value": {"uri": "amqp://a"},
    });
    let definitions = Some(json!({"parameters": [upstream]}));
    expect(&fake, "POST", "/api/definitions?links=stopped", definitions, 204).await;
    let id = link(LinkKind::FederatedQueue, "q", LinkState::Running).id;
    fake.links.elsewhere.lock().unwrap().push(id);
    let rows = fake.get("/api/federation-links/state/down").await;
    let error = rows[0]["error"].as_str().unwrap();
    assert!(error.starts_with("links need feature level 1"), "{error}");
    assert!(error.ends_with("`leveret ctl start_federation_upstream -p / up`"), "{error}");
}

#[tokio::test]
async fn link_that_no_node_reports_is_starting() {
    let fake = clustered();
    set_standing(&fake, 1, None);
    define_shovel(&fake, "move", Value::Null).await;
    let reply = fake.call("GET", "/api/shovels?columns=name,node,state", None).await;
    assert_eq!(reply.body, json!([{"name": "move", "node": "", "state": "starting"}]));
    assert_eq!(reply.headers["leveret-missing-nodes"], "rabbit@unreachable");
    expect(&fake, "DELETE", "/api/shovels/vhost/%2F/move/restart", None, 503).await;
    place(&fake, [shovel("move", LinkState::Running)]);
    assert_eq!(fake.get("/api/shovels?columns=state").await, json!([{"state": "running"}]));

    let moving = link(LinkKind::FederatedQueue, "q", LinkState::Running);
    fake.links.elsewhere.lock().unwrap().push(moving.id);
    let rows = fake.get("/api/federation-links?columns=queue,status,uri").await;
    assert_eq!(rows, json!([{"queue": "q", "status": "starting", "uri": ""}]));
}

#[tokio::test]
async fn restart_reaches_the_node_of_the_link() {
    let (fake, peer) = two_nodes();
    place(&fake, [shovel("here", LinkState::Running)]);
    let stopped = shovel("old", LinkState::Stopped("run start_shovel".into()));
    let queue = link(LinkKind::FederatedQueue, "q", LinkState::Running);
    place(&peer, [shovel("there", LinkState::Running), stopped, queue]);
    let id = fake.get("/api/federation-links").await[0]["id"].as_str().unwrap().to_owned();
    expect(&fake, "PUT", "/api/vhosts/other", None, 201).await;
    for (path, status) in [
        ("shovels/vhost/%2F/here", 204),
        ("shovels/vhost/%2F/there", 204),
        ("shovels/vhost/%2F/q", 404),
        ("federation-links/vhost/%2F/ID/rabbit@test", 204),
        ("federation-links/vhost/%2F/ID/rabbit@none", 404),
        ("federation-links/vhost/other/ID/rabbit@test", 404),
        ("federation-links/vhost/%2F/0/rabbit@test", 404),
    ] {
        let path = format!("/api/{}/restart", path.replace("ID", &id));
        expect(&fake, "DELETE", &path, None, status).await;
    }
    let refusal = expect(&fake, "DELETE", "/api/shovels/vhost/%2F/old/restart", None, 400).await;
    assert_eq!(refusal["reason"], "the link is stopped: run start_shovel");
    assert_eq!(restarted(&fake), ["here"]);
    assert_eq!(restarted(&peer), ["there", "q"]);
}

#[tokio::test]
async fn static_shovel_is_restarted_on_every_node_and_cannot_be_deleted() {
    let (fake, peer) = two_nodes();
    let fixed = |name| link(LinkKind::StaticShovel, name, LinkState::Failed("refused".into()));
    place(&fake, [fixed("both")]);
    place(&peer, [fixed("both"), fixed("there")]);
    for node in [&fake, &peer] {
        add_user(node, "pol", "policymaker").await;
        permit(node, "pol", ".*").await;
    }
    for name in ["both", "there"] {
        let path = format!("/api/shovels/vhost/%2F/{name}");
        let refusal = expect(&fake, "DELETE", &path, None, 400).await;
        assert!(refusal["reason"].as_str().unwrap().contains("is static"), "{refusal}");
        let path = format!("{path}/restart");
        assert_eq!(fake.call_as("pol:pw", "DELETE", &path, None).await.status.as_u16(), 404);
        expect(&fake, "DELETE", &path, None, 204).await;
    }
    assert_eq!(restarted(&fake), ["both"]);
    assert_eq!(restarted(&peer), ["both", "there"]);
    expect(&fake, "DELETE", "/api/shovels/vhost/%2F/none", None, 204).await;
    define_shovel(&fake, "both", Value::Null).await;
    expect(&fake, "DELETE", "/api/shovels/vhost/%2F/both", None, 204).await;
}

#[tokio::test]
async fn restart_of_a_static_shovel_fails_if_a_peer_does_not_carry_it_out() {
    let clusters: [(Arc<dyn FakeCluster>, u16); 3] = [
        (Arc::new(SilentPeer), 503),
        (Arc::new(FailingPeer(500)), 503),
        (Arc::new(FailingPeer(400)), 400),
    ];
    for (cluster, status) in clusters {
        let fake = Fake::new();
        *fake.cluster.lock().unwrap() = cluster;
        place(&fake, [link(LinkKind::StaticShovel, "both", LinkState::Running)]);
        for name in ["both", "there"] {
            let path = format!("/api/shovels/vhost/%2F/{name}/restart");
            assert_eq!(fake.call("DELETE", &path, None).await.status, status, "{name}");
        }
        assert_eq!(restarted(&fake), ["both"]);
    }
}

#[tokio::test]
async fn node_lists_the_plugins_of_links() {
    let node = &Fake::new().get("/api/nodes").await[0];
    let has = |list: &str, is_it: &dyn Fn(&Value) -> bool| {
        node[list].as_array().unwrap().iter().filter(|entry| is_it(entry)).count() == 1
    };
    for name in ["rabbitmq_shovel", "rabbitmq_shovel_management", "rabbitmq_federation"] {
        assert!(has("enabled_plugins", &|plugin| plugin == name), "{name}");
        assert!(has("applications", &|application| application["name"] == name), "{name}");
    }
    assert!(has("exchange_types", &|kind| kind["name"] == "x-federation-upstream"));
    assert!(has("exchange_types", &|kind| kind["internal_purpose"] == "federation"));
}

#[track_caller]
fn assert_lines(text: &str, lines: &[&str]) {
    for line in lines {
        assert!(text.lines().any(|found| found == *line), "{line}\n{text}");
    }
}

#[tokio::test]
async fn metrics_count_links_by_state_and_list_each_link() {
    let fake = Fake::new();
    let queue = link(LinkKind::FederatedQueue, "q", LinkState::Failed("refused".into()));
    place(&fake, in_every_state(LinkKind::DynamicShovel).into_iter().chain([queue]));
    *fake.links.totals.lock().unwrap() = LinkCounts {
        forwarded: 30,
        forwarded_bytes: 300,
        pending: 18,
        refused: 12,
        failures: 6,
        remaining: None,
    };
    assert_lines(
        &fake.scrape("/metrics").await,
        &[
            r#"leveret_links{kind="dynamic_shovel",state="blocked"} 1"#,
            r#"leveret_links{kind="federated_queue",state="running"} 0"#,
            "leveret_link_forwarded_messages_total 30",
            "leveret_link_forwarded_bytes_total 300",
            "leveret_link_pending_messages 18",
            "leveret_link_refused_messages_total 12",
            "leveret_link_failures_total 6",
            r#"rabbitmq_shovel_dynamic{status="running"} 2"#,
            r#"rabbitmq_shovel_dynamic{status="terminated"} 2"#,
            r#"rabbitmq_shovel_static{status="running"} 0"#,
            r#"rabbitmq_federation_links{status="error"} 1"#,
        ],
    );
    let q = r#"kind="federated_queue",vhost="/",name="q",upstream="up",upstream_resource="there""#;
    let state = format!("leveret_links{{{q},state=\"failed\"}} 1");
    let pending = format!("leveret_link_pending_messages{{{q}}} 3");
    for path in ["/metrics/per-object", "/metrics/detailed?family=link_metrics&vhost=/"] {
        assert_lines(&fake.scrape(path).await, &[&state, &pending]);
    }
    for query in ["family=link_metrics&vhost=other", "family=queue_metrics"] {
        assert!(!fake.scrape(&format!("/metrics/detailed?{query}")).await.contains(q));
    }
}

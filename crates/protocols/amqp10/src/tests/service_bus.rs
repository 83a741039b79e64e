//! Tests of the dialect of Service Bus.

mod access;
mod fan_out;
mod links;
mod locks;
mod messages;
mod schedules;
mod sources;
mod transactions;

use std::sync::Arc;

use leveret_amqp10::{BATCH_FORMAT, Begin, Detach, MapBuf, Source, put_value};
use leveret_frontend::connection::LoginCredentials;
use leveret_frontend::contract::{Broker as _, Event};
use leveret_frontend::{ConnectionSettings, Peer};
use leveret_model::limits::LOOKUP_NUMBERS_MAX;
use leveret_service_bus::{Description, EntityPlan, Planner, SasKey, SasKeys};

use super::*;
use crate::limits::{
    ANONYMOUS_BYTES_MAX, ANONYMOUS_FRAMES_MAX, REQUESTS_MAX, RESPONDER_REQUEST_BYTES_MAX,
    RULES_PAGE_MAX, SESSION_WAIT_MS_DEFAULT, SESSION_WAIT_MS_MAX, TOKEN_BYTES_MAX, TOKENS_MAX,
    UNLOCKED_KEPT_MAX, UNSENT_REPLY_BYTES_MAX,
};
use crate::testing::{ID, login};

/// The handle of the link from the queue `q`.
const FROM_QUEUE: u32 = 1;

/// The handles of the links for requests. Their responses have the next handle.
const CBS: u32 = 2;
const MANAGEMENT: u32 = 4;

const START_S: u64 = 1_700_000_000;
const HOUR_S: u64 = 3600;
const LOCK_MS: u64 = 5000;
const UNAUTHORIZED: &str = "401 amqp:unauthorized-access";
const REFUSED: [&str; 2] = ["refusal", "detach amqp:unauthorized-access"];

const NOT_FOUND: &str = "404 com.microsoft:message-not-found";

fn key(user: &str) -> SasKey {
    SasKey::new(user, "secret", user, "/")
}

fn token(key: &SasKey, path: &str, valid_s: u64) -> String {
    key.sign(&format!("sb://host/{path}"), START_S + valid_s)
}

fn with_keys() -> Settings {
    let keys = SasKeys::new(vec![key("guest"), key("other")]);
    Settings { service_bus: Some(Arc::new(keys)), ..Settings::default() }
}

fn create(world: &mut World, plan: impl FnOnce(Planner<'_>) -> EntityPlan) {
    let user: Arc<str> = "guest".into();
    let plan = plan(Planner { vhost: world.node.topology().vhost("/").unwrap(), user: &user });
    for command in &plan.commands {
        if let Some(basic) = command.basic() {
            world.node.apply(basic).unwrap();
        } else {
            world.node.change_topology(command);
        }
    }
}

/// Returns a world with the queue `q`, and a client that has asked for an anonymous session.
fn anonymous(settings: Settings) -> World {
    let peer = Peer { loopback: true, ..Peer::default() };
    let config = ConnectionSettings { heartbeat: 0, ..ConnectionSettings::default() };
    let mut world = World::new(settings, config, peer);
    let description = Description { lock_duration_ms: LOCK_MS, ..Description::default() };
    create(&mut world, |it| it.create_queue("q", &description).unwrap());
    world.send(login("ANONYMOUS", b"", &Open::default()));
    world.put(Begin { incoming_window: WIDE, ..Begin::default() });
    world
}

fn attach_pair(world: &mut World, handle: u32, address: &str) {
    world.attach(&sender(handle, Some(address)));
    world.attach(&receiver(handle + 1, address));
    world.put(credit(handle + 1, WIDE));
}

/// Returns a world whose client has sent four frames since `open`, and no token.
fn without_token() -> World {
    let mut world = anonymous(with_keys());
    attach_pair(&mut world, CBS, "$cbs");
    world
}

/// Returns a world with a token for everything. Its response was the delivery 0.
fn with_token() -> World {
    let mut world = without_token();
    assert_eq!(put_token(&mut world, &token(&key("guest"), "", HOUR_S), "q"), ["202"]);
    world
}

/// Returns a world whose client has locked `n` messages of `q`, and has not read their frames.
fn with_locks(n: u32) -> World {
    let mut world = with_token();
    world.attach(&sender(TO_QUEUE, Some("q")));
    world.publish((0..n).map(|_| "a"));
    world.attach(&receiver(FROM_QUEUE, "q"));
    world.put(credit(FROM_QUEUE, n));
    assert_eq!(counts(&world), (0, u64::from(n)));
    world
}

fn counts(world: &World) -> (u64, u64) {
    let (_, ready, locked) = world.node.contents().into_iter().find(|it| it.0 == "q").unwrap();
    (ready, locked)
}

fn send_settled(world: &mut World, handle: u32, payload: &[u8]) {
    let mut parts = payload.chunks(100_000).peekable();
    while let Some(part) = parts.next() {
        let more = parts.peek().is_some();
        world.transfer(Transfer { settled: Some(true), more, ..transfer(handle, 0) }, part);
    }
}

fn ask(world: &mut World, handle: u32, fields: &[(&str, &str)], body: Value<'_>) {
    let mut bytes = Vec::new();
    let fields = MapBuf::new(|map| fields.iter().for_each(|(k, v)| map.string_entry(k, *v)));
    Head { application_properties: fields.view(), ..Head::default() }.encode(&mut bytes);
    put_value(&mut bytes, |out| out.value(body));
    send_settled(world, handle, &bytes);
}

fn put_token(world: &mut World, token: &str, audience: &str) -> Vec<String> {
    ask(world, CBS, &[("operation", "put-token"), ("name", audience)], Value::String(token));
    answers(world)
}

fn manage(world: &mut World, operation: &str, body: &MapBuf) {
    let operation = format!("com.microsoft:{operation}");
    ask(world, MANAGEMENT, &[("operation", operation.as_str())], Value::Map(body.view()));
}

fn complete(world: &mut World, tokens: &[[u8; 16]]) -> Vec<String> {
    let body = MapBuf::new(|map| {
        map.string_entry("disposition-status", "completed");
        map.string("lock-tokens");
        map.array(|array| tokens.iter().for_each(|token| array.uuid(*token)));
    });
    manage(world, "update-disposition", &body);
    answers(world)
}

/// Returns what `read` finds in the body of a response.
fn in_response<T>(
    world: &mut World,
    key: &str,
    read: impl Fn(Value<'_>) -> Option<T>,
) -> Option<T> {
    let frames = world.take_frames();
    frames.iter().find_map(|(_, frame)| read(message_in(frame)?.body.value()?.as_map()?.get(key)?))
}

/// Returns a request to schedule a message with this id for a minute after the start.
fn scheduling(message_id: &str) -> MapBuf {
    let due = Value::Timestamp((START_S as i64 + 60) * 1000);
    let annotations = MapBuf::new(|map| map.entry("x-opt-scheduled-enqueue-time", due));
    let mut head = Head { annotations: annotations.view(), ..Head::default() };
    head.properties.message_id = Value::String(message_id);
    let scheduled = message(&head, b"s");
    let entry = MapBuf::new(|map| map.string_entry("message", Value::Binary(&scheduled)));
    MapBuf::new(|map| {
        map.string("messages");
        map.list(|list| list.value(entry.view()));
    })
}

fn first_number(world: &mut World) -> i64 {
    in_response(world, "sequence-numbers", |numbers| numbers.as_items()?.next()?.as_i64()).unwrap()
}

fn naming(numbers: &[i64]) -> MapBuf {
    MapBuf::new(|map| {
        map.string("sequence-numbers");
        map.array(|array| numbers.iter().for_each(|number| array.long(*number)));
    })
}

fn message_in(frame: &[u8]) -> Option<Message<'_>> {
    match Performative::decode(frame).ok()? {
        (Performative::Transfer(_), payload) => Message::decode(payload).ok(),
        _ => None,
    }
}

/// Takes the received frames but flows. A response is its status and its condition.
fn answers(world: &mut World) -> Vec<String> {
    let status = |frame: &[u8]| {
        let fields = message_in(frame)?.head.application_properties;
        let code = fields.get("status-code").or_else(|| fields.get("statusCode"))?.as_i64()?;
        let condition = fields.get("error-condition").or_else(|| fields.get("errorCondition"));
        let condition = condition.and_then(Value::as_text).unwrap_or_default();
        Some(format!("{code} {condition}").trim_end().to_owned())
    };
    let frames = world.take_frames().into_iter();
    let lines = frames.map(|(kind, body)| status(&body).unwrap_or_else(|| summary(kind, &body)));
    lines.filter(|line| !line.starts_with("credit")).collect()
}

#[test]
fn connection_without_a_token_has_no_rights_and_is_closed() {
    let mut world = without_token();
    for attach in [sender(0, Some("q")), receiver(1, "q"), sender(4, Some("q/$management"))] {
        world.put(attach);
        assert_eq!(answers(&mut world), REFUSED);
    }
    world.pass(ConnectionSettings::default().handshake_timeout_ms);
    assert_eq!(answers(&mut world), ["close amqp:unauthorized-access"]);
}

#[test]
fn response_to_a_malformed_request_has_its_id() {
    let mut world = with_token();
    let properties = Properties { message_id: Value::String("r1"), ..Properties::default() };
    let whole = message(&Head { properties, ..Head::default() }, b"body");
    send_settled(&mut world, CBS, &whole[..whole.len() - 1]);
    let frames = world.take_frames();
    let response = frames.iter().find_map(|(_, frame)| message_in(frame)).unwrap();
    assert_eq!(response.head.properties.correlation_id, Value::String("r1"));
    assert!(response.head.application_properties.get("error-condition").is_some());
}

#[test]
fn invalid_tokens_give_no_rights() {
    let (mut world, long) = (without_token(), "a".repeat(TOKEN_BYTES_MAX));
    for (token, audience) in [
        ("text".to_owned(), "q"),
        (token(&SasKey::new("guest", "wrong", "guest", "/"), "q", HOUR_S), "q"),
        (token(&key("guest"), "q", 0), "q"),
        (token(&key("guest"), "other", HOUR_S), "q"),
        (token(&key("guest"), &long, HOUR_S), long.as_str()),
    ] {
        assert_eq!(put_token(&mut world, &token, audience), [UNAUTHORIZED]);
    }
    world.put(sender(TO_QUEUE, Some("q")));
    assert_eq!(answers(&mut world), REFUSED);
}

#[test]
fn token_covers_whole_segments_in_any_case() {
    let mut world = without_token();
    assert_eq!(put_token(&mut world, &token(&key("guest"), "Q", HOUR_S), "q"), ["202"]);
    for (handle, address) in (10..).zip(["q", "amqps://host:5672/Q/$DeadLetterQueue"]) {
        world.put(receiver(handle, address));
        assert_eq!(answers(&mut world), ["attach"]);
    }
    world.put(receiver(FROM_QUEUE, "q2"));
    assert_eq!(answers(&mut world), REFUSED);
}

#[test]
fn link_is_detached_when_its_last_token_expires() {
    let mut world = without_token();
    put_token(&mut world, &token(&key("guest"), "q", 5), "q");
    world.attach(&receiver(FROM_QUEUE, "q"));
    assert_eq!(put_token(&mut world, &token(&key("guest"), "q", 8), "q"), ["202"]);
    world.pass(7999);
    assert!(answers(&mut world).is_empty());
    world.pass(1);
    assert_eq!(answers(&mut world), ["detach amqp:unauthorized-access"]);
}

#[test]
fn key_of_a_second_user_is_refused() {
    let other = token(&key("other"), "q", HOUR_S);
    assert_eq!(put_token(&mut with_token(), &other, "q"), [UNAUTHORIZED]);
}

#[test]
fn token_of_a_missing_user_closes_the_connection() {
    let other = token(&key("other"), "q", HOUR_S);
    let answers = put_token(&mut without_token(), &other, "q");
    assert_eq!(answers, [UNAUTHORIZED, "close amqp:unauthorized-access"]);
}

#[test]
fn anonymous_login_does_not_depend_on_service_bus() {
    let guest = Some(LoginCredentials::new("guest", b"guest"));
    for (settings, last) in [
        (Settings { anonymous_login: guest.clone(), ..with_keys() }, "attach"),
        (Settings { anonymous_login: guest, ..Settings::default() }, "attach"),
        (with_keys(), "close amqp:unauthorized-access"),
        (Settings::default(), "outcome 1"),
    ] {
        let mut world = anonymous(settings);
        world.put(sender(TO_QUEUE, Some("/queues/q")));
        assert_eq!(answers(&mut world).last().unwrap(), last);
    }
}

#[test]
fn batch_with_an_invalid_message_is_refused_whole() {
    let (mut world, valid) = (with_token(), message(&Head::default(), b"a"));
    world.attach(&sender(TO_QUEUE, Some("q")));
    let cut = &valid[..valid.len() - 1];
    for (id, second, answer, n) in [(0, cut, "0..=0 rejected", 0), (1, &valid[..], "1..=1 acc", 2)]
    {
        let mut batch = Vec::new();
        put_data(&mut batch, &valid);
        put_data(&mut batch, second);
        let message_format = Some(BATCH_FORMAT);
        world.transfer(Transfer { message_format, ..transfer(TO_QUEUE, id) }, &batch);
        assert!(answers(&mut world).concat().starts_with(answer));
        assert_eq!(counts(&world), (n, 0));
    }
}

#[test]
fn settlement_after_the_lock_fails_and_keeps_the_message() {
    let mut world = with_locks(2);
    world.put(Disposition { settled: false, ..outcome(1, DeliveryState::Accepted) });
    assert_eq!(answers(&mut world), ["a", "a", "1..=1 accepted"]);
    world.pass(2 * LOCK_MS);
    world.put(Disposition { settled: false, ..outcome(2, DeliveryState::Accepted) });
    assert_eq!(answers(&mut world), ["2..=2 rejected com.microsoft:message-lock-lost"]);
    assert_eq!(counts(&world), (1, 0));
}

#[test]
fn lock_outlives_its_link_until_it_is_settled_or_expires() {
    let (mut world, mut tokens) = (with_locks(2), Vec::<[u8; 16]>::new());
    for (_, frame) in world.take_frames() {
        let token = message_in(&frame).map(|it| it.head.delivery_annotations);
        tokens.extend(token.and_then(|it| it.get("x-opt-lock-token")?.as_uuid()));
    }
    world.put(Detach { handle: FROM_QUEUE, ..Detach::default() });
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    assert_eq!(complete(&mut world, &tokens[..1]), ["200"]);
    assert_eq!(counts(&world), (0, 1));
    world.pass(2 * LOCK_MS);
    assert_eq!(complete(&mut world, &tokens[1..]), ["410 com.microsoft:message-lock-lost"]);
    assert_eq!(counts(&world), (1, 0));
}

#[test]
fn alarm_closes_the_window_only_of_a_session_that_sends() {
    let mut world = with_token();
    world.attach(&receiver(FROM_QUEUE, "q"));
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    assert!(answers(&mut world).is_empty());
    world.put(sender(TO_QUEUE, Some("q")));
    assert_eq!(answers(&mut world), ["attach"], "a link without credit cannot send");
    world.node.post(ID, Event::Alarm(None));
    world.send([]);
    world.node.post(ID, Event::Alarm(Some("low on memory".into())));
    world.send([]);
    assert_eq!(answers(&mut world), ["window 0"]);
}

#[test]
fn input_before_the_login_is_limited() {
    let (mut world, closed) = (without_token(), ["close amqp:resource-limit-exceeded"]);
    (4..ANONYMOUS_FRAMES_MAX).for_each(|_| world.put(window(WIDE)));
    assert!(answers(&mut world).is_empty());
    world.put(window(WIDE));
    assert_eq!(answers(&mut world), closed);
    assert_eq!(put_token(&mut without_token(), &"a".repeat(ANONYMOUS_BYTES_MAX), "q"), closed);
}

#[test]
fn tokens_at_the_limit_can_only_be_renewed() {
    let (mut world, key) = (without_token(), key("guest"));
    let mut put = |n: usize| {
        let path = n.to_string();
        put_token(&mut world, &token(&key, &path, HOUR_S), &path)
    };
    (0..TOKENS_MAX).for_each(|n| assert_eq!(put(n), ["202"]));
    assert_eq!(put(TOKENS_MAX), ["403 amqp:resource-limit-exceeded"]);
    assert_eq!(put(0), ["202"]);
}

#[test]
fn request_has_a_limited_size_and_number_of_locks() {
    let mut world = with_token();
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    let tokens = vec![[1_u8; 16]; LOOKUP_NUMBERS_MAX + 1];
    assert_eq!(complete(&mut world, &tokens[1..]), ["410 com.microsoft:message-lock-lost"]);
    assert_eq!(complete(&mut world, &tokens), ["400 com.microsoft:argument-error"]);
    send_settled(&mut world, MANAGEMENT, &vec![0; RESPONDER_REQUEST_BYTES_MAX + 1]);
    assert_eq!(answers(&mut world), ["detach amqp:link:message-size-exceeded"]);
}

#[test]
fn unsent_responses_at_the_limit_detach_the_link_of_a_request() {
    // A response repeats the id of its request.
    let (mut world, id) = (with_token(), vec![0_u8; 2_000_000]);
    let properties = Properties { message_id: Value::Binary(&id), ..Properties::default() };
    let request = message(&Head { properties, ..Head::default() }, b"");
    world.attach(&receiver(MANAGEMENT + 1, "q/$management"));
    let mut send = |n: u32| {
        let handle = 10 + n / REQUESTS_MAX;
        if n.is_multiple_of(REQUESTS_MAX) {
            world.attach(&sender(handle, Some("q/$management")));
        }
        send_settled(&mut world, handle, &request);
        answers(&mut world)
    };
    let n_fitting = UNSENT_REPLY_BYTES_MAX.div_ceil(id.len()) as u32;
    (0..n_fitting).for_each(|n| assert!(send(n).is_empty()));
    assert_eq!(send(n_fitting), ["detach amqp:resource-limit-exceeded"]);
    world.put(Detach { handle: MANAGEMENT + 1, ..Detach::default() });
    attach_pair(&mut world, MANAGEMENT, "q/$management");
    assert_eq!(complete(&mut world, &[]), ["200"], "the responses have ended with their link");
}

#[test]
fn wait_for_a_session_has_a_default_and_a_limit() {
    for (asked, wait_ms) in [(0, SESSION_WAIT_MS_DEFAULT), (u32::MAX, SESSION_WAIT_MS_MAX)] {
        let mut world = with_token();
        let description = Description { requires_session: true, ..Description::default() };
        create(&mut world, |it| it.create_queue("s", &description).unwrap());
        let filter = MapBuf::new(|map| map.entry("com.microsoft:session-filter", Value::Null));
        let properties = MapBuf::new(|map| map.entry("com.microsoft:timeout", asked));
        let source =
            Some(Source { address: Some("s"), filter: filter.view(), ..Source::default() });
        world.put(Attach { source, properties: properties.view(), ..receiver(FROM_QUEUE, "") });
        world.pass(wait_ms - 1);
        assert!(answers(&mut world).is_empty());
        world.pass(1);
        assert_eq!(answers(&mut world), ["refusal", "detach com.microsoft:timeout"]);
    }
}

#[test]
fn rules_come_in_pages() {
    let mut world = with_token();
    create(&mut world, |it| it.create_topic("t", &Description::default()).unwrap());
    let declare = QueueDeclare {
        vhost: "/".into(),
        name: "t/Subscriptions/s".into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: Table::new(),
        user: "guest".into(),
        id: None,
    };
    world.node.apply(&Command::DeclareQueue(declare)).unwrap();
    attach_pair(&mut world, MANAGEMENT, "t/Subscriptions/s/$management");
    let filter = MapBuf::new(|map| map.string_entry("expression", "a = 1"));
    let rule = MapBuf::new(|map| map.string_entry("sql-filter", filter.view()));
    for n in 0..=RULES_PAGE_MAX {
        let body = MapBuf::new(|map| {
            map.string_entry("rule-name", format!("r{n}").as_str());
            map.string_entry("rule-description", rule.view());
        });
        manage(&mut world, "add-rule", &body);
        assert_eq!(answers(&mut world), ["200"]);
    }
    for (skip, n_listed) in [(0, RULES_PAGE_MAX), (RULES_PAGE_MAX as u32, 1)] {
        let page = MapBuf::new(|map| {
            map.string_entry("skip", skip);
            map.string_entry("top", WIDE);
        });
        manage(&mut world, "enumerate-rules", &page);
        let frames = world.take_frames();
        let body = frames.iter().find_map(|(_, frame)| message_in(frame)?.body.value()?.as_map());
        let rules = body.unwrap().get("rules").and_then(Value::as_items).unwrap();
        assert_eq!(rules.count(), n_listed);
    }
    let beyond = MapBuf::new(|map| map.string_entry("skip", RULES_PAGE_MAX as u32 + 1));
    manage(&mut world, "enumerate-rules", &beyond);
    assert_eq!(answers(&mut world), ["204"]);
}

#[test]
fn lost_locks_are_forgotten_at_the_limit() {
    let max = UNLOCKED_KEPT_MAX;
    for (n_locks, n_kept) in [(max - 1, max - 1), (max, 0)] {
        let mut world = with_locks(n_locks as u32);
        world.pass(2 * LOCK_MS);
        assert_eq!(counts(&world), (n_locks, 0));
        assert_eq!(world.connection.sessions()[0].n_unsettled, n_kept);
    }
}

#[test]
fn wrong_key_counts_as_a_failed_login_and_a_lockout_refuses_the_right_one() {
    let mut world = without_token();
    let wrong = token(&SasKey::new("guest", "wrong", "guest", "/"), "", HOUR_S);
    assert_eq!(put_token(&mut world, &wrong, "q"), [UNAUTHORIZED]);
    assert_eq!(world.node.n_invalid_signatures.get(), 1);
    world.node.is_locked_out = true;
    assert_eq!(put_token(&mut world, &token(&key("guest"), "", HOUR_S), "q"), [UNAUTHORIZED]);
}

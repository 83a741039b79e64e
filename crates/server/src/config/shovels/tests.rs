//! Tests static shovels from the TOML file and from `advanced.config`.

use super::*;
use crate::config::load::{Validated, check_parts};
use leveret_config::testing::Tree;

const SHOVEL: &str = "[shovels.out]\nsrc-uri = 'amqp://'\nsrc-queue = 'q'\n\
                      dest-uri = ['amqps://me:secret@there?password=secret']\n";

fn config(more: &str) -> Config {
    toml::from_str(&format!("{SHOVEL}{more}")).unwrap()
}

#[test]
fn invalid_shovel_is_refused_by_name() {
    for (more, expected) in [
        ("dest_uri = 'amqp://me:secret@there'", "Unrecognised terms"),
        ("ack-mode = 'maybe'", "ack-mode should be one of"),
        ("src-declarations = 1", "src-declarations: expected a list"),
        ("src-declarations = [{ method = 'basic.get' }]", "expected one of queue.declare"),
        ("dest-declarations = [{ method = 'queue.bind', key = 'k' }]", "has no field 'key'"),
        ("src-declarations = [{ method = 'queue.declare', durable = 1 }]", "must be true or false"),
    ] {
        let error = validate(&config(more)).unwrap_err().to_string();
        assert!(error.starts_with("shovels: 'out': ") && error.contains(expected), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
}

#[test]
fn dumps_have_no_credentials() {
    let config = config("");
    validate(&config).unwrap();
    assert!(static_shovels(&config)["out"].declarations.is_none());
    for dump in [
        format!("{:?}", config.shovels),
        toml::to_string(&config.without_secrets().shovels).unwrap(),
    ] {
        assert!(dump.contains("amqps://there") && !dump.contains("secret"), "{dump}");
    }
}

const DECLARATIONS: &str = r#"{declarations, ['queue.declare',
    {'exchange.declare', [{exchange, <<"x">>}, {type, <<"fanout">>}, durable, nowait,
                          {arguments, [{<<"alternate-exchange">>, longstr, <<"y">>}]}]},
    {'queue.bind', [{exchange, <<"x">>}, {queue, <<>>}]}]}"#;

const PUBLISHING: &str = r#"{publish_properties, [{delivery_mode, 2}]}, {add_forward_headers, true},
    {publish_fields, [{exchange, <<"out">>}, {routing_key, <<"k">>}]}"#;

fn load(shovel: &str) -> Result<Validated, String> {
    let text = format!("[{{rabbitmq_shovel, [\n{{shovels, [{{first, [{shovel}]}}]}}]}}].");
    Tree::with(&[("etc/rabbitmq/advanced.config", &text)]).validate_with(check_parts, None, &[])
}

#[test]
fn current_and_legacy_syntax_give_the_same_shovel() {
    let current = load(&format!(
        r#"{{source, [{{protocol, amqp091}}, {{uris, ["amqp://"]}}, {DECLARATIONS},
                      {{queue, <<>>}}, {{prefetch_count, 10}}]}},
           {{destination, [{{uris, ["amqp://a", "amqp://b"]}}, {PUBLISHING}]}},
           {{ack_mode, on_publish}}, {{reconnect_delay, 2.5}}"#
    ));
    let legacy = load(&format!(
        r#"{{sources, [{{brokers, ["amqp://"]}}, {DECLARATIONS}]}},
           {{destinations, [{{brokers, ["amqp://a", "amqp://b"]}}]}}, {PUBLISHING},
           {{queue, <<>>}}, {{prefetch_count, 10}}, {{ack_mode, on_publish}},
           {{reconnect_delay, 2.5}}, {{colour, red}}"#
    ));
    let (current, legacy) = (current.unwrap(), legacy.unwrap());
    assert_eq!(current.config.shovels, legacy.config.shovels);
    assert!(legacy.warnings.concat().contains("rabbitmq_shovel.shovels.first.colour"));
    let shovel = static_shovels(&current.config).remove("first").unwrap();
    for (key, value) in [("ack-mode", "on-publish"), ("dest-exchange", "out"), ("src-queue", "")] {
        assert_eq!(shovel.value.get(key), Some(&value.into()));
    }
    let (source, destination) = shovel.declarations.unwrap();
    assert!(matches!(&source[1], Request::DeclareExchange { durable: true, arguments, .. }
        if arguments.contains_key("alternate-exchange")));
    let binding = Binding { source: "x".to_owned(), ..Binding::default() };
    assert_eq!((&source[2], destination), (&Request::BindQueue(binding), vec![]));
}

#[test]
fn purge_and_qos_are_accepted_and_a_misplaced_key_has_its_path() {
    let loaded = load(
        r#"{source, [{uris, ["amqp://"]}, {queue, <<"q">>}, {ack_mode, no_ack},
                     {declarations, [{'basic.qos', [{prefetch_count, 5}]},
                                     {'queue.purge', [{queue, <<"q">>}]}]}]},
           {destination, [{uris, ["amqp://"]}]}"#,
    );
    let loaded = loaded.unwrap();
    assert!(loaded.warnings.concat().contains("rabbitmq_shovel.shovels.first.source.ack_mode"));
    let (source, _) = static_shovels(&loaded.config)["first"].declarations.clone().unwrap();
    assert_eq!(source, [Request::PurgeQueue { name: "q".to_owned() }]);
}

#[test]
fn amqp_1_keys_are_converted() {
    let loaded = load(
        r#"{source, [{protocol, amqp10}, {uris, ["amqp://a"]}, {source_address, <<"q">>},
                     {prefetch_count, 7}]},
           {destination, [{protocol, amqp10}, {uris, ["amqp://b"]}, {target_address, <<"r">>},
                          {properties, [{subject, <<"s">>}]}, {add_forward_headers, true},
                          {application_properties, [{<<"k">>, 1}]}]}"#,
    );
    let shovel = static_shovels(&loaded.unwrap().config).remove("first").unwrap();
    assert_eq!(shovel.value.get("src-prefetch-count"), Some(&7.into()));
    assert_eq!(shovel.value.get("dest-properties").unwrap().get("subject"), Some(&"s".into()));
    assert!(Definition::StaticShovel(shovel).build_at(None).is_ok());
}

#[test]
fn amqp_1_shovel_does_not_stop_the_start() {
    let shovel = r#"{source, [{protocol, amqp10}, {uris, ["amqp://a"]}, {source_address, <<"q">>}]},
                    {destination, [{uris, ["amqp://"]}]}"#;
    assert_eq!(static_shovels(&load(shovel).unwrap().config).len(), 1);
}

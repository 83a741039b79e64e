//! Tests of option parsing and validation.

use clap::Parser;

use super::*;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    args: PerfArgs,
}

fn args(line: &str) -> PerfArgs {
    Cli::try_parse_from(std::iter::once("perf").chain(line.split_whitespace())).unwrap().args
}

fn plan(line: &str) -> RunPlan {
    RunPlan::new(&args(line)).unwrap()
}

fn error_of(line: &str) -> String {
    match Cli::try_parse_from(std::iter::once("perf").chain(line.split_whitespace())) {
        Err(error) => error.to_string(),
        Ok(cli) => RunPlan::new(&cli.args).unwrap_err().to_string(),
    }
}

#[test]
fn defaults_are_one_producer_queue_and_consumer_for_ten_seconds() {
    let plan = plan("");
    assert_eq!((plan.producers, plan.consumers, plan.queues.len()), (1, 1, 1));
    assert_eq!((plan.size, plan.confirms, plan.ack_every, plan.prefetch), (16, 0, 0, 0));
    assert_eq!((plan.duration, plan.warmup), (Some(Duration::from_secs(10)), Duration::ZERO));
    assert_eq!((plan.exchange.as_str(), plan.exchange_type, plan.rate), ("", None, None));
}

#[test]
fn groups_add_the_queue_argument_unless_ungrouped() {
    let argument = ("x-message-group-header".to_owned(), ArgValue::Text("group".to_owned()));
    assert_eq!(plan("--groups 10").queue_args, [argument]);
    let baseline = plan("--groups 10 --ungrouped");
    assert_eq!((baseline.groups, baseline.queue_args), (Some(10), Vec::new()));
    assert!(error_of("--ungrouped").contains("--groups"));
    assert!(error_of("--groups 10 --ack-every 2").contains("a group waits for each ack"));
    assert!(error_of("--groups 10 --pattern rpc").contains("needs --pattern pipeline"));
    assert!(error_of("--groups 2000 --size 1M").contains("too large"));
}

#[test]
fn amqp_1_refuses_the_options_that_it_cannot_honour() {
    assert_eq!(plan("--protocol amqp10 --fanout 2 --confirms 9").protocol, Protocol::Amqp10);
    for option in
        ["--pattern get", "--rate 1", "--topic-keys 1", "--groups 1", "--idle-connections 1"]
    {
        let (error, name) = (error_of(&format!("--protocol amqp10 {option}")), &option[..6]);
        assert!(error.contains(name) && error.ends_with("needs --protocol amqp091"), "{error}");
    }
}

#[test]
fn parses_durations() {
    for (text, ms) in
        [("500ms", 500), ("10s", 10_000), ("2m", 120_000), ("1h", 3_600_000), ("1.5s", 1_500)]
    {
        assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for text in ["", "10", "s", "-1s", "1d", "1e999s"] {
        assert!(parse_duration(text).is_err(), "{text}");
    }
}

#[test]
fn parses_sizes() {
    for (text, bytes) in [("0", 0), ("16", 16), ("1k", 1_024), ("16KiB", 16_384), ("2M", 2_097_152)]
    {
        assert_eq!(parse_size(text), Ok(bytes), "{text}");
    }
    for text in ["", "k", "-1", "1g", "513M", "99999999999999999999"] {
        assert!(parse_size(text).is_err(), "{text}");
    }
}

#[test]
fn queue_arguments_have_types() {
    let plan = plan(
        "--queue-args x-max-priority=5,x-queue-type=quorum,x-single-active-consumer=true,x-neg=-1",
    );
    let expected = [
        ("x-max-priority", ArgValue::Int(5)),
        ("x-queue-type", ArgValue::Text("quorum".into())),
        ("x-single-active-consumer", ArgValue::Bool(true)),
        ("x-neg", ArgValue::Int(-1)),
    ];
    assert_eq!(plan.queue_args, expected.map(|(key, value)| (key.to_owned(), value)));
    assert!(error_of("--queue-args novalue").contains("'novalue' is not key=value"));
}

#[test]
fn multiple_queues_get_zero_padded_suffixes() {
    assert_eq!(plan("--queue orders").queues, ["orders"]);
    let plan = plan("--queue orders --queues 11");
    assert_eq!(
        (plan.queues.len(), plan.queues[0].as_str(), plan.queues[10].as_str()),
        (11, "orders-00", "orders-10")
    );
}

#[test]
fn clients_are_distributed_over_queues() {
    let few = plan("--queue q --queues 4 --producers 2 --consumers 3");
    assert_eq!(few.producer_routing_keys(0), ["q-0", "q-2"]);
    assert_eq!(few.producer_routing_keys(1), ["q-1", "q-3"]);
    let consumed: Vec<_> = (0..3).flat_map(|i| few.consumer_queues(i)).collect();
    assert_eq!(consumed.len(), 4);
    let many = plan("--queue q --queues 2 --consumers 5");
    assert_eq!(many.consumer_queues(4), ["q-0"]);
    assert_eq!(many.consumer_queues(1), ["q-1"]);
}

#[test]
fn fanout_implies_an_exchange_and_a_queue_count() {
    let plan = plan("--fanout 3 --queue q");
    assert_eq!(
        (plan.exchange.as_str(), plan.exchange_type.as_deref(), plan.queues.len()),
        ("q", Some("fanout"), 3)
    );
    assert_eq!(plan.deliveries_per_message(), 3);
    assert!(error_of("--fanout 3 --queues 2").contains("cannot be used with"));
}

#[test]
fn an_exchange_without_a_type_is_not_declared() {
    let plan = plan("--exchange amq.topic --routing-key a.b");
    assert_eq!((plan.exchange.as_str(), plan.exchange_type.as_deref()), ("amq.topic", None));
    assert_eq!(plan.producer_routing_keys(0), ["a.b"]);
}

#[test]
fn idle_connections_disable_the_default_clients() {
    let idle = plan("--idle-connections 5");
    assert_eq!((idle.producers, idle.consumers), (0, 0));
    assert_eq!(plan("--idle-connections 5 --producers 1").producers, 1);
}

#[test]
fn messages_replace_the_duration() {
    assert_eq!(plan("--messages 5").duration, None);
    assert_eq!(plan("--messages 5 --duration 1s").duration, Some(Duration::from_secs(1)));
}

#[test]
fn prefetch_is_large_enough_for_the_acks() {
    assert_eq!(plan("--ack-every 100").prefetch, 1_000);
    assert_eq!(plan("--ack-every 5000").prefetch, 5_000);
    assert!(error_of("--ack-every 100 --prefetch 50").contains("acks that never come"));
    assert_eq!(plan("--ack-every 100 --prefetch 0").prefetch, 0);
    assert!(error_of("--prefetch 50").contains("--ack-every"));
}

#[test]
fn invalid_options_are_rejected() {
    assert!(error_of("--producers 0 --consumers 0").contains("nothing to do"));
    assert!(error_of("--producers 10001").contains("at most 10000"));
    assert!(error_of("--confirms 70000").contains("65535"));
    assert!(error_of("--rate 0").contains("above 0"));
    assert!(error_of("--uri http://x").contains("amqp://"));
    assert!(error_of(&format!("--queue {}", "q".repeat(256))).contains("255 bytes"));
}

#[test]
fn patterns_and_prefill_choose_the_default_clients() {
    for (line, clients) in [
        ("--pattern rpc", (1, 1)),
        ("--pattern get", (1, 0)),
        ("--pattern churn --idle-connections 5", (1, 0)),
        ("--prefill 5", (0, 1)),
    ] {
        let plan = plan(line);
        assert_eq!((plan.producers, plan.consumers), clients, "{line}");
    }
}

#[test]
fn patterns_reject_the_options_that_they_cannot_honour() {
    for (line, expected) in [
        ("--pattern rpc --confirms 1", "need --pattern pipeline"),
        ("--pattern churn --rate 1", "need --pattern pipeline"),
        ("--pattern get -x 1 --prefill 1", "need --pattern pipeline"),
        ("--pattern rpc -x 0", "at least one producer"),
        ("--pattern rpc -y 0", "a consumer that replies"),
        ("--pattern rpc --ack-every 2", "0 or 1"),
        ("--pattern rpc --fanout 2", "reach one queue"),
        ("--pattern get -y 1", "with consumers"),
    ] {
        assert!(error_of(line).contains(expected), "{line}");
    }
}

#[test]
fn topic_keys_alternate_between_queues() {
    let plan = plan("--queue q --queues 2 --topic-keys 20");
    let keys = plan.producer_routing_keys(0);
    assert_eq!(keys[..3], ["q-0.0.00", "q-1.0.00", "q-0.1.01"]);
    assert_eq!((keys.len(), keys[39].as_str()), (40, "q-1.3.19"));
    assert_eq!(plan.binding_key_for("q-1"), "q-1.*.#");
    assert_eq!((plan.exchange_type.as_deref(), plan.deliveries_per_message()), (Some("topic"), 1));
    assert!(error_of("--topic-keys 1024 --size 1M").contains("1 GiB"));
    assert!(error_of(&format!("--topic-keys 1 --queue {}", "q".repeat(252))).contains("255 bytes"));
}

#[test]
fn tls_options_must_fit_the_uri() {
    assert!(error_of("--insecure").contains("need an amqps:// URI"));
    assert!(error_of("--uri amqps://h").contains("--tls-ca-cert-file or --insecure"));
    assert!(error_of("--uri amqps://h --tls-ca-cert-file missing.pem").contains("missing.pem"));
}

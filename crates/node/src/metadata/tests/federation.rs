//! The `x-federation-upstream` exchange between nodes.

use std::task::Waker;

use leveret_cluster::metadata::{ClusterCommand, FeatureLevel};
use leveret_engine::Value;
use leveret_engine::exchange::federation::{MAX_HOPS, TYPE};

use super::*;

fn upstream_exchange(name: &str, durable: bool) -> ExchangeDeclare {
    let arguments = Table(vec![(MAX_HOPS.into(), Value::Long(1))]);
    ExchangeDeclare { kind: TYPE.into(), durable, arguments, ..durable_exchange(name) }
}

#[test]
fn every_node_has_the_declared_type_before_and_after_the_level_rises() {
    let mut world = ready(World::at_v0(3, 1));
    let mut declared = Vec::new();
    for round in 0..2 {
        for durable in [false, true] {
            let declare = upstream_exchange(&format!("x-{round}-{durable}"), durable);
            apply(&mut world, round, Command::DeclareExchange(declare.clone()));
            declared.push(declare);
        }
        let queue = declare(&mut world, 2, transient_queue(&format!("q{round}")));
        apply(&mut world, 2, Command::Bind(binding("x-0-false", &format!("q{round}"), "")));
        world.flap(0, 1);
        world.run_for(3_000);
        for of in 0..world.len() {
            assert!(route(&world, of, "x-0-false", "").contains(&queue), "node {of}");
            let topology = world.node(of).unwrap().state().topology().read();
            for declare in &declared {
                assert_eq!(&topology.exchange("/", &declare.name).unwrap().declaration(), declare);
            }
        }
        world.raise_feature_level();
        world.run_for(3_000);
        assert_converged(&world, "after the rise");
    }
}

#[test]
fn transient_exchange_is_sent_as_a_marked_fanout_only_below_level_2() {
    for level in [FeatureLevel::V0, FeatureLevel::V1, FeatureLevel::V2] {
        let mut world = ready(World::at_v0(2, 1));
        let members = world.metadata().incarnations();
        world.command(ClusterCommand::RaiseFeatureLevel { level, members });
        world.run_for(3_000);
        let mut client = client(&world, 0);
        client.call(Call::Command(Command::DeclareExchange(upstream_exchange("x", false))));
        let frames = world.node(0).unwrap().take_frames_for(Waker::noop(), &|_| true);
        let sent = format!("{frames:?}");
        let is_marked = sent.contains("x-leveret-exchange-type") && sent.contains("fanout");
        let is_named = sent.contains(&format!("kind: {TYPE:?}"));
        let is_older = level < FeatureLevel::V2;
        assert_eq!((is_marked, is_named), (is_older, !is_older), "level {level}: {sent}");
    }
}

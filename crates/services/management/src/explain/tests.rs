//! Tests of each cause, starting from a healthy queue on three nodes.

use super::replicas::SLOW_MS;
use super::*;
use leveret_model::Overflow;
use leveret_model::drops::DropCause;
use leveret_model::settings::{DeadLetterTarget, StreamSettings};
use leveret_model::view::holders::{LostLetters, RequeueLoop};
use leveret_model::view::{
    Alarm, ConsumerFlow, ConsumerState, FollowerState, FollowerView, GroupFlow, Lag, MemberState,
    ReplicaView,
};

/// Returns the facts on `a`, which leads an empty queue with in-sync followers on `b` and `c`.
fn healthy() -> Facts {
    let names = ["a", "b", "c"];
    let member = |(number, name): (u64, &str)| MemberView {
        number,
        name: name.into(),
        address: "".into(),
        witness: false,
        state: MemberState::Up,
        here: number == 0,
        connected: true,
        votes: true,
        leads_agreement: false,
        leads: 0,
        copies: 1,
    };
    let copies = names.map(|name| ReplicaView { node: name.into(), in_sync: true, online: true });
    let follower = |node| FollowerView { node, state: FollowerState::InSync, lag: Lag::default() };
    let mut leader = LeaderFacts::default();
    leader.log.followers = vec![follower(1), follower(2)];
    leader.flow.is_delivering = true;
    Facts {
        node: "a".into(),
        isolation: None,
        has_late_leases: false,
        link_to_leader: None,
        partitioned: Vec::new(),
        alarms: Vec::new(),
        members: (0..).zip(names).map(member).collect(),
        settings: Arc::default(),
        replicas: Some(ReplicaSetView {
            leader: Some("a".into()),
            copies: copies.into(),
            min_in_sync: 2,
            lost: false,
        }),
        leader: Leader::Here(Box::new(leader)),
        pause: None,
        is_dead_letter_exchange_missing: false,
        now: Timestamp(0),
    }
}

fn leader(facts: &mut Facts) -> &mut LeaderFacts {
    let Leader::Here(leader) = &mut facts.leader else { panic!("the queue is led elsewhere") };
    leader
}

fn replica(facts: &mut Facts, node: usize) -> &mut ReplicaView {
    &mut facts.replicas.as_mut().unwrap().copies[node]
}

fn set_follower(facts: &mut Facts, node: usize, state: FollowerState, age_ms: u64) {
    replica(facts, node).in_sync = state == FollowerState::InSync;
    let lag = Lag { messages: 40, bytes: 2_500_000, age_ms };
    leader(facts).log.followers[node - 1] = FollowerView { node: node as u64, state, lag };
}

fn stop_follower(facts: &mut Facts, node: usize) {
    set_follower(facts, node, FollowerState::CatchingUp, 9_000);
    (facts.members[node].state, replica(facts, node).online) = (MemberState::Down, false);
    facts.members[node].connected = false;
}

fn with_backlog(consumers: &[ConsumerState]) -> Facts {
    let mut facts = healthy();
    let consumer = |(n, state): (u32, &ConsumerState)| ConsumerFlow {
        tag: format!("c{n}").into(),
        unacked: 10,
        state: *state,
    };
    leader(&mut facts).flow.counts.ready = 5;
    leader(&mut facts).flow.consumers = (0..).zip(consumers).map(consumer).collect();
    facts
}

/// Asserts that exactly these causes are found, and that each finding contains its text.
#[track_caller]
fn assert_finds(facts: &Facts, expected: &[(Cause, &str)]) {
    let findings = explain(facts).findings;
    let is_match = |(finding, (cause, text)): (&Finding, &(Cause, &str))| {
        finding.cause == *cause && format!("{} {}", finding.problem, finding.advice).contains(text)
    };
    let matches = findings.len() == expected.len() && findings.iter().zip(expected).all(is_match);
    assert!(matches, "{findings:#?}");
}

#[test]
fn healthy_queue_has_only_a_summary() {
    let mut facts = healthy();
    set_follower(&mut facts, 1, FollowerState::InSync, SLOW_MS - 1);
    assert_finds(&facts, &[]);
    let summary =
        "0 messages ready, 0 unacknowledged, 0 consumers; led by a, with 3 of 3 replicas in sync.";
    assert_eq!(explain(&facts).summary.unwrap(), summary);
}

#[test]
fn backlog_is_explained_by_the_state_of_the_consumers() {
    use ConsumerState::{ChannelPrefetchFull, Open, PrefetchFull, Waiting};
    let full = PrefetchFull(10);
    assert_finds(&with_backlog(&[]), &[(Cause::NoConsumer, "5 ready messages and no consumer")]);
    let text = "2 consumers, such as 'c0' (prefetch 10), with 20 unacknowledged messages";
    assert_finds(&with_backlog(&[full, full]), &[(Cause::PrefetchFull, text)]);
    let cut_off = with_backlog(&[ConsumerState::Suspended]);
    assert_finds(&cut_off, &[(Cause::ConsumerUnreachable, "node of consumer 'c0'")]);
    let shared = with_backlog(&[ChannelPrefetchFull(3)]);
    assert_finds(&shared, &[(Cause::PrefetchFull, "shared prefetch of 3")]);
    assert_finds(&with_backlog(&[full, Open]), &[(Cause::ConsumerNotReading, "consumer 'c1'")]);
    let expected = [(Cause::PrefetchFull, "'c1'"), (Cause::SingleActiveConsumer, "'c1' gets")];
    assert_finds(&with_backlog(&[Waiting, full]), &expected);
}

#[test]
fn requeue_loop_in_a_stream_is_not_blamed_on_the_prefetch() {
    let mut facts = with_backlog(&[ConsumerState::PrefetchFull(10)]);
    let stream = StreamSettings { max_bytes: None, max_age: None, segment_bytes: 1000 };
    Arc::make_mut(&mut facts.settings).stream = Some(Box::new(stream));
    assert_finds(&facts, &[(Cause::PrefetchFull, "'c0'")]);
    leader(&mut facts).troubles.requeuing_group = Some("group 'g' waits".into());
    assert_finds(&facts, &[(Cause::RequeueLoop, "group 'g'")]);
    leader(&mut facts).troubles.requeue_loop = Some(RequeueLoop::default());
    assert_finds(&facts, &[(Cause::RequeueLoop, "x-delivery-limit")]);
}

#[test]
fn message_groups_are_reported_when_they_hold_back_everything() {
    let with_groups = |n_waiting, is_look_ahead_full| {
        let (mut facts, header) = (with_backlog(&[ConsumerState::Open]), "tenant".into());
        leader(&mut facts).flow.groups =
            Some(GroupFlow { header, n_waiting, n_blocked_groups: 2, is_look_ahead_full });
        facts
    };
    let busy = (Cause::GroupsBusy, "'tenant' hold back 5 messages in 2 groups");
    assert_finds(&with_groups(5, false), &[busy]);
    assert_finds(&with_groups(4, true), &[(Cause::LookAheadFull, "blocks 1 later message of")]);
    assert_finds(&with_groups(4, false), &[(Cause::ConsumerNotReading, "consumer 'c0'")]);
}

#[test]
fn sessions_without_a_receiver_and_their_full_index_are_reported() {
    let with_sessions = |is_look_ahead_full| {
        let mut facts = with_backlog(&[ConsumerState::Open]);
        let header = leveret_model::session::QUEUE_ARGUMENT.into();
        leader(&mut facts).flow.groups =
            Some(GroupFlow { header, n_waiting: 5, n_blocked_groups: 2, is_look_ahead_full });
        facts
    };
    assert_finds(&with_sessions(false), &[(Cause::GroupsBusy, "2 sessions with 5 messages")]);
    assert_finds(&with_sessions(true), &[(Cause::LookAheadFull, "index of sessions is full")]);
}

#[test]
fn full_prefetch_without_a_backlog_is_no_problem() {
    let mut facts = with_backlog(&[ConsumerState::PrefetchFull(10)]);
    leader(&mut facts).flow.counts.ready = 0;
    assert_finds(&facts, &[]);
}

#[test]
fn length_limit_and_parked_messages_are_reported() {
    let mut facts = healthy();
    (Arc::make_mut(&mut facts.settings).max_length, leader(&mut facts).flow.is_full) =
        (Some(5), true);
    assert_finds(&facts, &[(Cause::QueueFull, "of 5 messages, and drops")]);
    Arc::make_mut(&mut facts.settings).overflow = Overflow::RejectPublish;
    let counts = &mut leader(&mut facts).flow.counts;
    (counts.dead, counts.delayed) = (1, 2);
    let full = (Cause::QueueFull, "rejects publishes");
    let parked = [(Cause::DeadLettersWaiting, "1 dead letter."), (Cause::MessagesDelayed, "2 mes")];
    assert_finds(&facts, &[full, parked[0], parked[1]]);
}

#[test]
fn deferred_messages_are_not_said_to_wait_for_a_delay() {
    let mut facts = healthy();
    leader(&mut facts).flow.counts.delayed = 2;
    leader(&mut facts).n_deferred = 2;
    let deferred = (Cause::MessagesDelayed, "deferred 2 messages");
    assert_finds(&facts, &[deferred]);
    leader(&mut facts).flow.counts.delayed = 3;
    assert_finds(&facts, &[(Cause::MessagesDelayed, "holds back 1 message."), deferred]);
}

#[test]
fn alarm_names_its_node_on_any_node() {
    let alarms = vec![PeerAlarm { node: "c".into(), alarm: Alarm::Disk }];
    let facts = Facts { alarms, leader: Leader::Peer, ..healthy() };
    assert_finds(&facts, &[(Cause::Alarm, "disk alarm on c")]);
}

#[test]
fn slow_link_and_late_leases_are_named() {
    let mut facts = Facts { leader: Leader::Peer, ..with_backlog(&[]) };
    let half = std::time::Duration::from_millis(250);
    facts.link_to_leader = Some(LinkTiming { round_trip: half, lateness: half });
    assert_finds(&facts, &[(Cause::LeaderUnreachable, "Clients of a wait 500 ms")]);
    facts.link_to_leader = Some(LinkTiming { round_trip: half, lateness: half / 2 });
    facts.has_late_leases = true;
    assert_finds(&facts, &[(Cause::LeaderUnreachable, "Late lease renewals")]);
}

#[test]
fn lost_majority_hides_what_may_be_out_of_date() {
    let mut facts = with_backlog(&[]);
    facts.isolation = Some("this node cannot reach b, c".into());
    set_follower(&mut facts, 1, FollowerState::InSync, 60_000);
    assert_finds(&facts, &[(Cause::NoMajority, "cannot reach b, c")]);
    assert!(!explain(&facts).summary.unwrap().contains("in sync"));
}

#[test]
fn queue_without_its_majority_names_the_missing_replicas() {
    let mut facts = with_backlog(&[]);
    leader(&mut facts).flow.is_delivering = false;
    assert_finds(&facts, &[(Cause::LeaderChanging, "taken over")]);
    (1..=2).for_each(|node| stop_follower(&mut facts, node));
    let down = |text| (Cause::FollowerOutOfSync, text);
    let quorum = (Cause::NoQuorum, "1 of 3 replicas in sync, 2 needed. Bring back b, c");
    assert_finds(&facts, &[quorum, down("on b is down"), down("on c is down")]);
}

#[test]
fn missing_leader_names_the_node_to_start_or_promote() {
    let mut facts = Facts { leader: Leader::Nobody, ..healthy() };
    replica(&mut facts, 0).online = false;
    (1..=2).for_each(|node| replica(&mut facts, node).in_sync = false);
    let advice = "Start a. If it is lost for good, `leveret ctl promote_queue QUEUE b`";
    assert_finds(&facts, &[(Cause::LeaderDown, advice)]);
    facts.replicas.as_mut().unwrap().lost = true;
    assert_finds(&facts, &[(Cause::NoReplicaInSync, "promote_queue QUEUE b")]);
    facts.replicas = None;
    assert_finds(&facts, &[(Cause::LeaderDown, "non-durable")]);
}

#[test]
fn leader_that_cannot_be_asked_is_named() {
    for (leader, text) in [
        (Leader::Unreachable("b".into()), "on b is unreachable from a"),
        (Leader::Silent("b".into()), "on b is connected, but"),
    ] {
        assert_finds(&Facts { leader, ..healthy() }, &[(Cause::LeaderUnreachable, text)]);
    }
}

#[test]
fn each_state_of_a_follower_is_explained() {
    let syncing = FollowerState::Syncing { total_bytes: 400, remaining_bytes: 100 };
    for (state, cause, text) in [
        (
            FollowerState::InSync,
            Cause::FollowerLagging,
            "c, which lags by 40 messages (2.5 MB, 1.5",
        ),
        (FollowerState::CatchingUp, Cause::FollowerLagging, "on c is out of sync"),
        (syncing, Cause::FollowerSyncing, "75% done"),
        (FollowerState::Manual, Cause::FollowerOutOfSync, "sync_queue"),
    ] {
        let mut facts = healthy();
        set_follower(&mut facts, 2, state, 1_500);
        assert_finds(&facts, &[(cause, text)]);
    }
    let mut facts = healthy();
    set_follower(&mut facts, 2, syncing, 1_500);
    facts.members[2].connected = false;
    assert_finds(&facts, &[(Cause::FollowerOutOfSync, "network between a and c")]);
}

#[test]
fn slow_disk_of_the_leader_is_reported() {
    let (mut throttling, mut unwritten) = (healthy(), healthy());
    leader(&mut throttling).is_throttling = true;
    leader(&mut unwritten).log.unwritten.age_ms = SLOW_MS;
    for facts in [throttling, unwritten] {
        assert_finds(&facts, &[(Cause::SlowDisk, "disk of a")]);
    }
}

#[test]
fn merge_orders_the_findings_and_lists_each_once() {
    let alarms = vec![PeerAlarm { node: "c".into(), alarm: Alarm::Memory }];
    let mut merged = explain(&Facts { alarms: alarms.clone(), leader: Leader::Peer, ..healthy() });
    merged.merge(explain(&Facts { alarms, ..with_backlog(&[]) }));
    let causes: Vec<_> = merged.findings.iter().map(|finding| finding.cause).collect();
    assert_eq!(causes, [Cause::Alarm, Cause::NoConsumer]);
    assert!(merged.summary.is_some());
}

#[test]
fn running_node_behind_a_partition_is_not_called_down() {
    let mut across = healthy();
    stop_follower(&mut across, 2);
    let mut beside = across.clone();
    (across.partitioned, beside.members[2].connected) = (vec!["c".into()], true);
    for mut facts in [across, beside] {
        assert_finds(&facts, &[(Cause::FollowerOutOfSync, "on c is running but out of service")]);
        facts.leader = Leader::Nobody;
        (0..3).for_each(|node| replica(&mut facts, node).in_sync = node == 2);
        assert_finds(&facts, &[(Cause::LeaderDown, "out of service. Repair the partition of c")]);
    }
    let (leader, partitioned) = (Leader::Unreachable("b".into()), vec!["b".into()]);
    let facts = Facts { leader, partitioned, ..healthy() };
    assert_finds(&facts, &[(Cause::LeaderUnreachable, "running but partitioned from a")]);
}

#[test]
fn pause_replaces_the_findings_about_consumers_and_warns_of_drops() {
    let mut facts = with_backlog(&[ConsumerState::Open]);
    facts.pause = Some(Pause { by: "ann".into(), at: Timestamp(0) });
    assert_finds(&facts, &[(Cause::Paused, "by 'ann' at 1970-01-01 0:00:00 UTC. Resume")]);
    Arc::make_mut(&mut facts.settings).message_ttl = Some(500);
    assert_finds(&facts, &[(Cause::Paused, "still drops messages after its TTL of 500 ms")]);
}

#[test]
fn held_dead_letters_name_their_cause() {
    let mut facts = healthy();
    leader(&mut facts).flow.counts.dead = 2;
    for (cause, text) in [
        (None, "have not confirmed 2 dead letters"),
        (Some(DropCause::DeadLetterCycle), "Their route is a cycle"),
        (Some(DropCause::DeadLetterUnroutable), "They have no route"),
    ] {
        leader(&mut facts).troubles.held_letters = cause;
        assert_finds(&facts, &[(Cause::DeadLettersWaiting, text)]);
    }
}

#[test]
fn group_that_waits_for_its_dead_letter_is_reported() {
    let mut facts = healthy();
    leader(&mut facts).troubles.blocked_group = Some("group 'g' waits at offset 3".into());
    assert_finds(&facts, &[(Cause::DeadLettersWaiting, "The group 'g' waits at offset 3.")]);
}

#[test]
fn lost_dead_letters_name_the_exchange_until_the_loss_is_old() {
    let mut facts = Facts { is_dead_letter_exchange_missing: true, ..healthy() };
    let target = DeadLetterTarget { exchange: "dlx".into(), routing_key: Some("key".into()) };
    Arc::make_mut(&mut facts.settings).dead_letter = Some(target);
    assert_finds(&facts, &[(Cause::DeadLetterExchangeMissing, "'dlx' does not exist")]);
    facts.is_dead_letter_exchange_missing = false;
    let lost = LostLetters { cause: DropCause::DeadLetterUnroutable, n: 3, last_at: facts.now };
    leader(&mut facts).troubles.lost_letters = Some(lost);
    let text = "'dlx' had no binding for the routing key 'key'. The queue has lost 3 dead letters";
    assert_finds(&facts, &[(Cause::DeadLettersLost, text)]);
    facts.now = facts.now.plus(troubles::LOSS_REPORTED_MS);
    assert_finds(&facts, &[]);
}

#[test]
fn receiver_without_credit_is_named_instead_of_the_network() {
    let problems = |states: &[ConsumerState]| {
        let findings = explain(&with_backlog(states)).findings;
        findings.into_iter().map(|finding| finding.problem).collect::<Vec<_>>().join(" ")
    };
    let alone = problems(&[ConsumerState::NO_CREDIT]);
    assert!(alone.contains("no further credit") && !alone.contains("prefetch"), "{alone}");
    let mixed = problems(&[ConsumerState::NO_CREDIT, ConsumerState::PrefetchFull(3)]);
    assert!(mixed.contains("no further credit") && mixed.contains("prefetch 3"), "{mixed}");
    assert!(!problems(&[ConsumerState::NO_CREDIT, ConsumerState::Open]).contains("credit"));
}

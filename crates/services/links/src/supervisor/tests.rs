//! Tests the supervisor with scripted links and virtual time.

use std::sync::atomic::{AtomicBool, Ordering};

use leveret_model::view::LinkKind;
use tokio::time::sleep;

use super::pace::{TURN_TIME, TURNS_MAX};
use super::task::{HEALTHY_AFTER, STOP_TIMEOUT};
use super::*;
use crate::plan::shovel_id;
use crate::testing::Harness;
use crate::{Ending, LinkContext};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
struct World {
    events: Arc<Mutex<Vec<String>>>,
    refuses_deletions: Arc<AtomicBool>,
}

impl World {
    fn note(&self, event: &str, subject: &str) {
        self.events.lock().push(format!("{event} {subject}"));
    }
}

/// A link that behaves as its definition says.
struct Scripted(World, String);

impl Link for Scripted {
    fn run<'a>(&'a self, cx: &'a LinkContext) -> BoxFuture<'a, Result<Ending, LinkError>> {
        let Self(world, script) = self;
        world.note("run", script);
        Box::pin(async move {
            match &**script {
                "fails" | "fails once" => return Err(LinkError::new("refused")),
                "panics" => panic!("scripted"),
                "completes" => return Ok(Ending::Completed),
                _ => cx.status.set_state(LinkState::Running),
            }
            cx.status.count(|counts| counts.forwarded += 1);
            match &**script {
                "hangs" => std::future::pending().await,
                "fails later" => sleep(HEALTHY_AFTER + SECOND).await,
                _ => {
                    cx.stop.requested().await;
                    sleep(SECOND).await;
                    world.note("stopped", script);
                    return Ok(Ending::Stopped);
                }
            }
            Err(LinkError::new("lost"))
        })
    }

    fn clean_up<'a>(&'a self, _cx: &'a LinkContext) -> BoxFuture<'a, Result<(), LinkError>> {
        self.0.note("clean up", &self.1);
        Box::pin(async { Ok(()) })
    }

    fn reconnect_delay(&self) -> Option<Duration> {
        (self.1 != "fails once").then_some(SECOND)
    }

    fn fields(&self) -> Vec<(&'static str, ParameterValue)> {
        Vec::new()
    }
}

impl Environment for World {
    fn host(&self, id: &LinkId, _owner: Option<&Owner>) -> Arc<dyn Host> {
        Arc::clone(&Harness::new(id.kind).cx.host)
    }

    fn runtime(&self) -> Result<Handle, LinkError> {
        Ok(Handle::current())
    }

    fn delete_shovel<'a>(
        &'a self,
        id: &'a LinkId,
        _value: &'a ParameterValue,
    ) -> BoxFuture<'a, Result<(), LinkError>> {
        self.note("delete", &id.name);
        let is_refused = self.refuses_deletions.load(Ordering::Relaxed);
        Box::pin(async move { if is_refused { Err(LinkError::new("no quorum")) } else { Ok(()) } })
    }

    fn now(&self) -> Timestamp {
        Timestamp(0)
    }

    fn random(&self) -> u32 {
        0
    }

    fn build(&self, definition: &Definition) -> Result<Arc<dyn Link>, LinkError> {
        match definition {
            Definition::Shovel(ParameterValue::String(script)) if &**script != "invalid" => {
                Ok(Arc::new(Scripted(self.clone(), script.to_string())))
            }
            _ => Err(LinkError::new("needs AMQP 1.0")),
        }
    }
}

fn id(name: &str) -> LinkId {
    shovel_id(LinkKind::DynamicShovel, "/", name)
}

/// Returns a plan with these names and scripts.
fn plan(links: &[(&str, &str)]) -> Plan {
    let wanted = |script: &str| Wanted {
        definition: Definition::Shovel(script.into()),
        owner: Some(Owner::Operator),
        access: 0,
        halt: None,
    };
    let here = links.iter().map(|(name, script)| (id(name), wanted(script))).collect();
    Plan { here, ..Plan::default() }
}

fn plan_with(links: &[(&str, &str)], change: impl FnMut(&mut Wanted)) -> Plan {
    let mut plan = plan(links);
    plan.here.values_mut().for_each(change);
    plan
}

struct Fixture {
    world: World,
    supervisor: Supervisor,
}

impl Fixture {
    fn new() -> Self {
        let world = World::default();
        Self { supervisor: Supervisor::new(Arc::new(world.clone()), 2), world }
    }

    /// Returns the events of the next `seconds` and a half.
    async fn events(&self, seconds: u32) -> Vec<String> {
        sleep(SECOND * seconds + SECOND / 2).await;
        std::mem::take(&mut self.world.events.lock())
    }

    async fn apply(&self, plan: Plan, seconds: u32) -> Vec<String> {
        self.supervisor.apply(plan);
        self.events(seconds).await
    }

    fn states(&self) -> Vec<LinkState> {
        self.supervisor.list().into_iter().map(|link| link.state).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn redefined_link_starts_after_the_old_one_has_stopped() {
    let it = Fixture::new();
    assert_eq!(it.apply(plan(&[("s", "old")]), 0).await, ["run old"]);
    assert!(it.apply(plan(&[("s", "old")]), 9).await.is_empty());
    it.supervisor.apply(plan(&[("s", "skipped")]));
    assert_eq!(it.apply(plan(&[("s", "new")]), 9).await, ["stopped old", "run new"]);
    assert_eq!(it.states(), [LinkState::Running]);
}

#[tokio::test(start_paused = true)]
async fn equal_shovel_that_was_defined_again_is_replaced() {
    let it = Fixture::new();
    let follow = |at| {
        let defined_at = [(id("s"), Timestamp(at))].into();
        it.supervisor.follow(Schedule {
            plan: plan(&[("s", "same")]),
            defined_at,
            ..Schedule::default()
        });
        it.events(9)
    };
    assert_eq!(follow(1).await, ["run same"]);
    assert!(follow(1).await.is_empty());
    assert_eq!(follow(2).await, ["stopped same", "run same"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_removed_link_that_ran_is_cleaned_up() {
    let it = Fixture::new();
    let mut first = plan(&[("a", "removed"), ("b", "moved"), ("c", "halted")]);
    first.here.get_mut(&id("c")).unwrap().halt = Some("old".into());
    it.apply(first, 0).await;
    let mut events = it.apply(Plan { elsewhere: [id("b")].into(), ..Plan::default() }, 9).await;
    events.retain(|event| event != "stopped moved");
    assert_eq!(events, ["stopped removed", "clean up removed"]);
    assert_eq!((it.states(), it.supervisor.defined()), (vec![], vec![id("b")]));
    it.apply(Plan::default(), 0).await;
    assert_eq!(it.supervisor.totals().forwarded, 2);
}

#[tokio::test(start_paused = true)]
async fn link_that_ignores_a_stop_is_dropped() {
    let it = Fixture::new();
    it.apply(plan(&[("s", "hangs")]), 0).await;
    assert!(it.apply(plan(&[("s", "new")]), STOP_TIMEOUT.as_secs() as u32 - 1).await.is_empty());
    assert_eq!(it.events(1).await, ["run new"]);
}

#[tokio::test(start_paused = true)]
async fn failed_link_backs_off_until_it_is_restarted() {
    let it = Fixture::new();
    // The attempts are after 0, 1, 3, 7, 15 and 25 seconds.
    assert_eq!(it.apply(plan(&[("s", "fails")]), 25).await.len(), 6);
    assert_eq!(it.states(), [LinkState::Failed("refused".into())]);
    assert_eq!(it.supervisor.totals().failures, 6);
    assert!(it.supervisor.restart(&id("s")) && !it.supervisor.restart(&id("other")));
    assert_eq!(it.events(1).await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn healthy_run_resets_the_backoff() {
    let it = Fixture::new();
    // Each round is eleven seconds of running and one of waiting.
    assert_eq!(it.apply(plan(&[("s", "fails later")]), 60).await.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn link_without_a_reconnect_delay_waits_for_a_restart() {
    let it = Fixture::new();
    assert_eq!(it.apply(plan(&[("s", "fails once")]), 99).await.len(), 1);
    assert!(it.apply(plan(&[("s", "fails once")]), 99).await.is_empty());
    it.supervisor.restart(&id("s"));
    assert_eq!(it.events(99).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn panic_and_invalid_definition_affect_only_their_own_links() {
    let it = Fixture::new();
    it.apply(plan(&[("a", "invalid"), ("b", "panics"), ("c", "fine")]), 1).await;
    let (invalid, panicked) = ("needs AMQP 1.0".into(), "internal error (panic)".into());
    let expected = [LinkState::Stopped(invalid), LinkState::Failed(panicked), LinkState::Running];
    assert_eq!(it.states(), expected);
    assert_eq!(it.supervisor.totals().failures, 2);
}

#[tokio::test(start_paused = true)]
async fn completed_shovel_is_never_run_again_while_its_deletion_is_pending() {
    let (it, links) = (Fixture::new(), [("s", "completes")]);
    it.world.refuses_deletions.store(true, Ordering::Relaxed);
    assert_eq!(it.apply(plan(&links), 1).await, ["run completes", "delete s", "delete s"]);
    it.apply(plan_with(&links, |link| link.halt = Some("no lease".into())), 9).await;
    it.world.refuses_deletions.store(false, Ordering::Relaxed);
    assert_eq!(it.apply(plan(&links), 99).await, ["delete s"]);
}

#[tokio::test(start_paused = true)]
async fn halt_and_change_of_permissions_keep_the_counters() {
    let (it, links) = (Fixture::new(), [("s", "fine")]);
    it.apply(plan(&links), 0).await;
    let halted = plan_with(&links, |link| link.halt = Some("no lease".into()));
    assert_eq!(it.apply(halted, 9).await, ["stopped fine"]);
    assert!(it.supervisor.restart(&id("s")));
    assert_eq!(it.states(), [LinkState::Stopped("no lease".into())]);
    assert!(it.apply(Plan { start_delay: SECOND, ..plan(&links) }, 0).await.is_empty());
    assert_eq!(it.events(1).await, ["run fine"]);
    let changed = plan_with(&links, |link| link.access = 1);
    assert_eq!(it.apply(changed, 9).await, ["stopped fine", "run fine"]);
    assert_eq!(it.supervisor.list()[0].counts.forwarded, 3);
}

#[tokio::test(start_paused = true)]
async fn link_beyond_the_limit_waits_and_displaces_no_other() {
    let it = Fixture::new();
    it.apply(plan(&[("b", "b"), ("c", "c")]), 0).await;
    assert!(it.apply(plan(&[("a", "a"), ("b", "b"), ("c", "c")]), 9).await.is_empty());
    let reason = "this node runs 2 links already, which is its limit";
    assert_eq!(it.states()[0], LinkState::Stopped(reason.into()));
    assert_eq!(it.apply(plan(&[("a", "a"), ("b", "b")]), 0).await, ["run a"]);
}

#[tokio::test(start_paused = true)]
async fn vhost_that_has_all_slots_yields_one_to_another() {
    let (it, links) = (Fixture::new(), [("a", "a"), ("b", "b")]);
    it.apply(plan(&links), 0).await;
    let mut both = plan(&links);
    let other = plan(&[("c", "c")]).here.into_values();
    both.here.extend(other.map(|link| (shovel_id(LinkKind::DynamicShovel, "two", "c"), link)));
    assert_eq!(it.apply(both, 9).await, ["run c", "stopped b"]);
    assert_eq!(it.apply(plan(&links), 0).await, ["run b"]);
}

#[tokio::test(start_paused = true)]
async fn displaced_link_is_cleaned_up_when_it_is_removed() {
    let it = Fixture::new();
    it.apply(plan(&[("a", "a"), ("b", "b")]), 0).await;
    let beside_another_vhost = |links| {
        let (mut both, other) = (plan(links), plan(&[("c", "c")]).here.into_values());
        both.here.extend(other.map(|link| (shovel_id(LinkKind::DynamicShovel, "two", "c"), link)));
        both
    };
    it.apply(beside_another_vhost(&[("a", "a"), ("b", "b")]), 9).await;
    assert_eq!(it.apply(beside_another_vhost(&[("a", "a")]), 9).await, ["clean up b"]);
}

#[tokio::test(start_paused = true)]
async fn many_attempts_of_one_vhost_do_not_delay_another() {
    let world = World::default();
    let supervisor = Supervisor::new(Arc::new(world.clone()), LINKS_MAX);
    let link = plan(&[("", "hangs")]).here.pop_first().unwrap().1;
    let ids = (0..2 * TURNS_MAX).map(|n| id(&n.to_string()));
    let ids = ids.chain([shovel_id(LinkKind::DynamicShovel, "two", "s")]);
    supervisor.apply(Plan { here: ids.map(|id| (id, link.clone())).collect(), ..Plan::default() });
    sleep(TURN_TIME / 2).await;
    assert_eq!(world.events.lock().len(), TURNS_MAX + 1);
    assert_eq!(supervisor.list().last().unwrap().state, LinkState::Running);
    sleep(TURN_TIME).await;
    assert_eq!(world.events.lock().len(), 2 * TURNS_MAX + 1);
}

#[tokio::test(start_paused = true)]
async fn link_that_a_plan_has_no_room_for_is_not_cleaned_up() {
    let it = Fixture::new();
    let federated = LinkId { upstream: "up".into(), ..id("x") };
    let here = plan(&[("x", "x")]).here.into_values().map(|link| (federated.clone(), link));
    it.apply(Plan { here: here.collect(), ..Plan::default() }, 0).await;
    it.supervisor.follow(Schedule { incomplete: ["/".into()].into(), ..Schedule::default() });
    assert_eq!(it.events(9).await, ["stopped x"]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_orderly_stops_and_is_final() {
    let it = Fixture::new();
    it.apply(plan(&[("a", "fine"), ("b", "hangs")]), 0).await;
    it.supervisor.shutdown(2 * SECOND).await;
    assert_eq!(*it.world.events.lock(), ["stopped fine"]);
    assert_eq!(it.apply(plan(&[("c", "late")]), 9).await, ["stopped fine"]);
}

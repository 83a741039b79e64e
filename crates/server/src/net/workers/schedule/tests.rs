//! Tests the schedule with numbers as tasks and threads.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

type Numbers = Schedule<u32, usize>;

const SHORT_NS: u64 = 5000;

/// Returns a schedule whose thread 0 waits for the sockets while the others sleep.
fn idle(size: usize) -> Numbers {
    let mut schedule = Numbers::new(size);
    (1..size).for_each(|thread| assert_eq!(schedule.next(&thread, 0), Step::Sleep));
    assert_eq!(schedule.next(&0, 0), Step::Poll { wait: true });
    schedule
}

/// Returns a schedule whose thread 0 has found `n` ready tasks.
fn ready(size: usize, n: u32, cost_ns: u64) -> Numbers {
    let mut schedule = idle(size);
    schedule.polled(0);
    (0..n).for_each(|task| schedule.push(task, cost_ns, Weight::Light));
    schedule
}

fn run(schedule: &mut Numbers, thread: usize) -> Running {
    match schedule.next(&thread, 0) {
        Step::Run(_, turn) => turn,
        step => panic!("{step:?}"),
    }
}

#[test]
fn short_turns_stay_on_one_thread() {
    let mut schedule = ready(4, 20, SHORT_NS);
    for _ in 0..20 {
        let turn = run(&mut schedule, 0);
        assert_eq!(schedule.help(), None);
        schedule.finish(turn, 0);
    }
    assert_eq!(schedule.next(&0, 0), Step::Poll { wait: true });
}

#[test]
fn backlog_wakes_threads_in_proportion() {
    for (n_backlogs, n_woken) in [(1, 1), (2, 2), (9, 3)] {
        let mut schedule = ready(4, n_backlogs * (BACKLOG_NS / SHORT_NS) as u32, SHORT_NS);
        assert_eq!(std::iter::from_fn(|| schedule.help()).count(), n_woken);
    }
}

#[test]
fn another_thread_polls_during_a_long_turn() {
    let mut schedule = ready(4, 1, u64::MAX);
    let turn = run(&mut schedule, 0);
    assert_eq!((schedule.help(), schedule.help()), (Some(Help::Sleeper(3)), None));
    assert_eq!(schedule.rest(&3), Rest::Over);
    assert_eq!(schedule.next(&3, 0), Step::Poll { wait: true });
    schedule.finish(turn, 0);
    assert_eq!(schedule.next(&0, 0), Step::Sleep);
}

#[test]
fn burst_from_another_thread_costs_one_wake_up() {
    let mut schedule = idle(4);
    let mut push = |task| {
        schedule.push(task, SHORT_NS, Weight::Light);
        schedule.help()
    };
    assert_eq!((0..40).filter_map(&mut push).collect::<Vec<_>>(), [Help::Poller]);
}

#[test]
fn sockets_are_checked_while_the_queue_is_never_empty() {
    let mut schedule = ready(1, 1, SHORT_NS);
    assert_eq!(schedule.next(&0, POLL_INTERVAL_NS + 1), Step::Poll { wait: false });
    schedule.polled(POLL_INTERVAL_NS + 1);
    assert!(matches!(schedule.next(&0, POLL_INTERVAL_NS + 2), Step::Run(0, _)));
}

#[test]
fn light_task_waits_for_one_heavy_turn_only() {
    let mut schedule = ready(1, 0, 0);
    (0..3).for_each(|task| schedule.push(task, SHORT_NS, Weight::Heavy));
    let turn = run(&mut schedule, 0);
    schedule.push(3, SHORT_NS, Weight::Light);
    schedule.finish(turn, SHORT_NS);
    assert!(matches!(schedule.next(&0, SHORT_NS), Step::Run(3, _)));
}

#[test]
fn pass_ends_when_no_task_and_no_socket_is_ready() {
    let mut schedule = ready(1, 2, SHORT_NS);
    let turn = run(&mut schedule, 0);
    let pass = schedule.join_pass().unwrap();
    schedule.finish(turn, 0);
    let turn = run(&mut schedule, 0);
    assert_eq!(schedule.join_pass(), Some(pass));
    schedule.finish(turn, 0);
    assert_eq!(schedule.next(&0, 0), Step::Poll { wait: false });
    schedule.polled(0);
    assert!(schedule.is_in(pass));
    assert_eq!(schedule.next(&0, 0), Step::EndPass);
    assert!(!schedule.is_in(pass));
    schedule.push(0, SHORT_NS, Weight::Light);
    run(&mut schedule, 0);
    assert_eq!(schedule.join_pass(), None, "no other task is waiting");
}

#[test]
fn pass_ends_at_its_limit_while_tasks_are_queued() {
    let mut schedule = ready(1, 3, SHORT_NS);
    let turn = run(&mut schedule, 0);
    schedule.join_pass().unwrap();
    schedule.finish(turn, 0);
    assert_eq!(schedule.next(&0, PASS_NS_MAX), Step::EndPass);
}

#[test]
fn another_thread_ends_the_pass_of_a_blocked_one() {
    let mut schedule = ready(2, 2, SHORT_NS);
    let turn = run(&mut schedule, 0);
    schedule.join_pass().unwrap();
    schedule.finish(turn, 0);
    run(&mut schedule, 0);
    schedule.block();
    assert_eq!(schedule.help(), Some(Help::Sleeper(1)));
    assert_eq!(schedule.next(&1, 0), Step::Poll { wait: false });
    schedule.polled(0);
    assert_eq!(schedule.next(&1, 0), Step::EndPass);
}

#[test]
fn watchdog_replaces_a_stalled_thread_until_its_turn_ends() {
    let mut schedule = ready(2, 1, SHORT_NS);
    let turn = run(&mut schedule, 0);
    assert_eq!((schedule.help(), schedule.rest(&1)), (None, Rest::OneTick));
    schedule.tick();
    assert_eq!(schedule.help(), None, "the turn began during this tick");
    schedule.tick();
    assert_eq!(schedule.help(), Some(Help::Sleeper(1)));
    assert_eq!(schedule.next(&1, 0), Step::Poll { wait: true });
    schedule.finish(turn, 0);
    assert_eq!(schedule.n_wanted(), 1);

    // No thread sleeps now, so none would notice another stall.
    schedule.push(1, SHORT_NS, Weight::Light);
    run(&mut schedule, 0);
    assert_eq!(schedule.help(), None);
    schedule.push(2, SHORT_NS, Weight::Light);
    assert_eq!(schedule.help(), Some(Help::Poller));
}

#[test]
fn watchdog_pauses_until_the_next_turn() {
    let mut schedule = idle(2);
    (0..IDLE_TICKS_MAX).for_each(|_| schedule.tick());
    assert_eq!((schedule.help(), schedule.rest(&1)), (None, Rest::UntilUnparked));
    schedule.polled(0);
    schedule.push(0, SHORT_NS, Weight::Light);
    run(&mut schedule, 0);
    assert_eq!((schedule.help(), schedule.rest(&1)), (Some(Help::Sleeper(1)), Rest::OneTick));
}

#[test]
fn blocked_threads_are_replaced_up_to_the_limit() {
    let mut schedule = ready(1, 1000, 0);
    let mut turns = Vec::new();
    for thread in 0..=REPLACEMENTS_MAX {
        turns.push(run(&mut schedule, thread));
        schedule.block();
        assert_eq!(schedule.help(), (thread < REPLACEMENTS_MAX).then_some(Help::NewThread));
    }
    schedule.clear();
    for turn in turns {
        schedule.unblock();
        schedule.finish(turn, 0);
    }
    (0..=REPLACEMENTS_MAX).for_each(|thread| _ = schedule.next(&thread, 0));
    assert_eq!((schedule.n_threads, schedule.sleepers.len()), (2, 1), "a poller and a spare");
}

enum Doing {
    Deciding,
    Running(Running),
    Polling,
    Sleeping,
}

#[test]
fn some_thread_always_serves_the_queue_and_the_sockets() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let size = random.random_range(1..5);
        let mut schedule = Numbers::new(size);
        let mut threads: Vec<_> = (0..size).map(|_| Doing::Deciding).collect();
        for now_ns in (0..2000).map(|step| step * 20_000) {
            if random.random_bool(0.2) {
                let weight = if random.random_bool(0.3) { Weight::Heavy } else { Weight::Light };
                schedule.push(0, random.random_range(0..BACKLOG_NS), weight);
                schedule.help();
            }
            let thread = random.random_range(0..size);
            threads[thread] = match std::mem::replace(&mut threads[thread], Doing::Deciding) {
                Doing::Deciding => match schedule.next(&thread, now_ns) {
                    Step::Run(_, turn) => Doing::Running(turn),
                    Step::Poll { .. } => Doing::Polling,
                    Step::Sleep => Doing::Sleeping,
                    Step::EndPass => panic!("no task has joined a pass"),
                    Step::Exit => panic!("no thread was replaced"),
                },
                Doing::Running(turn) => {
                    schedule.finish(turn, now_ns);
                    Doing::Deciding
                }
                Doing::Polling => {
                    schedule.polled(now_ns);
                    Doing::Deciding
                }
                Doing::Sleeping => match schedule.rest(&thread) {
                    Rest::Over => Doing::Deciding,
                    Rest::UntilUnparked => Doing::Sleeping,
                    Rest::OneTick => {
                        schedule.tick();
                        Doing::Sleeping
                    }
                },
            };
            schedule.help();
            let n_waiting = usize::from(schedule.poller == Poller::Waiting);
            assert_eq!(schedule.n_busy + n_waiting + schedule.sleepers.len(), size, "seed {seed}");
            assert!(schedule.n_busy > 0 || n_waiting == 1 && schedule.queue.is_empty());
        }
    }
}

//! The released API applies the settings of a work queue to a stream too.

use super::{PLAIN, settings};
use crate::queue::effects::DeleteCause;
use crate::queue::storage::ops::{LogMode, OpIndex};
use crate::queue::tests::support::{Bench, dead_letter, spec};
use crate::settings::{Overflow, QueueSettings};

#[test]
fn a_get_takes_nothing_from_a_stream() {
    let mut bench = Bench::released(settings(PLAIN));
    bench.publish(1..4);
    bench.tick(10);
    assert_eq!(bench.get(), None);
    assert_eq!(bench.ready(), 3);
}

#[test]
fn a_length_limit_dead_letters_the_head_of_a_stream() {
    let mut bench = Bench::released(settings(PLAIN));
    bench.consume(spec(1));
    bench.publish(1..4);
    let limited =
        QueueSettings { max_length: Some(2), dead_letter: dead_letter(), ..settings(PLAIN) };
    bench.queue.set_settings(limited, bench.now, &mut bench.fx);
    assert_eq!(bench.deaths(), [(1, "maxlen")]);
    bench.publish(4..5);
    assert_eq!(bench.deaths(), [(2, "maxlen")]);
    assert_eq!(bench.take_numbers(1), [3, 4]);
    assert_eq!(bench.ready(), 2);
}

#[test]
fn a_full_stream_rejects_publishes() {
    let mut bench = Bench::released(QueueSettings {
        max_length: Some(2),
        overflow: Overflow::RejectPublish,
        ..settings(PLAIN)
    });
    bench.publish(1..4);
    assert_eq!((bench.ready(), bench.queue.discarded().refused), (2, 1));
}

#[test]
fn an_unused_stream_is_deleted() {
    let mut bench =
        Bench::released(QueueSettings { auto_delete: true, expires: Some(10), ..settings(PLAIN) });
    bench.consume(spec(1));
    bench.tick(20);
    assert_eq!(bench.fx.delete, None);
    bench.cancel(1);
    assert_eq!(bench.fx.delete, Some(DeleteCause::Unused));
    bench.tick(20);
    assert_eq!(bench.fx.delete, Some(DeleteCause::Expired));
}

#[test]
fn a_stream_shows_its_single_active_consumer() {
    let mut bench =
        Bench::released(QueueSettings { single_active_consumer: true, ..settings(PLAIN) });
    bench.consume(spec(1));
    bench.consume(spec(2));
    assert_eq!(bench.queue.consumers().filter(|view| view.active).count(), 1);
}

#[test]
fn a_reset_gives_a_queue_the_kind_of_its_settings() {
    let mut bench = Bench::released(settings(PLAIN));
    for new in [QueueSettings::default(), settings(PLAIN)] {
        let is_stream = new.stream.is_some();
        bench.queue.set_settings(new, bench.now, &mut bench.fx);
        bench.queue.reset(LogMode::Memory, bench.now, &mut bench.fx);
        bench.queue.become_leader(OpIndex(0), bench.now, &mut bench.fx);
        assert_eq!(bench.queue.is_stream(), is_stream);
    }
}

//! Tests the workers with real threads and loopback sockets.

use super::run_queue::Weight;
use super::*;
use std::sync::Barrier;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Fails the test if something that must happen does not.
async fn patiently<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.unwrap()
}

fn socket_pair() -> (std::net::TcpStream, mio::net::TcpStream) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (server, _) = listener.accept().unwrap();
    server.set_nonblocking(true).unwrap();
    (client, mio::net::TcpStream::from_std(server))
}

fn connect<F>(workers: &Workers, serve: impl FnOnce(Socket) -> F) -> (TcpStream, TaskHandle)
where
    F: Future<Output = ()> + Send + 'static,
{
    let (client, server) = socket_pair();
    client.set_nonblocking(true).unwrap();
    (TcpStream::from_std(client).unwrap(), workers.spawn(server, serve).unwrap())
}

async fn echo(socket: Socket) {
    let (mut input, mut output) = tokio::io::split(socket);
    tokio::io::copy(&mut input, &mut output).await.unwrap();
}

async fn assert_echoes(workers: &Workers, n_bytes: usize) {
    let (mut input, mut output) = connect(workers, echo).0.into_split();
    let sent: Vec<u8> = (0..n_bytes).map(|at| (at % 251) as u8).collect();
    let mut received = Vec::new();
    let send = async {
        output.write_all(&sent).await.unwrap();
        output.shutdown().await.unwrap();
    };
    patiently(async { tokio::join!(send, input.read_to_end(&mut received)).1.unwrap() }).await;
    assert!(received == sent);
}

async fn assert_closed(mut client: TcpStream) {
    assert_eq!(patiently(client.read(&mut [0])).await.unwrap(), 0);
}

#[tokio::test]
async fn streams_are_served_to_their_end_in_every_group() {
    let workers = Workers::start(2 * GROUP_THREADS_MAX + 1).unwrap();
    assert_eq!(workers.0.groups.len(), 3);
    for n_bytes in [0, 1, 8192, 8193, 100_000, 20_000_000] {
        assert_echoes(&workers, n_bytes).await;
    }
}

#[tokio::test]
async fn no_wake_up_is_lost_between_sockets_timers_and_channels() {
    let workers = Workers::start(3).unwrap();
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let (mut client, _) = connect(&workers, |mut socket| async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            while let Some(byte) = receiver.recv().await {
                let sum = socket.read_u8().await.unwrap() + byte;
                socket.write_u8(sum).await.unwrap();
            }
        });
        clients.spawn(async move {
            for byte in 0..200 {
                client.write_u8(1).await.unwrap();
                sender.send(byte).await.unwrap();
                assert_eq!(client.read_u8().await.unwrap(), byte + 1);
            }
        });
    }
    patiently(clients.join_all()).await;
}

#[tokio::test]
async fn stalled_turn_does_not_hold_up_other_tasks() {
    let (workers, barrier) = (Workers::start(2).unwrap(), Arc::new(Barrier::new(2)));
    let stalled = Arc::clone(&barrier);
    let _client = connect(&workers, |_| async move { _ = stalled.wait() });
    assert_echoes(&workers, 10).await;
    barrier.wait();
}

#[tokio::test]
async fn slow_work_can_outnumber_the_threads() {
    let (workers, barrier) = (Workers::start(1).unwrap(), Arc::new(Barrier::new(5)));
    for barrier in vec![Arc::clone(&barrier); 4] {
        connect(&workers, |_| async move { _ = run_blocking(|| run_blocking(|| barrier.wait())) });
    }
    assert_echoes(&workers, 10).await;
    barrier.wait();
}

#[tokio::test]
async fn long_turn_makes_a_task_heavy_unless_its_thread_was_replaced() {
    fn compute() {
        let until_ns = cost::thread_cpu_ns() + 10_000_000;
        while cost::thread_cpu_ns() < until_ns {}
    }
    let workers = Workers::start(1).unwrap();
    for (is_announced, weight) in [(true, Weight::Light), (false, Weight::Heavy)] {
        let (mut client, task) = connect(&workers, |mut socket| async move {
            if is_announced {
                run_blocking(compute)
            } else {
                compute()
            }
            tokio::task::yield_now().await;
            socket.write_u8(0).await.unwrap();
            std::future::pending().await
        });
        patiently(client.read_u8()).await.unwrap();
        assert_eq!(task.0.cost.weight(), weight);
    }
}

#[tokio::test]
async fn panic_and_cancellation_close_only_their_socket() {
    let workers = Workers::start(1).unwrap();
    let (panicked, _) = connect(&workers, |socket| async move {
        let _socket = socket;
        panic!("intended");
    });
    assert_closed(panicked).await;
    let (cancelled, task) = connect(&workers, echo);
    drop(task.cancel_on_drop());
    assert_closed(cancelled).await;
    assert_echoes(&workers, 10).await;
}

#[tokio::test]
async fn threads_end_after_the_last_handle_and_task() {
    let workers = Workers::start(3).unwrap();
    let group = Arc::downgrade(&workers.0.groups[0]);
    let (mut client, _) = connect(&workers, echo);
    drop(workers);
    tokio::task::yield_now().await;
    client.write_u8(7).await.unwrap();
    assert_eq!(patiently(client.read_u8()).await.unwrap(), 7);
    drop(client);
    patiently(async {
        while group.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

#[test]
fn tasks_end_with_the_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let workers = runtime.block_on(async { Workers::for_runtime().unwrap() });
    let (mut client, server) = socket_pair();
    workers.spawn(server, echo).unwrap();
    drop(runtime);
    assert_eq!(io::Read::read(&mut client, &mut [0]).unwrap(), 0);
}

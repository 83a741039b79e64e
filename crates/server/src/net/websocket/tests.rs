//! Tests of the upgrade and the framing, over a stream in memory.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

use super::decoder::{Decoder, End, Fault};
use super::upgrade::{Endpoint, REQUEST_BYTES_MAX, Subprotocols, UpgradeError};
use super::{Encoding, Framing, STAGED_BYTES_MAX, WebSocket};

const LINES: Framing = Framing::Frames(
    |bytes| bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1,
    Encoding::Text,
);

const REQUEST: &str = "GET /ws?a=b HTTP/1.1\r\nUpgrade: WebSocket\r\nSec-WebSocket-Version: 13\r\n\
    Connection: keep-alive, Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
    Origin: https://shop.example\r\nSec-WebSocket-Protocol: v1, v2\r\n\
    Authorization: Basic dTpwOnE=\r\n\r\n";

fn endpoint() -> Endpoint {
    Endpoint {
        subprotocols: Subprotocols { names: &["v2", "v1"], is_required: true, framing: LINES },
        path: "/ws".to_owned(),
        origins: vec!["https://Shop.example/".to_owned()],
        checks_host: false,
        frame_max: None,
        hsts_policy: String::new(),
    }
}

/// Encodes a client's frame, whose first byte is `first`.
fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = match u8::try_from(payload.len()) {
        Ok(len @ ..126) => vec![first, 0x80 | len],
        _ => [&[first, 0xff][..], &(payload.len() as u64).to_be_bytes()].concat(),
    };
    let mask = [1, 2, 3, 4];
    bytes.extend(mask);
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
    bytes
}

fn pair(framing: Framing) -> (WebSocket, DuplexStream) {
    let (server, client) = duplex(1 << 20);
    (WebSocket::new(Box::new(server), framing, Some(1000)), client)
}

async fn rest_of(mut client: DuplexStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    client.read_to_end(&mut bytes).await.unwrap();
    bytes
}

async fn response_to(request: &str) -> (String, Option<(String, Vec<u8>)>) {
    let (server, mut client) = duplex(1 << 20);
    client.write_all(request.as_bytes()).await.unwrap();
    let credentials =
        endpoint().accept(Box::new(server), Vec::new()).await.ok().and_then(|it| it.1.credentials);
    (String::from_utf8(rest_of(client).await).unwrap(), credentials)
}

#[tokio::test]
async fn upgrade_proves_the_key_and_chooses_the_preferred_subprotocol() {
    let (response, credentials) = response_to(REQUEST).await;
    let end = "Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: v2\r\n\r\n";
    assert!(response.starts_with("HTTP/1.1 101 ") && response.ends_with(end), "{response}");
    assert_eq!(credentials, Some(("u".to_owned(), b"p:q".to_vec())));
}

#[tokio::test]
async fn upgrade_refuses_other_requests_with_their_status() {
    let (long, many) = ("x".repeat(REQUEST_BYTES_MAX), "A: b\r\n".repeat(100) + "Origin");
    for (from, to, status) in [
        ("Origin", "Other", 101),
        ("shop.example", "shop.example.net", 403),
        ("/ws?", "/ws/?", 101),
        ("/ws?", "/ws//?", 404),
        ("/ws?", "/ws/other?", 404),
        ("GET", "POST", 426),
        (": 13", ": 8", 426),
        ("dGhl", "", 400),
        ("v1, v2", "v3", 400),
        ("\r\n\r\n", "\r\n\r\nearly", 400),
        (REQUEST, "CONNECT\nhost:/\n\n\0", 400),
        (REQUEST, "\x10\x0c\0\x04MQTT", 400),
        ("a=b", &long, 431),
        ("Origin", &many, 431),
    ] {
        let (response, _) = response_to(&REQUEST.replace(from, to)).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{from}: {response}");
    }
}

#[tokio::test]
async fn shared_port_takes_a_begun_request_of_its_own_or_a_listed_origin() {
    for (origin, n_arrived, is_allowed) in [
        ("https://shop.example", 7, true),
        ("http://bus:1", usize::MAX, true),
        ("http://bus:2", 7, false),
        ("null", 7, false),
    ] {
        let request = REQUEST.replace("https://shop.example", &format!("{origin}\r\nHost: bus:1"));
        let (arrived, rest) = request.as_bytes().split_at(n_arrived.min(request.len()));
        let (server, mut client) = duplex(1 << 20);
        client.write_all(rest).await.unwrap();
        let endpoint = Endpoint { checks_host: true, ..endpoint() };
        let accepted = endpoint.accept(Box::new(server), arrived.to_vec()).await;
        assert_eq!(accepted.is_ok(), is_allowed, "{origin}");
    }
}

#[tokio::test(start_paused = true)]
async fn unfinished_upgrade_times_out() {
    let (server, mut client) = duplex(64);
    client.write_all(b"GET /ws").await.unwrap();
    assert!(matches!(
        endpoint().accept(Box::new(server), Vec::new()).await,
        Err(UpgradeError::TimedOut)
    ));
}

#[test]
fn payloads_are_the_same_however_the_input_is_split() {
    let long = vec![b'x'; 300];
    let frames =
        [(0x01, &b"abcde"[..]), (0x89, &[7; 125]), (0x80, b""), (0x82, &long), (0x88, b"")];
    let input = frames.map(|(first, payload)| frame(first, payload)).concat();
    for step in 1..=input.len() {
        let (mut decoder, mut payloads) = (Decoder::new(None), Vec::new());
        for chunk in input.clone().chunks_mut(step) {
            let n = decoder.decode(chunk);
            payloads.extend_from_slice(&chunk[..n]);
        }
        assert_eq!(payloads, [&b"abcde"[..], &long].concat(), "in steps of {step}");
        assert_eq!((decoder.take_ping(), decoder.end()), (Some(vec![7; 125]), Some(End::Closed)));
    }
}

#[test]
fn damaged_input_decodes_alike_in_any_split() {
    let mut random = StdRng::seed_from_u64(1);
    let valid = [frame(0x01, b"ab"), frame(0x89, b"c"), frame(0x80, &[5; 130])].concat().repeat(2);
    for _ in 0..2000 {
        let mut input = valid.clone();
        input[random.random_range(0..valid.len())] = random.random();
        let results = [valid.len(), random.random_range(1..20)].map(|step| {
            let (mut decoder, mut input) = (Decoder::new(None), input.clone());
            let n: usize = input.chunks_mut(step).map(|chunk| decoder.decode(chunk)).sum();
            (n, decoder.end())
        });
        assert_eq!(results[0], results[1]);
    }
}

#[tokio::test]
async fn invalid_frames_close_with_their_code() {
    for (input, code) in [
        (vec![0x81, 1, b'a'], 1002_u16),
        (frame(0xc1, b"a"), 1002),
        (frame(0x83, b"a"), 1002),
        (frame(0x80, b"a"), 1002),
        ([frame(0x01, b""), frame(0x81, b"")].concat(), 1002),
        (frame(0x09, b""), 1002),
        (frame(0x89, &[0; 126]), 1002),
        (frame(0x82, &[0; 1001]), Fault::TooLarge.code()),
    ] {
        let (mut socket, mut client) = pair(LINES);
        client.write_all(&input).await.unwrap();
        assert!(socket.read_to_end(&mut Vec::new()).await.is_err());
        drop(socket);
        assert_eq!(rest_of(client).await, [[0x88, 2], code.to_be_bytes()].concat());
    }
}

#[tokio::test]
async fn ping_and_close_are_answered_after_the_data_is_read() {
    let (mut socket, mut client) = pair(LINES);
    let input = [frame(0x89, b"p"), frame(0x81, b"last"), frame(0x88, b""), frame(0x81, b"late")];
    client.write_all(&input.concat()).await.unwrap();
    let mut read = Vec::new();
    socket.read_to_end(&mut read).await.unwrap();
    drop(socket);
    assert_eq!(
        (read, rest_of(client).await),
        (b"last".into(), b"\x8a\x01p\x88\x02\x03\xe8".into())
    );
}

#[tokio::test]
async fn each_frame_is_one_message_and_text_only_if_it_is_utf_8() {
    let (mut socket, client) = pair(LINES);
    socket.write_all(b"a\n\xff\n").await.unwrap();
    socket.flush().await.unwrap();
    assert_eq!(socket.staged.capacity(), 0, "an idle connection keeps no buffer");
    socket.shutdown().await.unwrap();
    assert_eq!(rest_of(client).await, b"\x81\x02a\n\x82\x02\xff\n\x88\x02\x03\xe8");
}

#[tokio::test]
async fn pong_waits_for_the_end_of_a_long_message() {
    let (mut socket, mut client) = pair(LINES);
    let line = [vec![b'x'; STAGED_BYTES_MAX], vec![b'\n']].concat();
    assert_eq!(socket.write(&line).await.unwrap(), STAGED_BYTES_MAX);
    client.write_all(&[frame(0x89, b""), frame(0x81, b"a")].concat()).await.unwrap();
    assert_eq!(socket.read(&mut [0; 64]).await.unwrap(), 1);
    socket.write_all(b"\n").await.unwrap();
    socket.flush().await.unwrap();
    drop(socket);
    assert_eq!(rest_of(client).await[10..], [&line[..], b"\x8a\0"].concat());
}

#[tokio::test]
async fn stream_is_sent_as_binary_messages() {
    let (mut socket, client) = pair(Framing::Stream);
    socket.write_all(b"a\nb").await.unwrap();
    drop(socket);
    assert_eq!(rest_of(client).await, b"\x82\x03a\nb");
}

#[tokio::test]
async fn frame_in_several_slices_is_one_message_and_waits_for_its_end() {
    use std::io::IoSlice;

    let (mut socket, _client) = pair(Framing::Frames(|_| 4, Encoding::Text));
    let slices = [&b"a"[..], b"bc", b"de", b"\xff\xff", b"fg", b"hi"].map(IoSlice::new);
    assert_eq!(socket.stage(&slices), 8);
    assert_eq!(socket.staged, b"\x81\x04abcd\x82\x04e\xff\xfff");
}

#[tokio::test]
async fn frames_that_have_left_memory_stay_one_message_each() {
    use crate::net::connection_task::Transport as _;

    let (mut socket, client) = pair(LINES);
    let long = [vec![b'x'; STAGED_BYTES_MAX], vec![b'\n']].concat();
    let mut out = leveret_frontend::Output::new();
    out.buf().extend_from_slice(&long);
    out.advance(socket.write(&long).await.unwrap());
    for line in [b"a\n", b"\xff\n"] {
        out.push_shared(line.to_vec().into());
        socket.before_release(&out);
        out.release(out.len_in_memory());
    }
    for byte in b"\na\n\xff\n" {
        socket.write_all(&[*byte]).await.unwrap();
    }
    drop(socket);
    assert_eq!(rest_of(client).await[10..], [&long[..], b"\x81\x02a\n\x82\x02\xff\n"].concat());
}

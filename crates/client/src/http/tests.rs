//! Tests the HTTP client against scripted servers on loopback.

use super::*;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{Receiver, channel};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

/// Answers each connection with the next response, and reports the request heads.
async fn serve(responses: Vec<String>, tls: Option<TlsAcceptor>) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (heads, seen) = channel(16);
    tokio::spawn(async move {
        for response in responses {
            let (stream, _) = listener.accept().await.unwrap();
            let head = match &tls {
                None => answer(stream, &response).await,
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => answer(stream, &response).await,
                    Err(error) => error.to_string(),
                },
            };
            let _ = heads.send(head).await;
        }
    });
    (address, seen)
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(response.as_bytes()).await.unwrap();
    let _ = stream.shutdown().await;
    String::from_utf8(head).unwrap()
}

fn acceptor(own: &rcgen::CertifiedKey<rcgen::KeyPair>) -> TlsAcceptor {
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(leveret_tls::ring_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key.into())
        .unwrap();
    std::sync::Arc::new(config).into()
}

fn response(status: u16, header: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{header}\r\n\r\n{body}")
}

fn ok() -> String {
    response(200, "a: b", "12345678")
}

fn redirect(status: u16, to: &str) -> String {
    response(status, &format!("location: {to}"), "")
}

async fn get(url: &str, options: HttpOptions) -> Result<HttpResponse, HttpError> {
    let url = url.parse().unwrap();
    send(HttpClient::new(&url, options)?.request(Method::GET, &url), 8).await
}

#[tokio::test]
async fn credentials_reach_only_their_own_server() {
    let (other, mut at_other) = serve(vec![ok(), redirect(302, "/again"), ok()], None).await;
    let away = redirect(302, &format!("http://{other}/"));
    let (first, mut at_first) = serve(vec![away; 2], None).await;
    let url = format!("http://u:p@{first}/x");
    assert_eq!(get(&url, HttpOptions::default()).await.unwrap().body, "12345678");
    let second_hop = get(&url, HttpOptions::default()).await.unwrap_err();
    assert!(second_hop.to_string().contains("credentials"), "{second_hop}");
    let head = at_first.recv().await.unwrap();
    for line in ["authorization: Basic dTpw\r", &format!("host: {first}\r"), "user-agent: leveret/"]
    {
        assert!(head.contains(line), "{head}");
    }
    for _ in 0..2 {
        assert!(!at_other.recv().await.unwrap().contains("authorization"));
    }
}

#[tokio::test]
async fn redirects_are_bounded_and_optional() {
    for (redirects, status, n_redirects, outcome) in [
        (Redirects::Any, 302, REDIRECTS_MAX, Some(200)),
        (Redirects::Any, 302, REDIRECTS_MAX + 1, None),
        (Redirects::SameRequest, 307, 1, Some(200)),
        (Redirects::SameRequest, 302, 1, Some(302)),
        (Redirects::Never, 307, 1, Some(307)),
    ] {
        let script = [vec![redirect(status, "/next"); n_redirects], vec![ok()]].concat();
        let (address, _seen) = serve(script, None).await;
        let options = HttpOptions { redirects, ..HttpOptions::default() };
        let response = get(&format!("http://{address}"), options).await;
        assert_eq!(response.ok().map(|r| r.status.as_u16()), outcome, "{redirects:?} {status}");
    }
}

#[tokio::test]
async fn large_and_late_responses_fail() {
    let (address, _seen) = serve(vec![response(200, "a: b", "123456789")], None).await;
    let large = get(&format!("http://{address}"), HttpOptions::default()).await;
    assert!(matches!(large, Err(HttpError::TooLarge(8))), "{large:?}");
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = HttpOptions { timeout: Some(Duration::from_millis(50)), ..Default::default() };
    let late = get(&format!("http://{}", silent.local_addr().unwrap()), options).await;
    assert!(matches!(late, Err(HttpError::Timeout)), "{late:?}");
}

#[tokio::test]
async fn https_is_verified_and_never_redirected_to_http() {
    let [own, other] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    let (plain, _seen) = serve(vec![ok()], None).await;
    let script = vec![ok(), ok(), ok(), redirect(302, &format!("http://{plain}/"))];
    let (address, _seen) = serve(script, Some(acceptor(&own))).await;
    let url = format!("https://{address}");
    let path = std::env::temp_dir().join(format!("leveret-http-ca-{}", std::process::id()));
    let options = |trust: &Trust| HttpOptions { trust: trust.clone(), ..HttpOptions::default() };
    let file = Trust::file_or_system(&path, "ca");

    std::fs::write(&path, own.cert.pem()).unwrap();
    assert!(get(&url, options(&file)).await.is_ok());
    std::fs::write(&path, other.cert.pem()).unwrap();
    let untrusted = get(&url, options(&file)).await;
    assert!(matches!(untrusted, Err(HttpError::Handshake(_))), "{untrusted:?}");
    assert!(get(&url, options(&Trust::AnyCertificate)).await.is_ok());
    let downgraded = get(&url, options(&Trust::AnyCertificate)).await.unwrap_err();
    assert_eq!(downgraded.to_string(), "refused a redirect from https to http");

    std::fs::remove_file(&path).unwrap();
    assert!(matches!(get(&url, options(&file)).await, Err(HttpError::Tls(_))));
    assert!(get(&format!("http://{plain}"), options(&file)).await.is_ok(), "http needs no CA");
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
    for (text, seconds) in [
        ("7", Some(7)),
        ("Thu, 01 Jan 1970 00:01:30 GMT", Some(30)),
        ("Thu, 01 Jan 1970 00:00:30 GMT", Some(0)),
        ("-1", None),
    ] {
        let headers = HeaderMap::from_iter([(header::RETRY_AFTER, text.parse().unwrap())]);
        let response = HttpResponse { status: StatusCode::OK, headers, body: Bytes::new() };
        assert_eq!(response.retry_after(now), seconds.map(Duration::from_secs), "{text}");
    }
}

#[tokio::test]
async fn only_a_document_without_a_length_may_end_without_close_notify() {
    let tls = acceptor(&rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap()).parse().unwrap();
    tokio::spawn(async move {
        for text in [ok(), response(200, "content-length: 8", "1234"), ok()] {
            let mut stream = tls.accept(listener.accept().await.unwrap().0).await.unwrap();
            // The client's head is one record, so this takes all of it from the socket.
            stream.read_u8().await.unwrap();
            stream.write_all(text.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
        }
    });
    let options = HttpOptions { trust: Trust::AnyCertificate, ..HttpOptions::default() };
    let client = HttpClient::direct(&url, options).unwrap();
    let request = || client.request(Method::GET, &url);
    assert_eq!(send_for_document(request(), 8).await.unwrap().body, "12345678");
    assert!(send_for_document(request(), 8).await.is_err());
    assert!(send(request(), 8).await.is_err());
}

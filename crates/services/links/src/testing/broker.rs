//! The task behind a [`Peer`], which speaks the broker's side of AMQP.

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use leveret_codec::amqp::{AMQPClass, basic, channel, confirm, connection, exchange, queue};
use leveret_codec::amqp_types::{FieldTable, ShortString};
use leveret_codec::{
    Frame, FrameKind, Method, Splitter, Table, decode_content_header, decode_method, put_method,
};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc};

use super::{Peer, Published, Seen};
use crate::amqp::{Binding, Request};
use crate::{Identity, Transport};

type Rule = Box<dyn FnMut(&Request) -> Option<u16> + Send>;

/// The behaviour and the state of a scripted broker.
pub(crate) struct Script {
    /// The version of RabbitMQ that the broker claims to be, if any.
    pub(crate) version: Option<&'static str>,
    pub(crate) tune: connection::Tune,
    /// The client's answer to `tune`.
    pub(crate) tuned: connection::TuneOk,
    pub(crate) rule: Rule,
    /// The text of a refusal.
    pub(crate) reply_text: &'static str,
    pub(crate) n_messages: u32,
    pub(crate) n_consumers: u32,
    pub(crate) is_reading: bool,
    /// Whether basic.consume is answered with 406.
    pub(crate) refuses_consumers: bool,
    /// Whether the methods of an open connection are answered.
    pub(crate) is_answering: bool,
    pub(crate) n_heartbeats: u32,
    /// The bytes that the link has yet to read.
    pub(crate) output: BytesMut,
    pub(crate) closing_channel: Option<u16>,
    pub(crate) content: (Published, u64),
}

impl Default for Script {
    fn default() -> Self {
        Self {
            version: None,
            tune: connection::Tune { channel_max: 2047, frame_max: 131_072, heartbeat: 60 },
            tuned: connection::TuneOk::default(),
            rule: Box::new(|_| None),
            reply_text: "REFUSED - by the script",
            n_messages: 0,
            n_consumers: 0,
            is_reading: true,
            refuses_consumers: false,
            is_answering: true,
            n_heartbeats: 0,
            output: BytesMut::new(),
            closing_channel: None,
            content: Default::default(),
        }
    }
}

/// Completes the handshake and starts the broker's task.
pub(crate) async fn serve(mut stream: impl Transport + 'static, mut script: Script) -> Peer {
    use connection::AMQPMethod as C;
    stream.read_exact(&mut [0; 8]).await.unwrap();
    let mut properties = Table::new();
    properties.insert("cluster_name", "there");
    if let Some(version) = script.version {
        properties.insert("product", "RabbitMQ");
        properties.insert("version", version);
    }
    let capabilities = vec![("consumer_priorities".into(), true.into())];
    properties.insert("capabilities", Table(capabilities));
    let start = connection::Start {
        server_properties: (&properties).into(),
        mechanisms: "AMQPLAIN PLAIN EXTERNAL".into(),
        ..Default::default()
    };
    write(&mut stream, C::Start(start)).await;
    let C::StartOk(start_ok) = read(&mut stream).await else { panic!("no start-ok") };
    write(&mut stream, C::Tune(script.tune.clone())).await;
    let C::TuneOk(tuned) = read(&mut stream).await else { panic!("no tune-ok") };
    let C::Open(open) = read(&mut stream).await else { panic!("no open") };
    write(&mut stream, C::OpenOk(connection::OpenOk {})).await;
    script.tuned = tuned;
    let (script, wake) = (Arc::new(Mutex::new(script)), Arc::new(Notify::new()));
    let (sender, events) = mpsc::channel(1 << 20);
    Peer {
        vhost: open.virtual_host.into(),
        identity: Identity::Login,
        login: (start_ok.mechanism.into(), start_ok.response.as_bytes().to_vec()),
        task: tokio::spawn(run(stream, Arc::clone(&script), Arc::clone(&wake), sender)),
        script,
        wake,
        events,
        last_tag: 0,
    }
}

async fn write(stream: &mut impl Transport, method: connection::AMQPMethod) {
    let mut out = BytesMut::new();
    put_method(&mut out, 0, &AMQPClass::Connection(method));
    stream.write_all(&out).await.unwrap();
    stream.flush().await.unwrap();
}

async fn read(stream: &mut impl Transport) -> connection::AMQPMethod {
    stream.read_exact(&mut [0; 3]).await.unwrap();
    let mut payload = vec![0; stream.read_u32().await.unwrap() as usize];
    stream.read_exact(&mut payload).await.unwrap();
    stream.read_u8().await.unwrap();
    match decode_method(&payload) {
        Ok(Method::Other(AMQPClass::Connection(method))) => method,
        other => panic!("unexpected {other:?}"),
    }
}

async fn run(
    stream: impl Transport,
    script: Arc<Mutex<Script>>,
    wake: Arc<Notify>,
    events: mpsc::Sender<Seen>,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut input = BytesMut::new();
    loop {
        let (is_reading, output) = {
            let script = script.lock();
            (script.is_reading, script.output[..script.output.len().min(16 << 10)].to_vec())
        };
        input.reserve(64 << 10);
        tokio::select! {
            biased;
            () = wake.notified() => {}
            read = reader.read_buf(&mut input), if is_reading => {
                if !matches!(read, Ok(1..)) {
                    let _ = events.try_send(Seen::Closed);
                    return;
                }
                let mut script = script.lock();
                let splitter = Splitter::new(script.tuned.frame_max);
                while let Some((frame, n_bytes)) = splitter.split(&input).unwrap() {
                    if let Some(event) = script.on_frame(frame) {
                        let _ = events.try_send(event);
                    }
                    input.advance(n_bytes);
                }
            }
            written = writer.write(&output), if !output.is_empty() => {
                script.lock().output.advance(written.unwrap_or(output.len()));
            }
        }
    }
}

impl Script {
    fn on_frame(&mut self, frame: Frame<'_>) -> Option<Seen> {
        let (published, body_size) = &mut self.content;
        match frame.kind {
            FrameKind::METHOD => return self.on_method(frame),
            FrameKind::HEADER => {
                let header = decode_content_header(frame.payload).unwrap();
                (published.properties, *body_size) = (header.properties.into(), header.body_size);
            }
            FrameKind::BODY => published.body.extend_from_slice(frame.payload),
            _ => {
                self.n_heartbeats += 1;
                return None;
            }
        }
        let is_complete = published.body.len() as u64 == *body_size;
        is_complete.then(|| Seen::Publish(std::mem::take(published)))
    }

    fn on_method(&mut self, frame: Frame<'_>) -> Option<Seen> {
        let method = match decode_method(frame.payload).unwrap() {
            Method::Publish(publish) => {
                self.content.0 = Published {
                    exchange: String::from_utf8_lossy(publish.exchange).into(),
                    routing_key: String::from_utf8_lossy(publish.routing_key).into(),
                    mandatory: publish.mandatory,
                    ..Published::default()
                };
                return None;
            }
            Method::Ack { delivery_tag: tag, multiple } => {
                return Some(Seen::Ack { tag, multiple });
            }
            Method::Nack { delivery_tag: tag, requeue: true, .. } => {
                return Some(Seen::Requeue { tag });
            }
            Method::Other(AMQPClass::Channel(channel::AMQPMethod::CloseOk(_))) => {
                self.closing_channel = None;
                return None;
            }
            Method::Other(AMQPClass::Connection(connection::AMQPMethod::CloseOk(_))) => {
                return None;
            }
            Method::Other(_) if self.closing_channel == Some(frame.channel) => return None,
            Method::Other(method) => method,
            other => panic!("unexpected {other:?}"),
        };
        let (event, mut reply) = self.answer(method);
        let refusal = match &event {
            Some(Seen::Request(request)) => (self.rule)(request),
            Some(Seen::Consume { .. }) => self.refuses_consumers.then_some(406),
            _ => None,
        };
        if let Some(reply_code) = refusal {
            let reply_text = self.reply_text.into();
            let close = channel::Close { reply_code, reply_text, ..Default::default() };
            reply = AMQPClass::Channel(channel::AMQPMethod::Close(close));
            self.closing_channel = Some(frame.channel);
        }
        if self.is_answering {
            put_method(&mut self.output, frame.channel, &reply);
        }
        event
    }

    fn answer(&self, method: AMQPClass) -> (Option<Seen>, AMQPClass) {
        use AMQPClass::{Basic, Channel, Confirm, Connection, Exchange, Queue};
        use {basic::AMQPMethod as B, channel::AMQPMethod as C};
        match method {
            Connection(_) => {
                (None, Connection(connection::AMQPMethod::CloseOk(Default::default())))
            }
            Channel(C::Open(_)) => (None, Channel(C::OpenOk(Default::default()))),
            Channel(C::Close(_)) => (None, Channel(C::CloseOk(Default::default()))),
            Confirm(_) => (None, Confirm(confirm::AMQPMethod::SelectOk(Default::default()))),
            Basic(B::Qos(qos)) => {
                (Some(Seen::Qos(qos.prefetch_count)), Basic(B::QosOk(Default::default())))
            }
            Basic(B::Consume(consume)) => {
                let consumer_tag = named(&consume.consumer_tag, "amq.ctag-1");
                let event = Seen::Consume {
                    queue: consume.queue.into(),
                    tag: consume.consumer_tag.into(),
                    no_ack: consume.no_ack,
                    arguments: consume.arguments.into(),
                };
                (Some(event), Basic(B::ConsumeOk(basic::ConsumeOk { consumer_tag })))
            }
            Basic(B::Cancel(basic::Cancel { consumer_tag, .. })) => {
                (Some(Seen::Cancel), Basic(B::CancelOk(basic::CancelOk { consumer_tag })))
            }
            Queue(method) => {
                let (request, reply) = answer_queue(method, self.n_messages, self.n_consumers);
                (Some(Seen::Request(request)), Queue(reply))
            }
            Exchange(method) => {
                let (request, reply) = answer_exchange(method);
                (Some(Seen::Request(request)), Exchange(reply))
            }
            other => panic!("unexpected {other:?}"),
        }
    }
}

fn named(name: &ShortString, default: &str) -> ShortString {
    if name.as_str().is_empty() { default.into() } else { name.clone() }
}

fn answer_queue(
    method: queue::AMQPMethod,
    message_count: u32,
    consumer_count: u32,
) -> (Request, queue::AMQPMethod) {
    use queue::AMQPMethod as Q;
    match method {
        Q::Declare(m) => {
            let queue = named(&m.queue, "amq.gen-1");
            let reply = Q::DeclareOk(queue::DeclareOk { queue, message_count, consumer_count });
            let queue::Declare { durable, exclusive, auto_delete, .. } = m;
            let (name, arguments) = (m.queue.into(), m.arguments.into());
            let request = match m.passive {
                true => Request::CheckQueue { name },
                false => Request::DeclareQueue { name, durable, exclusive, auto_delete, arguments },
            };
            (request, reply)
        }
        Q::Delete(m) => {
            (Request::DeleteQueue { name: m.queue.into() }, Q::DeleteOk(Default::default()))
        }
        Q::Bind(m) => (
            Request::BindQueue(binding([m.exchange, m.queue, m.routing_key], m.arguments)),
            Q::BindOk(Default::default()),
        ),
        Q::Unbind(m) => (
            Request::UnbindQueue(binding([m.exchange, m.queue, m.routing_key], m.arguments)),
            Q::UnbindOk(Default::default()),
        ),
        other => panic!("unexpected {other:?}"),
    }
}

fn answer_exchange(method: exchange::AMQPMethod) -> (Request, exchange::AMQPMethod) {
    use exchange::AMQPMethod as X;
    match method {
        X::Declare(m) => {
            let exchange::Declare { durable, auto_delete, internal, .. } = m;
            let (name, kind, arguments) = (m.exchange.into(), m.kind.into(), m.arguments.into());
            let request = match m.passive {
                true => Request::CheckExchange { name },
                false => Request::DeclareExchange {
                    name,
                    kind,
                    durable,
                    auto_delete,
                    internal,
                    arguments,
                },
            };
            (request, X::DeclareOk(Default::default()))
        }
        X::Delete(m) => {
            (Request::DeleteExchange { name: m.exchange.into() }, X::DeleteOk(Default::default()))
        }
        X::Bind(m) => (
            Request::BindExchange(binding([m.source, m.destination, m.routing_key], m.arguments)),
            X::BindOk(Default::default()),
        ),
        X::Unbind(m) => (
            Request::UnbindExchange(binding([m.source, m.destination, m.routing_key], m.arguments)),
            X::UnbindOk(Default::default()),
        ),
        other => panic!("unexpected {other:?}"),
    }
}

fn binding(names: [ShortString; 3], arguments: FieldTable) -> Binding {
    let [source, destination, routing_key] = names.map(String::from);
    Binding { source, destination, routing_key, arguments: arguments.into() }
}

//! The end of a link at its own broker, which passes values to a [`LocalClient`] instead of
//! frames to a socket. Hot path.
//!
//! The link's task runs the broker's side of the connection too, in each step.

mod methods;

use std::future::poll_fn;
use std::task::{Context, Poll};

use leveret_client::handshake::{Agreed, negotiate};
use leveret_codec::amqp::AMQPClass;
use leveret_codec::{Table, short_string};
use leveret_frontend::contract::Protocol as _;
use leveret_frontend::declarer::TopologyReply;
use leveret_frontend::internal::{
    DeliveredRun, Introduction, Login, PackedMessage, Request, Response,
};
use leveret_frontend::memory::{Admission, Reservation, UNCOUNTED_BYTES_MAX};
use leveret_frontend::{Confirmation, ConnectionEnd, ErrorReply, LocalClient};
use leveret_model::Settlement;

use super::control::{Control, Outlet, closed};
use super::event::{Envelope, Event};
use super::wire::FRAME_BYTES_MAX;
use super::{DATA_CHANNEL, Reply};
use crate::endpoint::Endpoint;
use crate::message::Message;
use crate::{Identity, LinkError, LocalSession};

/// The least size of properties that a link with its owner's permissions may publish. It adds
/// headers to messages that may have filled a frame already.
const PROPERTIES_BYTES_MIN: u32 = 1 << 20;

/// The bytes that a buffered request counts besides its message.
const REQUEST_BYTES: usize = size_of::<Request>();

/// The size above which a reservation lasts until the broker has processed its message.
const LARGE_BYTES: usize = 1 << 20;

pub(super) struct Local {
    pub(super) session: Box<dyn LocalSession>,
    /// The memory for the next batch with large messages, or a place in line for it.
    reservation: Option<Reservation>,
    /// The requests since the last step, with their channels.
    unsent: Vec<(u16, Request)>,
    unsent_bytes: usize,
    /// Whether the broker had processed all requests at the end of the last step.
    is_processed: bool,
}

impl Local {
    /// Logs in and opens the vhost. The caller limits the time.
    pub(super) async fn open(
        mut session: Box<dyn LocalSession>,
        (endpoint, identity): (&Endpoint, Identity),
        client_properties: Table,
    ) -> Result<(Self, Agreed), LinkError> {
        let agreed = agree(session.client(), endpoint, identity);
        let (user, password) = endpoint.login();
        let login = || Login { user: user.to_owned(), password: password.to_owned() };
        session.client().introduce(Introduction {
            client_properties,
            login: (identity == Identity::Login).then(login),
            channel_max: agreed.channel_max,
            frame_max: agreed.frame_max,
        });
        session.client().submit(Request::Open { vhost: endpoint.vhost().into() });
        poll_fn(|cx| {
            while session.poll_turn(cx) {}
            let client = session.client();
            let Some(error) = client.connection_error() else {
                return client.next_response().map_or(Poll::Pending, |_opened| Poll::Ready(Ok(())));
            };
            let error = refusal("connection", error);
            let is_login = !matches!(client.end(), ConnectionEnd::ByServer { .. });
            Poll::Ready(Err(if is_login { error.context("login failed") } else { error }))
        })
        .await?;
        Ok((
            Self {
                session,
                reservation: None,
                unsent: Vec::new(),
                unsent_bytes: 0,
                is_processed: true,
            },
            agreed,
        ))
    }

    #[inline]
    pub(super) fn has_memory_for(&self, message: &Message) -> bool {
        let fits =
            |reserved: &Reservation| self.unsent_bytes + message.n_bytes() <= reserved.bytes();
        message.body_bytes() <= UNCOUNTED_BYTES_MAX || self.reservation.as_ref().is_some_and(fits)
    }

    /// Ends the reservation of the last batch, which the broker now counts itself, and asks for the
    /// next. A link that cannot publish holds neither memory nor a place in line.
    pub(super) fn poll_memory(&mut self, bytes: Option<usize>, cx: &Context<'_>) -> bool {
        let is_large = self.reservation.as_ref().is_some_and(|it| it.bytes() > LARGE_BYTES);
        if is_large && !self.is_flushed() {
            // Nothing else counts a message that has been read from its file.
            return false;
        }
        let waiting = self.reservation.take().filter(Reservation::is_waiting);
        let Some(bytes) = bytes else { return false };
        if !self.is_flushed() || !self.session.announce_publish() {
            return false;
        }
        let reservation = waiting.unwrap_or_else(|| self.session.reservation());
        self.reservation.insert(reservation).grow_to(bytes, cx.waker()) == Admission::Granted
    }

    #[inline]
    pub(super) fn publish(&mut self, message: PackedMessage, mandatory: bool) {
        self.unsent_bytes += message.n_bytes();
        self.push(DATA_CHANNEL, Request::Forward { message, mandatory });
    }

    /// Settles the delivery `tag`, or with `is_multiple` all up to it, where 0 means all.
    pub(super) fn settle(&mut self, tag: u64, is_multiple: bool, how: Settlement) {
        let request = match (is_multiple, tag) {
            (false, _) => Request::Settle { tag, how },
            (true, 0) => Request::SettleAll(how),
            (true, _) => Request::SettleThrough { tag, how },
        };
        self.push(DATA_CHANNEL, request);
    }

    #[inline]
    fn push(&mut self, channel: u16, request: Request) {
        self.unsent_bytes += REQUEST_BYTES;
        self.unsent.push((channel, request));
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.unsent.is_empty() && self.is_processed
    }

    /// Passes the buffered requests to the broker and lets it work. Returns whether it has.
    pub(super) fn poll_turn(&mut self, cx: &mut Context<'_>) -> bool {
        let client = self.session.client();
        let has_sent = !self.unsent.is_empty();
        self.unsent.drain(..).for_each(|(channel, request)| client.submit_on(channel, request));
        self.unsent_bytes = 0;
        let has_worked = self.session.poll_turn(cx);
        self.is_processed = self.session.client().is_flushed();
        has_sent || has_worked
    }

    /// Passes the broker's results to `control` and `handle`. Returns whether there were any.
    pub(super) fn read(
        &mut self,
        control: &mut Control,
        mut handle: impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        let mut has_read = false;
        let is_readable = self.session.take_output();
        if is_readable == Ok(true) {
            for channel in 1..=LocalClient::LINK_CHANNEL_MAX {
                has_read |= self.read_channel(channel, control, &mut handle)?;
            }
        }
        let client = self.session.client();
        control.set_blocked(client.blocked_reason());
        if let Some(error) = client.connection_error() {
            control.on_closed();
            return Err(refusal("connection", error));
        }
        is_readable.inspect_err(|_| control.on_closed())?;
        Ok(has_read)
    }

    /// Reads a channel in the order in which the broker would send: a return precedes the confirm
    /// of its message, and an error comes last.
    fn read_channel(
        &mut self,
        channel: u16,
        control: &mut Control,
        handle: &mut impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<bool, LinkError> {
        let mut has_read = false;
        while let Some(response) = self.session.client().next_response_on(channel) {
            has_read = true;
            self.on_response(channel, response, control, handle)?;
        }
        let client = self.session.client();
        while channel == DATA_CHANNEL
            && let Some(confirm) = client.next_confirm()
        {
            has_read = true;
            handle(match confirm {
                Confirmation::Ack { tag, multiple } => {
                    Event::Ack { sequence: tag, is_multiple: multiple }
                }
                Confirmation::Nack { tag } => Event::Nack { sequence: tag, is_multiple: false },
            })?;
        }
        let Some(error) = client.take_channel_error(channel) else { return Ok(has_read) };
        // The replies above may have released further requests for the closed channel.
        self.unsent.retain(|(number, _)| *number != channel);
        control.on_channel_error(channel, refusal("channel", &error)).map(|()| true)
    }

    fn on_response(
        &mut self,
        channel: u16,
        response: Response,
        control: &mut Control,
        handle: &mut impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<(), LinkError> {
        match response {
            Response::Delivered(run) => return deliver(&run, handle),
            Response::Unroutable { address, body_bytes } => {
                return handle(Event::Returned { address: &address, omitted_bytes: body_bytes });
            }
            Response::Subscribed { tag } => {
                control.on_basic_reply();
                return handle(Event::Subscribed(short_string(&tag)));
            }
            Response::Unsubscribed => {
                control.on_basic_reply();
                return handle(Event::Unsubscribed);
            }
            Response::Cancelled => return handle(Event::Cancelled),
            Response::Opened => return control.on_reply(channel, Reply::default(), self),
            Response::Done(TopologyReply { queue, n_messages, n_consumers, description }) => {
                if let Some(description) = description {
                    control.set_description(description);
                }
                let n_messages = u32::try_from(n_messages).unwrap_or(u32::MAX);
                let reply =
                    queue.map(|it| Reply { queue: it.to_string(), n_messages, n_consumers });
                return control.on_reply(channel, reply.unwrap_or_default(), self);
            }
            Response::ChannelClosed => control.on_channel_closed(channel),
            Response::Closed => control.on_closed(),
            other => unreachable!("no request of a link has the response {other:?}"),
        }
        Ok(())
    }
}

impl Outlet for Local {
    fn send(&mut self, channel: u16, method: &AMQPClass) {
        // The link publishes nothing while it closes or declares.
        self.reservation = None;
        // The connection's own requests follow those of its first channel.
        self.push(channel.max(LocalClient::CHANNEL), methods::request(method));
    }
}

/// Returns the limits that a handshake with the broker would result in.
fn agree(client: &LocalClient, endpoint: &Endpoint, identity: Identity) -> Agreed {
    let config = client.config();
    let options = endpoint.options();
    let offered = match config.frame_max {
        limit if limit == 0 || identity == Identity::Login => limit,
        limit => limit.max(PROPERTIES_BYTES_MIN),
    };
    let frame_max = Some(negotiate(options.frame_max, offered)).filter(|limit| *limit > 0);
    Agreed {
        server_properties: config.advertised_properties(),
        channel_max: negotiate(options.channel_max, config.channel_max),
        frame_max: frame_max.map_or(FRAME_BYTES_MAX, |limit| limit.min(FRAME_BYTES_MAX)),
        heartbeat_seconds: 0,
        knows_links: true,
    }
}

fn deliver(
    run: &DeliveredRun,
    handle: &mut impl FnMut(Event<'_>) -> Result<(), LinkError>,
) -> Result<(), LinkError> {
    for message in run.messages() {
        let record = message.record;
        let body = message.record.body().bytes();
        handle(Event::Deliver(Envelope {
            consumer_tag: run.consumer_tag.as_bytes(),
            tag: message.tag,
            is_redelivered: message.redelivered,
            address: record.address(),
            sections: record.sections().carried().as_bytes(),
        }))?;
        handle(Event::Header { body_bytes: body.len() as u64, properties: message.properties })?;
        if !body.is_empty() {
            handle(Event::Body(body))?;
        }
    }
    Ok(())
}

fn refusal(subject: &str, error: &ErrorReply) -> LinkError {
    closed(subject, error.code.0, &short_string(&error.text))
}

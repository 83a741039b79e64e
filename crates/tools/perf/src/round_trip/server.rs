//! Hot path. An RPC server, which sends the body of each request back to its reply address.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::SyncSender;

use bytes::BytesMut;
use leveret_codec::{
    ContentHeader, Properties, PropertiesWriter, put_ack, put_body, put_content_header, put_publish,
};

use super::link::{CHANNEL, Link, Part};
use crate::error::PerfError;
use crate::shared::{Event, Run};

/// Runs server `index` until the run stops. Each reply has its own write, as with most client
/// libraries.
pub(crate) fn serve(
    run: &Run,
    index: usize,
    events: &SyncSender<Event>,
    buffer: usize,
) -> Result<(), PerfError> {
    let plan = &run.plan;
    let mut link = Link::open(plan, &format!("leveret perf server {index}"), buffer)?;
    link.consume(&plan.consumer_queues(index), plan.prefetch, plan.ack_every == 0)?;
    let _ = events.send(Event::Ready);
    let frame_max = link.frame_max;
    let mut scratch = Vec::new();
    let mut replying = false;
    let mut received = 0;
    while !run.consuming_stopped() {
        let before = received;
        link.receive_frame(|part, output| {
            match part {
                Part::Header(header) => replying = begin_reply(&header, &mut scratch, output)?,
                Part::Body(body) if replying => put_body(output, CHANNEL, frame_max, body),
                Part::End { tag } => {
                    (replying, received) = (false, received + 1);
                    if plan.ack_every > 0 {
                        put_ack(output, CHANNEL, tag, false);
                    }
                }
                Part::Body(_) | Part::Empty | Part::Blocked(_) => {}
            }
            Ok(())
        })?;
        if received > before {
            run.consumers[index].received.store(received, Relaxed);
            link.flush()?;
        }
    }
    link.close()
}

/// Appends the method and the content header of the reply. Returns `false` if the request has no
/// reply address.
fn begin_reply(
    request: &ContentHeader<'_>,
    scratch: &mut Vec<u8>,
    output: &mut BytesMut,
) -> Result<bool, PerfError> {
    let properties = Properties::new(request.properties);
    let Some(reply_to) = properties.reply_to() else { return Ok(false) };
    // The address: the default exchange and the routing key, as short strings.
    scratch.clear();
    scratch.extend_from_slice(&[0, reply_to.len() as u8]);
    scratch.extend_from_slice(reply_to);
    put_publish(output, CHANNEL, scratch, false);
    scratch.clear();
    let reply = PropertiesWriter {
        content_type: properties.content_type(),
        correlation_id: properties.correlation_id(),
        ..Default::default()
    };
    reply.write(scratch)?;
    put_content_header(output, CHANNEL, request.body_size, scratch);
    Ok(true)
}

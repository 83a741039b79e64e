'use strict';
// A common worker that retries a poison message forever, until a policy with `requeue-limit` bounds it.
// It counts its attempts in `x-death`, but retries with a requeue, which adds nothing to that header.

const MAX_ATTEMPTS = 3;

/** Returns how often the message has been dead-lettered. */
function attempts(message) {
  const deaths = message.properties.headers?.['x-death'] ?? [];
  return deaths.reduce((sum, death) => sum + death.count, 0);
}

/** Calls `handle(body)` for each job, and requeues the job if that throws. */
async function work(channel, queue, handle) {
  await channel.prefetch(1);
  await channel.consume(queue, async (message) => {
    if (message === null) return;
    try {
      await handle(message.content);
    } catch {
      channel.nack(message, false, attempts(message) + 1 < MAX_ATTEMPTS);
      return;
    }
    channel.ack(message);
  });
}

module.exports = { work };

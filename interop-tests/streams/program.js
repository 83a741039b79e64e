'use strict';
// program.py with rabbitmq-stream-js-client. It takes the same arguments, without the client's name.
const { setTimeout: sleep } = require('node:timers/promises');
const { connect, Offset } = require('rabbitmq-stream-js-client');

const BATCH = 5;
const PAUSE_MS = 100;
const NO_OFFSET = /code 19$/;

const report = (event) => console.log(JSON.stringify(event));

function onInterruption(cause) {
  console.error('interrupted:', cause);
  process.exit(1);
}

async function publish(client, name, stream, firstId) {
  const publisher = await client.declarePublisher({ stream, publisherRef: name, connectionClosedListener: onInterruption });
  report({ program: name, sequence: Number(await publisher.getLastPublishingId()) });
  const waiting = new Map();
  publisher.on('publish_confirm', (error, ids) => {
    if (error) onInterruption(error);
    for (const id of ids) waiting.get(Number(id))();
  });
  const send = (id) => new Promise((resolve, reject) => {
    waiting.set(id, resolve);
    publisher.send(Buffer.from(`${name} ${id}`), { publishingId: BigInt(id) }).catch(reject);
  });
  for (let start = Number(firstId); ; start += BATCH) {
    await Promise.all(Array.from({ length: BATCH }, (_, index) => send(start + index)));
    report({ program: name, confirmed: start + BATCH - 1 });
    await sleep(PAUSE_MS);
  }
}

async function consume(client, name, group, superStream) {
  async function afterStoredOffset(reference, stream) {
    try {
      return Offset.offset(await client.queryOffset({ reference, stream }) + 1n);
    } catch (error) {
      if (!NO_OFFSET.test(error.message)) onInterruption(error);
      return Offset.first();
    }
  }

  // The library's own consumer of a super stream cannot start at a stored offset.
  for (const stream of await client.queryPartitions({ superStream })) {
    const options = {
      stream,
      offset: Offset.first(),
      singleActive: true,
      consumerRef: group,
      consumerUpdateListener: afterStoredOffset,
      connectionClosedListener: onInterruption,
    };
    const consumer = await client.declareConsumer(options, ({ offset, content }) => {
      report({ program: name, group, stream, offset: Number(offset), body: content.toString() });
      consumer.storeOffset(offset).catch(onInterruption);
    }, { superStream });
  }
  report({ program: name, subscribed: true });
}

async function main([role, port, ...rest]) {
  const listeners = { metadata_update: onInterruption, connection_closed: onInterruption };
  const client = await connect({ hostname: '127.0.0.1', port: Number(port), username: 'guest', password: 'guest', vhost: '/', listeners });
  await { publish, consume }[role](client, ...rest);
}

main(process.argv.slice(2)).catch(onInterruption);

'use strict';
// Copies messages between queues with rhea: `node relay.js SOURCE TARGET URL...`. It moves on when a node fails.
const rhea = require('rhea');
const WebSocket = require('ws');

const WINDOW = 20;

function relay(source, target, [url, ...others]) {
  const { protocol, hostname: host, port } = new URL(url);
  const place = protocol === 'ws:' ? { connection_details: rhea.websocket_connect(WebSocket)(url, ['amqp']) } : { host, port };
  const connection = rhea.connect({ ...place, username: 'guest', password: 'guest', reconnect: false });
  const sender = connection.open_sender(`/queues/${target}`);
  const receiver = connection.open_receiver({ source: `/queues/${source}`, autoaccept: false, credit_window: 0 });
  const originals = new Map();
  receiver.add_credit(WINDOW);
  receiver.on('message', ({ message: { body, message_id, application_properties }, delivery }) => {
    originals.set(sender.send({ durable: true, body, message_id, application_properties }), delivery);
  });
  for (const [outcome, answer] of [['accepted', 'accept'], ['released', 'release'], ['rejected', 'release']]) {
    sender.on(outcome, ({ delivery }) => {
      originals.get(delivery)[answer]();
      originals.delete(delivery);
      receiver.add_credit(1);
    });
  }
  connection.once('disconnected', () => { if (others.length) relay(source, target, others); });
}

const [source, target, ...urls] = process.argv.slice(2);
relay(source, target, urls);

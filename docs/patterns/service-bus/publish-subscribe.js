'use strict';
// Publish and subscribe with Azure's Service Bus SDK. The subscriber completes an order, abandons it after a temporary
// failure, or dead-letters it with a reason. The dead letter stays until the next run, so that the web UI can show it.
const { setTimeout: sleep } = require('node:timers/promises');
const { ServiceBusAdministrationClient, ServiceBusClient } = require('@azure/service-bus');

const CONNECTION_STRING = process.env.SERVICE_BUS_CONNECTION_STRING ?? 'Endpoint=sb://localhost:5672;'
  + 'SharedAccessKeyName=RootManageSharedAccessKey;SharedAccessKey=SAS_KEY_VALUE;UseDevelopmentEmulator=true';
const TOPIC = 'demo-orders';
const SUBSCRIPTION = 'billing';
const ATTEMPTS = 8;

/** A failure that no retry can mend. */
class Invalid extends Error {
  constructor(reason, description) {
    super(description);
    this.reason = reason;
  }
}

async function createEntities() {
  const admin = new ServiceBusAdministrationClient(CONNECTION_STRING);
  if (await admin.topicExists(TOPIC)) await admin.deleteTopic(TOPIC);
  await admin.createTopic(TOPIC, { requiresDuplicateDetection: true });
  await admin.createSubscription(TOPIC, SUBSCRIPTION, { maxDeliveryCount: 5 });
}

/** Resolves once the order is on disk. Its id lets the topic drop the copy that a retry may send. */
async function publish(sender, order) {
  const message = { body: order, messageId: `order-${order.id}`, contentType: 'application/json' };
  for (let attempt = 1; ; attempt++) {
    try {
      return await sender.sendMessages(message);
    } catch (error) {
      // The SDK's own retries would give up on a refused connection, as from a broker that restarts.
      if (attempt === ATTEMPTS || !(error.retryable || error.syscall)) throw error;
      console.log(`order ${order.id} not sent: ${error.message}`);
      await sleep(250 * 2 ** attempt);
    }
  }
}

/** Settles a message by the result of `work`. Returns false if the message will come again. */
async function handle(receiver, message, work) {
  const order = message.body;
  try {
    await work(order, message.deliveryCount);
  } catch (error) {
    if (!(error instanceof Invalid)) {
      // The broker dead-letters the message at its fifth failure.
      await receiver.abandonMessage(message);
      console.log(`order ${order.id} abandoned: ${error.message}`);
      return false;
    }
    await receiver.deadLetterMessage(message, { deadLetterReason: error.reason, deadLetterErrorDescription: error.message });
    console.log(`order ${order.id} dead-lettered: ${error.reason}`);
    return true;
  }
  await receiver.completeMessage(message);
  console.log(`order ${order.id} completed`);
  return true;
}

function charge(order, nFailures) {
  if (order.amount <= 0) throw new Invalid('InvalidAmount', `cannot charge ${order.amount}`);
  if (order.id === 2 && nFailures === 0) throw new Error('the bank is busy');
}

async function main() {
  await createEntities();
  // A send whose connection is lost fails only at this timeout, which is a minute by default.
  const client = new ServiceBusClient(CONNECTION_STRING, { retryOptions: { maxRetries: 0, timeoutInMs: 15_000 } });
  try {
    const orders = [{ id: 1, amount: 20 }, { id: 2, amount: 35 }, { id: 3, amount: -5 }];
    const sender = client.createSender(TOPIC);
    for (const order of orders) await publish(sender, order);

    // A real subscriber would run until it is stopped.
    const receiver = client.createReceiver(TOPIC, SUBSCRIPTION);
    let nOpen = orders.length;
    await new Promise((resolve, reject) => {
      receiver.subscribe({
        async processMessage(message) {
          if (await handle(receiver, message, charge) && --nOpen === 0) resolve();
        },
        processError: async ({ error }) => reject(error),
      }, { autoCompleteMessages: false });
    });
  } finally {
    await client.close();
  }
}

if (require.main === module) main();

module.exports = { publish };

'use strict';
// The JavaScript SDK against the broker of SERVICE_BUS_CONNECTION_STRING. test_javascript.py runs this file.
const assert = require('node:assert/strict');
const { createHmac } = require('node:crypto');
const { describe, it } = require('node:test');
const { setTimeout: sleep } = require('node:timers/promises');
const { ServiceBusAdministrationClient, ServiceBusClient, parseServiceBusConnectionString } = require('@azure/service-bus');
const WebSocket = require('ws');
const { TIMEOUT_MS, after, bodies, take, withBodies } = require('./clients');

const connectionString = process.env.SERVICE_BUS_CONNECTION_STRING;

// A retry would hide a fault.
const options = { retryOptions: { maxRetries: 0 } };
const admin = new ServiceBusAdministrationClient(connectionString, options);
const MANUAL = { maxAutoLockRenewalDurationInMs: 0 };
const DEAD_LETTERS = { subQueueType: 'deadLetter' };

/** Declares a test that gets a client, and a name for its queue or topic. */
function scenario(title, body) {
  it(title, { timeout: 2 * TIMEOUT_MS }, async () => {
    const client = new ServiceBusClient(connectionString, options);
    try {
      await body(client, `js.${title.replaceAll(/\W+/g, '-')}`);
    } finally {
      await client.close();
    }
  });
}

async function all(pages) {
  const items = [];
  for await (const item of pages) items.push(item);
  return items;
}

/** Returns the connection string with a token in place of its key. The token expires after this time. */
function withToken(seconds) {
  const { endpoint, sharedAccessKey, sharedAccessKeyName } = parseServiceBusConnectionString(connectionString);
  const [resource, expiry] = [encodeURIComponent(endpoint), Math.ceil(after(seconds) / 1000)];
  const signature = encodeURIComponent(createHmac('sha256', sharedAccessKey).update(`${resource}\n${expiry}`).digest('base64'));
  const token = `SharedAccessSignature sr=${resource}&sig=${signature}&se=${expiry}&skn=${sharedAccessKeyName}`;
  return `Endpoint=${endpoint};SharedAccessSignature=${token};UseDevelopmentEmulator=true`;
}

const peek = (client, ...path) => client.createReceiver(...path).peekMessages(250);

describe('@azure/service-bus', { concurrency: 6 }, () => {
  scenario('a renewed lock outlasts one that expires', async (client, name) => {
    await admin.createQueue(name, { lockDuration: 'PT5S' });
    await client.createSender(name).sendMessages(withBodies('renewed', 'forgotten'));
    const holder = client.createReceiver(name, MANUAL);
    const [renewed, forgotten] = await take(holder, 2);
    let again;
    while (!again) {
      await holder.renewMessageLock(renewed);
      [again] = await holder.receiveMessages(1, { maxWaitTimeInMs: 500 });
    }
    assert.deepEqual([again.body, again.deliveryCount], ['forgotten', 1]);
    await assert.rejects(holder.completeMessage(forgotten), { code: 'MessageLockLost' });
    await holder.completeMessage(renewed);
    await holder.completeMessage(again);
    assert.deepEqual(await peek(client, name), []);
  });

  scenario('a receiver ends with its token', async (_, name) => {
    await admin.createQueue(name);
    const client = new ServiceBusClient(withToken(4), options);
    await assert.rejects(take(client.createReceiver(name), 1).finally(() => client.close()), { code: 'UnauthorizedAccess' });
  });

  scenario('a queue and a topic schedule and cancel', async (client, name) => {
    const topic = `${name}.topic`;
    await admin.createQueue(name);
    await admin.createTopic(topic);
    await admin.createSubscription(topic, 'all');
    await Promise.all([[name], [topic, 'all']].map(async (path) => {
      const [sender, receiver] = [client.createSender(path[0]), client.createReceiver(...path)];
      const [, cancelled] = await sender.scheduleMessages(withBodies('tomorrow', 'never'), after(86400));
      await sender.cancelScheduledMessages(cancelled);
      const due = after(2);
      await sender.scheduleMessages({ body: 'soon' }, due);
      const [message] = await take(receiver, 1);
      assert.deepEqual([message.body, new Date() >= due], ['soon', true]);
      await receiver.completeMessage(message);
      // A topic keeps the message until the subscription has it on disk, which can follow the delivery.
      while (path[0] === topic && (await admin.getTopicRuntimeProperties(topic)).scheduledMessageCount > 1) await sleep(50);
      assert.deepEqual((await peek(client, path[0])).map((it) => [it.body, it.state]), [['tomorrow', 'scheduled']]);
    }));
  });

  scenario('lists continue after a page', async (client, name) => {
    await admin.createTopic(name);
    await admin.createSubscription(name, 'many');
    const manager = client.createRuleManager(name, 'many');
    const names = Array.from({ length: 102 }, (_, n) => `rule-${100 + n}`);
    await Promise.all(names.map((rule) => manager.createRule(rule, { subject: rule })));
    for (const rules of [manager.listRules(), admin.listRules(name, 'many')]) {
      assert.deepEqual((await all(rules)).map((rule) => rule.name), ['$Default', ...names]);
    }
  });

  scenario('a batch arrives in order with its properties', async (client, name) => {
    await admin.createQueue(name);
    const sender = client.createSender(name);
    const batch = await sender.createMessageBatch();
    const sent = Array.from({ length: 40 }, (_, n) => (
      { body: { n }, messageId: `id ${n}`, subject: 'größe', applicationProperties: { n, even: n % 2 === 0 } }));
    assert.ok(sent.every((message) => batch.tryAddMessage(message)));
    await sender.sendMessages(batch);
    const received = await take(client.createReceiver(name, { receiveMode: 'receiveAndDelete' }), 40);
    const fields = ({ body, messageId, subject, applicationProperties }) => ({ body, messageId, subject, applicationProperties });
    assert.deepEqual(received.map(fields), sent);
    assert.deepEqual(received.map((it) => it.sequenceNumber.toNumber()), sent.map((_, n) => n + 1));
    assert.deepEqual(await peek(client, name), []);
  });

  for (const closesLink of [false, true]) {
    scenario(`each settlement has its effect ${closesLink ? 'after its link has closed' : 'on its link'}`, async (client, name) => {
      await admin.createQueue(name);
      await client.createSender(name).sendMessages(withBodies('done', 'failing', 'invalid', 'early'));
      let receiver = client.createReceiver(name, MANUAL);
      const [done, failing, invalid, early] = await take(receiver, 4);
      if (closesLink) {
        await receiver.close();
        receiver = client.createReceiver(name, MANUAL);
      }
      await receiver.completeMessage(done);
      await receiver.deferMessage(early);
      await receiver.deadLetterMessage(invalid, { deadLetterReason: 'BadAddress', deadLetterErrorDescription: 'no street', by: 'me' });
      await receiver.abandonMessage(failing, { lastError: 'timeout' });
      const [again] = await take(receiver, 1);
      assert.deepEqual([again.body, again.deliveryCount, again.applicationProperties.lastError], ['failing', 1, 'timeout']);
      const [dead] = await take(client.createReceiver(name, DEAD_LETTERS), 1);
      assert.deepEqual(
        [dead.body, dead.deadLetterReason, dead.deadLetterErrorDescription, dead.applicationProperties.by],
        ['invalid', 'BadAddress', 'no street', 'me']);
      assert.deepEqual((await peek(client, name)).map((it) => [it.body, it.state]), [['failing', 'active'], ['early', 'deferred']]);
      const [deferred] = await receiver.receiveDeferredMessages(early.sequenceNumber);
      await receiver.completeMessage(deferred);
      await assert.rejects(receiver.receiveDeferredMessages(early.sequenceNumber), { code: 'MessageNotFound' });
    });
  }

  scenario('a topic drops duplicates and a subscription forwards', async (client, name) => {
    await admin.createQueue(`${name}.target`);
    await admin.createTopic(name, { requiresDuplicateDetection: true });
    await admin.createSubscription(name, 'relay', { forwardTo: `${name}.target` });
    await client.createSender(name).sendMessages(['a', 'again', 'b'].map((body) => ({ body, messageId: body[0] })));
    assert.deepEqual(bodies(await take(client.createReceiver(`${name}.target`), 2)), ['a', 'b']);
  });

  scenario('the rule manager adds filters and actions', async (client, name) => {
    await admin.createTopic(name);
    const filter = { subject: 'sale', applicationProperties: { zone: 'eu' } };
    await admin.createSubscription(name, 'some', { defaultRuleOptions: { name: 'eu', filter } });
    const [manager, sender] = [client.createRuleManager(name, 'some'), client.createSender(name)];
    await manager.createRule('heavy', { sqlExpression: 'kg >= 30' }, { sqlExpression: "SET sys.Label = 'freight'" });
    await assert.rejects(manager.createRule('heavy', { sqlExpression: '1 = 1' }), { code: 'MessagingEntityAlreadyExists' });
    const [eu, heavy] = await all(manager.listRules());
    assert.deepEqual([eu.filter.subject, eu.filter.applicationProperties], ['sale', { zone: 'eu' }]);
    assert.deepEqual([heavy.filter.sqlExpression, heavy.action.sqlExpression], ['kg >= 30', "SET sys.Label = 'freight'"]);
    const parcel = (body, zone, kg) => ({ body, subject: 'sale', applicationProperties: { zone, kg } });
    await sender.sendMessages([parcel('light', 'eu', 1), parcel('neither', 'us', 1), parcel('heavy', 'us', 30)]);
    await manager.deleteRule('eu');
    await sender.sendMessages(parcel('too late', 'eu', 1));
    assert.deepEqual((await peek(client, name, 'some')).map((it) => [it.body, it.subject]), [['light', 'sale'], ['heavy', 'freight']]);
  });

  scenario('a session has one owner and keeps its state', async (client, name) => {
    await admin.createQueue(name, { requiresSession: true });
    await client.createSender(name).sendMessages(['ann 1', 'bob 1', 'ann 2'].map((body) => ({ body, sessionId: body.slice(0, 3) })));
    let ann = await client.acceptSession(name, 'ann');
    const [first] = await take(ann, 2);
    await ann.completeMessage(first);
    await ann.setSessionState({ done: 1 });
    await assert.rejects(client.acceptSession(name, 'ann'), { code: 'SessionCannotBeLocked' });
    const bob = await client.acceptNextSession(name);
    assert.deepEqual([bob.sessionId, await bob.getSessionState(), bodies(await bob.peekMessages(5))], ['bob', null, ['bob 1']]);
    await ann.close();
    ann = await client.acceptSession(name, 'ann');
    assert.deepEqual([await ann.getSessionState(), bodies(await take(ann, 1))], [{ done: 1 }, ['ann 2']]);
    assert.ok(await ann.renewSessionLock() > new Date());
  });

  scenario('an update keeps the messages and the counts follow them', async (client, name) => {
    const queue = await admin.createQueue(name);
    await assert.rejects(admin.createQueue(name), { code: 'MessageEntityAlreadyExistsError' });
    await client.createSender(name).sendMessages([...withBodies('a', 'b', 'c'), { body: 'd', scheduledEnqueueTimeUtc: after(3600) }]);
    await admin.updateQueue({ ...queue, maxDeliveryCount: 1 });
    assert.equal((await all(admin.listQueues())).find((it) => it.name === name).maxDeliveryCount, 1);
    const receiver = client.createReceiver(name);
    await receiver.abandonMessage((await take(receiver, 1))[0]);
    let counts;
    while ((counts = await admin.getQueueRuntimeProperties(name)).deadLetterMessageCount === 0 || counts.totalMessageCount > 4) {
      await sleep(100);
    }
    assert.deepEqual([counts.activeMessageCount, counts.scheduledMessageCount, counts.deadLetterMessageCount], [2, 1, 1]);
    await admin.deleteQueue(name);
    assert.equal(await admin.queueExists(name), false);
  });

  scenario('messages pass over WebSocket', async (_, name) => {
    await admin.createQueue(name);
    // The SDK knows only wss, on port 443.
    const { host } = new URL(parseServiceBusConnectionString(connectionString).endpoint);
    class OnThePort extends WebSocket {
      constructor(url, ...rest) {
        super(`ws://${host}${url.slice(url.lastIndexOf('/$'))}`, ...rest);
      }
    }
    const client = new ServiceBusClient(connectionString, { ...options, webSocketOptions: { webSocket: OnThePort } });
    try {
      await client.createSender(name).sendMessages(withBodies('a', 'b'));
      assert.deepEqual(bodies(await take(client.createReceiver(name), 2)), ['a', 'b']);
    } finally {
      await client.close();
    }
  });

  scenario('a status and authorization rules are read back', async (client, name) => {
    const rule = { claimType: 'SharedAccessKey', keyName: 'k', accessRights: ['Send'], primaryKey: 'p'.repeat(44), secondaryKey: 's'.repeat(44) };
    await admin.createQueue(name, { status: 'SendDisabled', authorizationRules: [rule] });
    const queue = await admin.getQueue(name);
    assert.deepEqual([queue.status, queue.authorizationRules], ['SendDisabled', [rule]]);
    await assert.rejects(client.createSender(name).sendMessages({ body: 'refused' }), { code: 'MessagingEntityDisabled' });
  });

  scenario('refusals have the codes of the SDK', async (client, name) => {
    await assert.rejects(client.createSender(name).sendMessages({ body: 'lost' }), { code: 'MessagingEntityNotFound' });
    await admin.createQueue(name);
    const wrongKey = connectionString.replace('SharedAccessKey=', 'SharedAccessKey=not ');
    await assert.rejects(new ServiceBusAdministrationClient(wrongKey, options).getQueue(name), { code: 'UnauthorizedRequestError' });
    for (const refused of [wrongKey, withToken(-10)]) {
      const other = new ServiceBusClient(refused, options);
      await assert.rejects(other.createSender(name).sendMessages({ body: 'refused' }).finally(() => other.close()), { code: 'UnauthorizedAccess' });
    }
  });
});

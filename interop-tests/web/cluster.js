'use strict';
// Three nodes of a test's own, from `LEVERET_BIN`, and the clients that use them.
const amqp = require('amqplib');
const assert = require('node:assert');
const { spawn } = require('node:child_process');
const { randomInt } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs/promises');
const net = require('node:net');
const os = require('node:os');
const path = require('node:path');
const { text } = require('node:stream/consumers');
const { setTimeout: sleep } = require('node:timers/promises');

// Below the ports that the system gives to connections, which might take one before its node does.
const [FIRST_PORT, LAST_PORT] = (process.env.LEVERET_TEST_PORTS ?? '16000-24999').split('-').map(Number);
const WAIT_MS = 60_000;
const tried = new Set();

/** @returns {Promise<number>} a free port that no earlier call has returned */
async function freePort() {
  while (tried.size <= LAST_PORT - FIRST_PORT) {
    const port = randomInt(FIRST_PORT, LAST_PORT + 1);
    if (tried.has(port)) continue;
    tried.add(port);
    const probe = net.createServer().listen(port, '127.0.0.1');
    if (!await once(probe, 'listening').catch(() => null)) continue;
    await once(probe.close(), 'close');
    return port;
  }
  throw new Error('no port is free');
}

/**
 * @param {string} what names the condition in a failure
 * @param {() => Promise<unknown>} condition an error counts as not yet
 */
async function until(what, condition) {
  let failure = '';
  for (const deadline = Date.now() + WAIT_MS; !await condition().catch((error) => { failure = `: ${error}`; }); await sleep(100)) {
    assert.ok(Date.now() < deadline, `waited in vain until ${what}${failure}`);
  }
}

/** A running broker. */
class Node {
  #amqpPort;
  #process;
  #exited;

  constructor(number, folder, seeds, [amqpPort, managementPort], environment) {
    this.name = `rabbit@n${number}`;
    this.url = `http://127.0.0.1:${managementPort}/`;
    this.#amqpPort = amqpPort;
    this.#process = spawn(process.env.LEVERET_BIN, [
      'serve', '--node-name', this.name, '--data-dir', path.join(folder, `n${number}`), '--cluster-listen', seeds[number - 1],
      '--amqp-listen', `127.0.0.1:${amqpPort}`, '--management-listen', `127.0.0.1:${managementPort}`, '--prometheus-listen', '127.0.0.1:0',
    ], { env: { ...environment, LEVERET_CLUSTER_SEEDS: seeds.join(), LEVERET_CLUSTER_SECRET: 'what all nodes know' }, stdio: ['ignore', 'ignore', 'pipe'] });
    this.log = text(this.#process.stderr);
    this.#exited = once(this.#process, 'exit');
  }

  /**
   * Calls the HTTP API as guest.
   * @param {string} method
   * @param {string} resource below /api/
   * @param {object} [body]
   * @returns {Promise<any>} the response's JSON, or null if it is empty
   */
  async api(method, resource, body) {
    const headers = { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' };
    const response = await fetch(`${this.url}api/${resource}`, { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(WAIT_MS) });
    const answer = await response.text();
    assert.ok(response.ok, `${method} ${resource}: ${response.status} ${answer}`);
    return answer ? JSON.parse(answer) : null;
  }

  /**
   * @param {string} name of the connection
   * @param {string} [user] whose password is the same as the name
   * @returns {Promise<{ channel: import('amqplib').ConfirmChannel, close: () => Promise<void> }>} a client that ends with this node at the latest
   */
  async connect(name, user = 'guest') {
    const connection = await amqp.connect(`amqp://${user}:${user}@127.0.0.1:${this.#amqpPort}`, { noDelay: true, clientProperties: { connection_name: name } });
    connection.on('error', (error) => { if (!this.#process.killed) throw error; });
    return { channel: await connection.createConfirmChannel(), close: () => connection.close() };
  }

  async kill() {
    this.#process.kill('SIGKILL');
    await this.#exited;
  }
}

/**
 * Runs `body` with a new cluster, once any of its nodes may fail. A failure prints their logs.
 * @param {(nodes: Node[]) => Promise<void>} body
 * @param {Record<string, string>[]} [environments] the further variables of each node
 */
async function withCluster(body, environments = []) {
  const folder = await fs.mkdtemp(path.join(os.tmpdir(), 'leveret-cluster-'));
  const ports = (count) => Promise.all(Array.from({ length: count }, freePort));
  const seeds = (await ports(3)).map((port) => `127.0.0.1:${port}`);
  const nodes = [];
  const killAll = () => Promise.all(nodes.map((node) => node.kill()));
  try {
    for (const number of [1, 2, 3]) nodes.push(new Node(number, folder, seeds, await ports(2), environments[number - 1]));
    for (const check of ['is-in-service', 'node-is-quorum-critical']) {
      for (const node of nodes) await until(`${node.name} passes ${check}`, () => node.api('GET', `health/checks/${check}`));
    }
    await body(nodes);
  } catch (error) {
    await killAll();
    for (const node of nodes) console.error(`--- ${node.name}\n${await node.log}`);
    throw error;
  } finally {
    await killAll();
    await fs.rm(folder, { recursive: true });
  }
}

module.exports = { freePort, until, withCluster };

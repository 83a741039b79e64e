'use strict';
// Runs the amqplib programs of docs/patterns for clients.py, over one JSON object per line.
//
// A request is answered by `{id, error}`. Each job becomes `{worker, job, body}`, and its handler
// waits until the test sends `{job, failure}`; before that, `{job, extend}` extends its timeout.
const amqp = require('amqplib');
const { createInterface } = require('node:readline');

const channels = new Map();
const jobs = new Map();
let nextJob = 0;

const send = (object) => console.log(JSON.stringify(object));

async function connect(url) {
  const connection = await amqp.connect(url, { noDelay: true });
  // A worker's lost connection shows as a missing job; the test kills the node of some others.
  connection.on('error', (error) => console.error(url, error.message));
  return connection;
}

function handler(worker, program) {
  return (body, extend) => new Promise((resolve, reject) => {
    const job = nextJob++;
    jobs.set(job, ({ extend: ms, failure }) => {
      if (ms) return extend(ms);
      jobs.delete(job);
      return failure ? reject(new (program[failure[0]] ?? Error)(...failure.slice(1))) : resolve();
    });
    send({ worker, job, body: body.toString() });
  });
}

async function run({ id, url, pattern, name, args }) {
  const program = require(`../../docs/patterns/${pattern.replaceAll('_', '-')}`);
  if (name === 'work') {
    const channel = await (await connect(url)).createChannel();
    return program.work(channel, ...args, handler(id, program));
  }
  if (!channels.has(url)) channels.set(url, await (await connect(url)).createConfirmChannel());
  return program[name](channels.get(url), ...args);
}

createInterface({ input: process.stdin })
  .on('close', () => process.exit())
  .on('line', (line) => {
    const request = JSON.parse(line);
    if ('job' in request) jobs.get(request.job)(request);
    else run(request).then(() => null, (error) => error.stack).then((error) => send({ id: request.id, error }));
  });

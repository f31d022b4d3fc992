/** Runs a program whose output must be the same on every server, at any speed. */
const { once } = require('node:events');

const url = process.env.REDIS_URL;

function show(label, value) {
  console.log(`${label}: ${JSON.stringify(value)}`);
}

function fail(error) {
  console.error(error);
  process.exit(1);
}

/** Polls until the condition holds. The test that runs the program sets the deadline. */
async function until(condition) {
  while (!(await condition())) await new Promise((resolve) => setTimeout(resolve, 20));
}

/** Resolves with the value of a promise, or with the message of its error. */
const settle = (promise) => promise.catch((error) => `error: ${error.message}`);

/** If the test has set FAILOVER, lets it kill a node, and waits until it has done so. */
async function allowFailover() {
  if (process.env.FAILOVER === undefined) return;
  console.log('ready for the failover');
  await once(process.stdin, 'data');
}

/** Logs an error that a client reports before it reconnects. */
const logError = (error) => console.error(error.message);

function run(...steps) {
  const runSteps = async () => {
    for (const step of steps) await step();
    process.stdout.write('end\n', () => process.exit(0));
  };
  runSteps().catch(fail);
}

module.exports = { allowFailover, fail, logError, run, settle, show, until, url };

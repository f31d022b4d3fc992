/** Runs a program whose output must be the same on every server, at any speed. */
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

function run(...steps) {
  const runSteps = async () => {
    for (const step of steps) await step();
    process.stdout.write('end\n', () => process.exit(0));
  };
  runSteps().catch(fail);
}

module.exports = { fail, run, settle, show, until, url };

/** The job and the producer loop that Bull and BullMQ share. queue-run.ts describes the protocol. */
const { appendFileSync } = require('node:fs');
const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');

const logError = (error) => console.error(error.message);

async function perform(job) {
  await sleep(10);
  appendFileSync(process.env.DONE_FILE, `${job.data.number}\n`);
}

function produce(enqueue) {
  createInterface({ input: process.stdin }).on('line', (number) => {
    enqueue(number).then(
      () => console.log(`acknowledged ${number}`),
      (error) => console.log(`failed ${number} ${error.message}`),
    );
  });
}

module.exports = { logError, perform, produce };

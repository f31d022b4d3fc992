// Runs a job every second in one of several processes.
// Run `node leader-election.mts NAME [TTL_SECONDS]` several times, and kill the leader.
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'quorate';

const [name = 'ann', ttlSeconds = '10'] = process.argv.slice(2);
const kv = connect(); // reads QUORATE_ENDPOINTS

const leadership = await kv.elect('scheduler', name, { ttlMs: Number(ttlSeconds) * 1000 });
let isInterrupted = false;
process.once('SIGINT', () => (isInterrupted = true));
console.log(`${name} leads with fence ${leadership.fence}`);

while (!isInterrupted && !leadership.signal.aborted) {
  // The transaction fails if this process no longer leads, even if it has not noticed yet.
  const { succeeded } = await leadership.txn().put('{scheduler}/last-run', name).commit();
  if (!succeeded) break;
  await sleep(1000);
}

console.log(`${name} no longer leads`);
process.exitCode = isInterrupted ? 0 : 1;
// Releasing lets the next candidate lead at once, instead of after the TTL.
await leadership.release();
kv.close();

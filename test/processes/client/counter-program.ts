/**
 * Increments a counter under a lock. After reading the counter it stops itself with SIGSTOP, and when it is continued
 * it tries to write anyway. locks.test.ts runs it.
 */
import { connect } from '../../../src/client/index.js';

// An idle stream of batches would keep the process alive for some seconds.
const kv = connect({ endpoints: process.argv[2], timeoutMs: 20_000, batching: false });
const lock = await kv.lock('paused', { ttlMs: 1000 });
const { signal } = lock;
const count = Number((await kv.get('{paused}count')) ?? 0);
console.log('read');
process.kill(process.pid, 'SIGSTOP');
const { aborted } = signal;
const { succeeded } = await lock
  .txn()
  .put('{paused}count', String(count + 1))
  .commit();
await lock.release();
for await (const event of kv.watch({ key: '{paused}count', current: true }))
  if (event.kind === 'synced') break;
// The program must exit although it never closes the client.
console.log(JSON.stringify({ aborted, succeeded }));

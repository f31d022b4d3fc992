// QuorateClient: binary keys, a transaction with an else branch, and error codes.
// Run with: QUORATE_ENDPOINTS=127.0.0.1:7400 node low-level.mjs
import { KvError, QuorateClient } from 'quorate';

const endpoints = (process.env.QUORATE_ENDPOINTS ?? '127.0.0.1:7400').split(',');
const client = new QuorateClient({ endpoints });
const key = Buffer.from('example:owner');

/** Claims the key if it is absent, and returns its owner. */
async function claim(name) {
  const { succeeded, results } = await client.txn({
    compare: [{ key, revision: 0 }],
    then: [{ put: { key, value: Buffer.from(name), ttlMs: 60_000 } }],
    else: [{ get: { key } }],
  });
  return succeeded ? name : Buffer.from(results[0].get.kv.value).toString();
}

try {
  console.log(`owner: ${await claim('ann')}`);
  console.log(`owner: ${await claim('bob')}`);
  await client.increment({ key }).catch((error) => {
    if (!(error instanceof KvError)) throw error;
    console.log(error.code, error.outcome);
  });
} finally {
  client.close();
}

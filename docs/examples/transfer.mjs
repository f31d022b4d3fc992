// Concurrent transfers between two accounts, as optimistic transactions.
// Run with: QUORATE_ENDPOINTS=127.0.0.1:7400 node transfer.mjs
import { connect } from 'quorate';

const kv = connect(); // reads QUORATE_ENDPOINTS
const accounts = kv.namespace('example:bank:').json();

async function transfer(from, to, amount) {
  for (let attempt = 0; attempt < 20; attempt++) {
    const [source, target] = await Promise.all([accounts.entry(from), accounts.entry(to)]);
    if (source.value < amount) throw new Error(`${from} has insufficient funds`);
    const { succeeded } = await accounts
      .txn()
      .check(from, source.revision)
      .check(to, target.revision)
      .put(from, source.value - amount)
      .put(to, target.value + amount)
      .commit();
    if (succeeded) return;
    // Another transfer changed an account after it was read, and nothing was written.
  }
  throw new Error('too many conflicts');
}

try {
  await accounts.txn().put('ann', 100).put('bob', 0).commit();
  await Promise.all([10, 20, 30].map((amount) => transfer('ann', 'bob', amount)));
  const [ann, bob] = await accounts.getMany(['ann', 'bob']);
  console.log(`ann: ${ann}, bob: ${bob}`);
} finally {
  kv.close();
}

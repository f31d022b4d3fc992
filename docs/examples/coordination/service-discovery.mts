// Registers an instance of the service "web", and prints all instances whenever they change.
// Run `node service-discovery.mts ID ADDRESS [TTL_SECONDS]` several times, and kill one of them.
import { randomUUID } from 'node:crypto';
import { connect } from 'quorate';

const [id = '1', address = '127.0.0.1:8080', ttlSeconds = '10'] = process.argv.slice(2);
const kv = connect(); // reads QUORATE_ENDPOINTS
const interrupt = new AbortController();
process.once('SIGINT', () => interrupt.abort());

// The client renews the lease. The tag {services} puts the lease and its key into one slot, which is faster.
const ttlMs = Number(ttlSeconds) * 1000;
const lease = await kv.lease(`{services}/leases/${randomUUID()}`, { ttlMs });
await kv.put(`{services}/web/${id}`, address, { lease: lease.id });

const instances = new Map<string, string>();
const signal = AbortSignal.any([interrupt.signal, lease.signal]);
for await (const event of kv.watch({ prefix: '{services}/web/', current: true, signal })) {
  if (event.kind === 'put') instances.set(event.key, event.value);
  else if (event.kind === 'delete' || event.kind === 'expired') instances.delete(event.key);
  else if (event.kind === 'reset') instances.clear();
  if (event.resumeToken !== undefined) console.log('web:', ...[...instances.values()].sort());
}

// A lost lease ends the process with an error, so that its supervisor starts it again.
lease.signal.throwIfAborted();
await lease.revoke();
kv.close();

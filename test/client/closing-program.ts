/**
 * A program that uses the client at `endpoint` and must exit on its own. closing.test.ts runs it.
 */
import { QuorateClient } from '../../src/client/index.js';
import { KvError } from '../../src/runtime/errors.js';

const [mode, endpoint = ''] = process.argv.slice(2);
const key = Buffer.from('k');
const client = new QuorateClient({ endpoints: [endpoint], timeoutMs: 40_000 });

if (mode === 'connecting') {
  const get = client.get({ key }).catch((error: unknown) => String(error));
  // Waits until the client is connecting.
  await new Promise((resolve) => setTimeout(resolve, 300));
  client.close();
  process.stdout.write(`${String(await get)}\n`);
} else {
  await client.put({ key, value: key });
  await client.get({ key });
  if (mode === 'idle') process.stdout.write('idle\n');
  else await closeInTheMiddle();
}

async function closeInTheMiddle(): Promise<void> {
  const begun = [
    client.put({ key, value: key }),
    client.txn({ then: [{ put: { key, value: key } }] }),
    client.scan({}).next(),
    client.topology(),
  ];
  const codes = begun.map((call) =>
    call.then(
      () => 'answered',
      (error: unknown) => (error instanceof KvError ? error.code : String(error)),
    ),
  );
  // Waits until the request has been sent.
  await new Promise((resolve) => setTimeout(resolve, 100));
  client.close();
  process.stdout.write(`${(await Promise.all(codes)).join(' ')}\n`);
}

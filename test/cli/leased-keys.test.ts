import { expect } from 'chai';
import type { KeyValueMessage } from '../../proto/messages.js';
import { createLeasedKeyTest } from '../../src/cli/kv/leased-keys.js';
import type { QuorateClient } from '../../src/client/index.js';

const entry = (key: string, type = ''): KeyValueMessage => ({
  key: Buffer.from(key),
  value: Buffer.of(),
  revision: 1,
  expiresAtMs: 0,
  type,
});

describe('the leased keys that a dump omits', () => {
  const lease = entry('z', 'lease');
  const kvs = [
    entry('app:lock/{a}.lease/1', 'lease'),
    entry('app:lock/{a}/1'),
    entry('listed'),
    { ...entry('named'), lease },
    entry('plain'),
    lease,
  ];

  async function listOmitted(): Promise<string[]> {
    const client = {
      topology: () => Promise.resolve({ version: 1, level: 8 }),
      scan: () => [{ kvs: [lease] }],
      showLease: () => Promise.resolve({ keys: [Buffer.from('listed')] }),
    } as unknown as QuorateClient;
    return kvs.filter(await createLeasedKeyTest(client, Buffer.of())).map(({ key }) => String(key));
  }

  it('are those that a lease lists, that name one, or that belong to a lock', async () => {
    expect(await listOmitted()).to.deep.equal(['app:lock/{a}/1', 'listed', 'named']);
  });
});

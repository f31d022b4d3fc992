import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { Command } from 'commander';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { restoreBackup } from '../../src/backup/restoring/restore.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { createClusterAccess } from '../../src/cli/backup/cluster-calls.js';
import { addLoadAndDumpCommands } from '../../src/cli/kv/load-dump.js';
import type { QuorateClient } from '../../src/client/index.js';
import { createFakeCut, createStringRecord } from '../backup/support/fake-cut.js';
import { MemoryStore } from '../backup/support/memory-store.js';
import { withNodes } from '../client/support/fake-cluster.js';

const refusal = 'needs cluster level 8, and this cluster has level 7: upgrade its nodes first';

describe('D927: a cluster below the serving level', () => {
  let directory: string;
  before(() => (directory = mkdtempSync(join(tmpdir(), 'quorate-test-'))));
  after(() => rmSync(directory, { recursive: true }));

  for (const [name, ...flags] of [['load'], ['dump'], ['dump', '--scan']] as const)
    it(`is refused by ${['kv', name, ...flags].join(' ')}`, () =>
      withNodes({}, async ({ node }) => {
        Object.assign(node, { version: 1, level: 7 });
        const file = join(directory, `${name}${flags.length}.jsonl`);
        if (name === 'load') writeFileSync(file, '{"key":"a","value":"1"}\n');
        const kv = new Command().exitOverride();
        addLoadAndDumpCommands(kv);
        const argv = [name, file, ...flags, '--endpoints', node.endpoint];
        expect(await kv.parseAsync(argv, { from: 'user' }).catch(String)).to.contain(refusal);
        expect(node.batches).to.deep.equal([]);
      }));

  it('gives a backup no leaders', () =>
    withNodes({}, async ({ client, node }) => {
      Object.assign(node, { version: 1, level: 7 });
      expect(await createClusterAccess(client).findLeaders().catch(String)).to.contain(refusal);
    }));

  it('gets no records from a restore', async () => {
    const repository = new BackupRepository(new MemoryStore());
    const cut = createFakeCut([{ slot: 1, chunks: [[createStringRecord('a', 'b')]] }]);
    const { manifest } = await writeBackup(repository, cut);
    // A restore uses no other part of the client before it checks the level.
    const client = {
      status: () => Promise.resolve({ clusterId: 'new', level: 9 }),
      initCluster: () => Promise.resolve({ version: 1, level: 7 }),
    } as unknown as QuorateClient;
    const options = { endpoints: ['node'], shards: 1, replicas: 1 };
    const restore = restoreBackup(client, repository, manifest, options);
    expect(await restore.catch(String)).to.contain(refusal);
  });
});

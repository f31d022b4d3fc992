import { expect } from 'chai';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import type { HashTreeRoot } from '../../proto/messages.js';
import { groupId, type RaftStatus } from '../../raft/index.js';
import { MiB } from '../../src/runtime/bytes.js';
import { ShardMachine } from '../../src/shard/apply/shard-machine.js';
import { ReplicaChecks } from '../../src/shard/checking/replica-checks.js';
import {
  prefixUpperBound,
  replicaPrefixBytes,
  RocksEngine,
  type Engine,
} from '../../storage/index.js';
import { ManualClock } from '../support/manual-clock.js';
import { releases, unpackArchive } from './recorded-directory.js';

async function* loadShards(engine: Engine): AsyncGenerator<ShardMachine> {
  for (let start: Uint8Array = Buffer.of(0, 0, 0, 1); ;) {
    const pages = engine.iterate({ start, end: Buffer.of(1), pageBytesMax: 1 });
    const [first] = await pages.next();
    await pages.close();
    if (first === undefined) return;
    const machine = new ShardMachine(engine, first.key.subarray(0, replicaPrefixBytes));
    await machine.load();
    yield machine;
    start = prefixUpperBound(machine.prefix);
  }
}

async function readRoot(machine: ShardMachine): Promise<HashTreeRoot> {
  const group = {
    id: groupId(1),
    appliedIndex: 1,
    status: () => ({ restoring: false }) as RaftStatus,
    readFailure: undefined,
    isApplyHalted: false,
  };
  const checks = new ReplicaChecks({
    group,
    machine,
    clock: new ManualClock(),
    log: () => undefined,
  });
  await machine.onVerifyCommand(1);
  for (;;) {
    const { root } = await checks.read({
      shardId: 1,
      atIndex: 1,
      depth: 0,
      slots: [],
      parents: [],
    });
    if (root) return root;
  }
}

describe('the verification of data that earlier releases have written', function () {
  this.timeout(120_000);

  for (const release of releases)
    it(`D630: finds no damage: ${release}`, async () => {
      const directory = unpackArchive(release);
      const state = join(directory, 'node-1', 'state');
      const engine = await RocksEngine.open({ directory: state, memoryBytesMax: 16 * MiB });
      try {
        let keys = 0;
        for await (const machine of loadShards(engine)) {
          expect(await readRoot(machine)).to.deep.include({ damage: '', damagedSlots: [] });
          keys += machine.keys;
        }
        expect(keys).to.be.above(0);
      } finally {
        await engine.close();
        rmSync(directory, { recursive: true });
      }
    });
});

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import fc from 'fast-check';
import { MiB } from '../../../src/runtime/bytes.js';
import { MemoryEngine, RocksEngine } from '../../../storage/index.js';
import { cases, chooseSize, hasAllCases, itWithAllCases } from '../../support/cases.js';
import { IndexWorld } from './index-world.js';

const anySeed = fc.noBias(fc.noShrink(fc.nat()));
const steps = 150;

describe('the key index through migrations, pins, snapshots, flushes and crashes', function () {
  this.timeout(600_000);

  it('D374: has an entry for every value, and its ranges equal a full scan', async () => {
    const reached = new Set<string>();
    await fc.assert(
      fc.asyncProperty(anySeed, async (seed) => {
        const world = new IndexWorld(seed, [new MemoryEngine(), new MemoryEngine()]);
        await world.run(steps);
        for (const situation of world.reached) reached.add(situation);
      }),
      { numRuns: cases(chooseSize({ small: 10, full: 30 }), 1) },
    );
    const moves = [
      'a migrated slot',
      'a migrated pin',
      'an aborted migration',
      'a pin',
      'an unpin',
    ];
    if (hasAllCases)
      expect([...reached]).to.have.members([
        ...moves,
        'absent',
        'building',
        'complete',
        'stale entries',
      ]);
  });

  itWithAllCases('does the same on RocksDB, with restarts in place of crashes', () =>
    fc.assert(
      fc.asyncProperty(anySeed, async (seed) => {
        const directory = mkdtempSync(join(tmpdir(), 'quorate-index-'));
        const engine = await RocksEngine.open({
          directory,
          memoryBytesMax: 16 * MiB,
          recordCacheBytes: MiB,
        });
        try {
          await new IndexWorld(seed, [engine, engine]).run(steps);
        } finally {
          await engine.close();
          rmSync(directory, { recursive: true, force: true });
        }
      }),
      { numRuns: cases(chooseSize({ small: 2, full: 5 })) },
    ),
  );
});

import { expect } from 'chai';
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import {
  buildHeapSnapshotFlags,
  findLeakingClasses,
  captureHeapCensus,
} from '../../scripts/soak/heap-census.js';

/** A program that leaks 400 bytes per simulated write, and also allocates short-lived garbage. */
const leaky = `
class Forgotten { constructor() { this.bytes = new Array(48).fill(0.5); } }
class Passing { constructor() { this.n = 1.5; } }
const kept = [];
process.on('message', (writes) => {
  for (let n = 0; n < writes; n++) { kept.push(new Forgotten()); new Passing(); }
  process.send('done');
});
process.send('ready');
`;

describe('the heap census', () => {
  it('reports the class that leaks, and ignores short-lived garbage', async function () {
    this.timeout(120_000);
    const folder = mkdtempSync(join(tmpdir(), 'quorate-census-'));
    const program = join(folder, 'leaky.cjs');
    writeFileSync(program, leaky);
    const child = fork(program, { execArgv: [...buildHeapSnapshotFlags(folder)] });
    try {
      await once(child, 'message');
      const { pid = 0 } = child;
      const before = await captureHeapCensus(pid, folder);
      const told = once(child, 'message');
      child.send(20_000);
      await told;
      const after = await captureHeapCensus(pid, folder);
      expect(after.get('Forgotten')?.count).to.equal(20_000);
      expect(after.get('Passing')?.count ?? 0).to.be.below(10);
      const names = findLeakingClasses(before, after, 20_000).map(({ name }) => name);
      expect(names).to.deep.equal(['Forgotten']);
      expect(findLeakingClasses(after, after, 20_000)).to.deep.equal([]);
    } finally {
      child.kill('SIGKILL');
      rmSync(folder, { recursive: true, force: true });
    }
  });
});

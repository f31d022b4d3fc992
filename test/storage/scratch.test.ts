import { expect } from 'chai';
import { MemoryEngine, allocateScratch } from '../../storage/index.js';

describe('scratch buffers (short-lived slices of a shared allocation)', () => {
  it('never overlap, at any size', () => {
    const sizes = Array.from({ length: 250 }, (_, n) => (n * 1237) % 10_000);
    const pieces = sizes.map((size, n) => allocateScratch(size).fill(n));
    for (const [n, size] of sizes.entries())
      expect(pieces[n]?.equals(Buffer.alloc(size, n)), `piece ${n}`).to.equal(true);
  });

  it('are copied by the in-memory storage engine, so that a stored value does not keep the shared allocation alive', async () => {
    const [engine, piece] = [new MemoryEngine('steady'), allocateScratch(8).fill(1)];
    const batch = engine.batch();
    batch.put(piece, piece);
    await engine.write(batch, { sync: false });
    const [value] = await engine.getMany([piece]);
    expect(value).to.deep.equal(piece);
    expect(value?.buffer === piece.buffer).to.equal(false);
  });
});

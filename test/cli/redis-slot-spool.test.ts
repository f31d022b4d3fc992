import { expect } from 'chai';
import { KiB } from '../../src/runtime/bytes.js';
import { batchKeysMax, SlotSpool, type SpooledKey } from '../../src/cli/redis/slot-spool.js';
import { Encoding } from '../../src/rdb/format.js';
import { lightJob } from '../../src/shard/executor/job-size.js';
import { slotOf } from '../../src/slots/slot.js';

function buildKey(name: string, n: number, valueBytes = n % 40): SpooledKey {
  const [key, value] = [Buffer.from(name), Buffer.alloc(valueBytes, n)];
  const expandedBytes = key.length + value.length;
  return { key, value, expandedBytes, encoding: Encoding.string, expiresAtMs: n * 2 ** 30 };
}

function sortIntoBatches(keys: readonly SpooledKey[]): readonly (readonly SpooledKey[])[] {
  const spool = new SlotSpool();
  try {
    for (const key of keys) spool.add(key);
    spool.finish();
    return [...spool.listBatches()];
  } finally {
    spool.close();
  }
}

describe('the spool that sorts a snapshot by slot', () => {
  it('returns every key once, in one batch for each slot', () => {
    const keys = Array.from({ length: 20_000 }, (_, n) => buildKey(`key:${n}`, n));
    const batches = sortIntoBatches(keys);
    const describeKey = ({ key, value, expiresAtMs, expandedBytes }: SpooledKey): string =>
      `${String(key)} ${value.toString('hex')} ${expiresAtMs} ${expandedBytes}`;
    expect(batches.flat().map(describeKey).sort()).to.deep.equal(keys.map(describeKey).sort());
    expect(batches.filter((batch) => new Set(batch.map(({ key }) => slotOf(key))).size > 1)).to.eql(
      [],
    );
    expect(batches).to.have.length(new Set(keys.map(({ key }) => slotOf(key))).size);
  });

  it('cuts a crowded slot into batches that are light jobs', () => {
    const keys = Array.from({ length: 3000 }, (_, n) =>
      buildKey(`{redis.db1}${n}`, n, n < 2000 ? 1 : 15 * KiB),
    );
    const batches = sortIntoBatches(keys);
    expect(batches.flat().map(({ key }) => String(key))).to.eql(keys.map(({ key }) => String(key)));
    expect(batches[0]).to.have.length(batchKeysMax);
    for (const batch of batches) {
      expect(batch.length).to.be.below(lightJob.keys);
      expect(batch.reduce((sum, { value }) => sum + value.length, 0)).to.be.below(lightJob.bytes);
    }
  });
});

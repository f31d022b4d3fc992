/** Counts the requests and round trips of a migration between distant nodes, on the manual clock. */
import { expect } from 'chai';
import { inFlightBytesMax } from '../../src/cluster/migration/parallel-scan.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { slotsToSpans } from '../../src/slots/slot-spans.js';
import { slotOf } from '../../src/slots/slot.js';
import { bytes, put } from '../shard/support/command-texts.js';
import { DrivenMigration } from './driven-migration.js';

const distanceMs = 150;
const requestMs = 2 * distanceMs;

describe('a migration between distant nodes', function () {
  this.timeout(600_000);
  let migration: DrivenMigration;
  let keyCount: number;
  beforeEach(() => {
    migration = new DrivenMigration();
    migration.targetMs = requestMs;
    migration.change({ distanceMs });
  });
  afterEach(() => migration.close());

  async function fill(slotCount: number, mib: number): Promise<void> {
    const value = 'v'.repeat(32 * KiB - 100);
    keyCount = 32 * mib;
    for (let n = 0; n < keyCount; n++)
      await migration.two.source.one({
        operation: put(`{${n % slotCount}}${n}`, value),
        session: undefined,
      });
    const slots = Array.from({ length: slotCount }, (_, n) => slotOf(bytes(`${n}`)));
    migration.change({ slots: slotsToSpans(slots.sort((a, b) => a - b)) });
  }

  /** Returns the time until the migration has moved all keys. */
  async function finish(): Promise<number> {
    const ms = await migration.until(() => migration.ended);
    expect(migration.told).to.have.length(1);
    expect(migration.told[0]).to.include({ kind: 'moveSlots', keys: keyCount });
    return ms;
  }

  for (const [slotCount, windowBytes] of [
    [300, inFlightBytesMax],
    [1, inFlightBytesMax / 2],
  ] as const)
    it(`keeps ${windowBytes / MiB} MiB of ${slotCount} slots in flight, and sends each record once`, async () => {
      await fill(slotCount, 24);
      migration.begin();
      expect((await finish()) / requestMs, 'round trips').to.be.below(18);
      expect(migration.peakBytesInFlight).to.be.within(0.8 * windowBytes, 1.1 * windowBytes);
      expect(migration.driver.stats.records).to.equal(keyCount);
    });

  it('keeps its window small if the target is slower than the distance explains', async () => {
    await fill(30, 2);
    migration.targetMs = 3 * requestMs;
    migration.begin();
    await finish();
    expect(migration.peakBytesInFlight).to.be.below(300 * KiB);
  });

  it('keeps to its rate limit', async () => {
    await fill(30, 2);
    migration.change({ bytesPerSecond: 256 * KiB });
    migration.begin();
    expect(await finish()).to.be.at.least(7500);
  });

  it('continues after a lost reply among other requests, and after a pause', async () => {
    await fill(30, 12);
    migration.afterTarget = () => {
      migration.targetMs = migration.requests.length === 6 ? 60_000 : requestMs;
      if (migration.requests.length === 10) migration.change({ goal: 'pause' });
      return Promise.resolve();
    };
    migration.begin();
    await migration.pass(6000);
    expect(migration.driver.stats.records).to.be.below(keyCount / 2);
    migration.change({ goal: 'go' });
    await finish();
  });

  it('returns to large chunks of changes after a failed request', async () => {
    keyCount = 1000;
    let attempts = 0;
    await migration.write(keyCount, 10);
    migration.isTargetAway = () => ++attempts === 2;
    migration.afterTarget = () => migration.write(keyCount, 10);
    migration.begin();
    await finish();
    expect(migration.requests.length).to.be.at.most(10);
  });

  it('catches up with clients that change 1,000 keys during each round trip', async () => {
    keyCount = 1000;
    await migration.write(keyCount, 10);
    migration.afterTarget = () => migration.write(keyCount, 10);
    migration.begin();
    await finish();
    expect(migration.requests.length).to.be.at.most(5);
  });
});

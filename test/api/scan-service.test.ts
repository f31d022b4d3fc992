import { expect } from 'chai';
import type { ScanRequest } from '../../proto/messages.js';
import { ScanService } from '../../src/api/services/scan-service.js';
import { MiB, noBytes } from '../../src/runtime/bytes.js';
import { defaultLimits as limits } from '../../src/config/limits.js';
import { CallMemory } from '../../src/router/memory/call-memory.js';
import type { Router } from '../../src/router/router.js';
import { encodeCursor } from '../../src/shard/reads/scan-cursor.js';
import { slot, slotOf, type Slot } from '../../src/slots/slot.js';
import { errorOf } from '../client/support/fake-cluster.js';
import { ManualClock } from '../support/manual-clock.js';

/** Runs a Scan, and returns the slot to which the service has restricted its page. */
async function findRequestedSlot(request: ScanRequest): Promise<Slot | undefined> {
  let requested: Slot | undefined;
  const scan: Router['scan'] = ({ page }, done) => {
    requested = page.slot;
    done(undefined, { kvs: [], cursor: noBytes, done: true, positions: [], logTimeMs: 1 });
  };
  const router = { scan, clusterId: 'test', mapVersion: () => 1 } as unknown as Router;
  const clock = new ManualClock();
  const service = new ScanService({ router, limits, clock });
  await service.scan(request, {
    ended: false,
    access: () => undefined,
    send: () => Promise.resolve(),
  });
  return requested;
}

describe('the Scan RPC', () => {
  const prefix = Buffer.from('queue/{jobs}/');

  it('reads only the slot of a prefix with a whole hash tag', async () => {
    expect(await findRequestedSlot({ prefix })).to.equal(slotOf(prefix));
    expect(await findRequestedSlot({ prefix: Buffer.from('queue/{jobs') })).to.equal(undefined);
  });

  it('D824: counts a large value from another node until it is sent, and fails if there is no room', async () => {
    const kvs = [{ key: prefix, value: Buffer.alloc(3 * MiB), revision: 1, expiresAtMs: 0 }];
    const scan: Router['scan'] = (_, done) =>
      done(undefined, { kvs, cursor: noBytes, done: true, positions: [], logTimeMs: 1 });
    const router = { scan, clusterId: 'test', mapVersion: () => 1 } as unknown as Router;
    const clock = new ManualClock();
    const memory = new CallMemory(2 * MiB, clock, () => undefined);
    const service = new ScanService({ router, limits, clock, memory });
    const sink = { ended: false, access: () => undefined, send: () => clock.settle() };
    const first = service.scan({ prefix }, sink);
    expect(await errorOf(service.scan({ prefix }, sink))).to.include({ code: 'KV_OVERLOADED' });
    await first;
    expect(memory.bytes).to.equal(0);
  });

  it('keeps the slot or the cursor that its client has sent', async () => {
    expect(await findRequestedSlot({ prefix, slot: 0 })).to.equal(0);
    const cursor = encodeCursor({ slot: slot(2049), from: noBytes });
    expect(await findRequestedSlot({ prefix, cursor })).to.equal(undefined);
  });
});

/** Tests which clocks a restore and a promotion refuse to take their revisions from. */
import { rejects } from 'node:assert/strict';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { checkClock } from '../../src/cli/backup/check-clock.js';
import { createStatus, createTopology } from '../overview/fake-cluster.js';

const nowMs = Date.UTC(2027, 0, 1);
const status = createStatus(buildOperatorReply(createTopology(3, 2)), 1);

function check({
  ownMs = nowMs,
  nodeMs = nowMs,
  takenMs = nowMs,
  trustClock = false,
}): Promise<void> {
  const client = { status: () => Promise.resolve({ ...status, wallMs: nodeMs }) };
  return checkClock(client, { endpoints: ['n1'], takenMs, trustClock }, { wallMs: () => ownMs });
}

describe('the clock of a restore or a promotion', () => {
  it('D911: is refused if it was never set or would overflow the revisions, even if it is trusted', async () => {
    for (const ownMs of [0, Date.UTC(2300, 0, 1)])
      await rejects(check({ ownMs, trustClock: true }), { message: /is implausible/ });
  });

  for (const [field, offsetMs, message] of [
    ['nodeMs', 60_000, /differs from that of n1/],
    ['nodeMs', -60_000, /differs from that of n1/],
    ['takenMs', 60_000, /is before the state was saved/],
  ] as const)
    it(`D911: is refused if ${field} differs by more than ${offsetMs} ms, unless it is trusted`, async () => {
      await check({ [field]: nowMs + offsetMs });
      const beyond = { [field]: nowMs + offsetMs + Math.sign(offsetMs) };
      await rejects(check(beyond), { message });
      await check({ ...beyond, trustClock: true });
    });
});

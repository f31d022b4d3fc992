import { expect } from 'chai';
import { OutcomeCode } from '../../proto/messages.js';
import { getLockCalls, LockCalls } from '../../src/client/coordination/lock-calls.js';
import { KvError } from '../../src/runtime/errors.js';
import { ManualClock } from '../support/manual-clock.js';
import { bytes, errorOf, withNodes } from './support/fake-cluster.js';

const key = bytes('lock/{jobs}/');
const request = { name: 'jobs', id: 'ab'.repeat(12) };
const { signal } = new AbortController();
const clock = new ManualClock();
const outcome = OutcomeCode.NOT_APPLIED;

describe('the lock calls of the client', () => {
  it('repeat a wait that its node has ended at that node, and move on only when it fails', () =>
    withNodes({ nodes: 2 }, async ({ client, nodes }) => {
      const codes = ['KV_DEADLINE', 'KV_DEADLINE', 'KV_UNAVAILABLE', 'KV_LEASE_GONE'];
      for (const node of nodes)
        node.onUnary = () => ({ code: codes.shift() ?? '', outcome, message: 'scripted' });
      const error = await errorOf(getLockCalls(client).lock(key, request, { signal }));
      expect(error.code).to.equal('KV_LEASE_GONE');
      expect(nodes.map(({ unary }) => unary.length)).to.have.members([3, 1]);
    }));

  it('fall back at once when a node has no room, and ask again the next time', () =>
    withNodes({ nodes: 1 }, async ({ client, nodes }) => {
      for (const node of nodes)
        node.onUnary = () => ({ code: 'KV_OVERLOADED', outcome, message: 'scripted' });
      for (const method of ['lock', 'tryLock', 'getLeader'] as const)
        expect(await getLockCalls(client)[method](key, request, {})).to.equal('overloaded');
      expect(nodes.map(({ unary }) => unary.length)).to.deep.equal([3]);
    }));

  it('bound each attempt of Lock by timeoutMs', async () => {
    let attemptMs: number | undefined;
    const calls = new LockCalls({
      clock,
      calls: {
        call: (_method, _request, { longPollMs }) => {
          attemptMs = longPollMs;
          return Promise.reject(
            new KvError('scripted', { code: 'KV_OVERLOADED', outcome: 'notApplied' }),
          );
        },
      },
      createContext: ({ timeoutMs = 10_000 }) => ({ deadline: clock.wallMs() + timeoutMs, signal }),
    });
    await calls.lock(key, request, { timeoutMs: 500 });
    expect(attemptMs).to.equal(500);
  });
});

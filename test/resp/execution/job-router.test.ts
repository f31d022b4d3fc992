import { expect } from 'chai';
import { KvError } from '../../../src/runtime/errors.js';
import { JobRouter } from '../../../src/resp/execution/job-router.js';
import { attachSession, type BuiltJobRequest } from '../../../src/resp/execution/job-sessions.js';
import type { Router, Done } from '../../../src/router/router.js';
import { crossSlotError } from '../../../src/shard/base/shard-errors.js';
import { noLink } from '../../../src/shard/transactions/shard-transactions.js';
import { slotOf } from '../../../src/slots/slot.js';
import { ManualClock } from '../../support/manual-clock.js';
import { createSeededRandom } from '../../support/seeded-random.js';
import { buildTestJob } from '../support/test-job.js';

/** Lists the ways in which a command is tried, if the attempt in one slot fails with `error`. */
function listAttempts(line: string, allowsAnyKeys: boolean, error?: KvError): readonly string[] {
  const attempts: string[] = [];
  const router = {
    findSlot: slotOf,
    coordinate: () => attempts.push('round'),
    execute: (_: unknown, done: Done<never>) => {
      attempts.push('slot');
      done(error, undefined);
    },
  };
  const commands = [line.split(' ').map((word) => Buffer.from(word))];
  const plainPort = { allowsAnyKeys, defaultDatabase: 0 };
  const request = buildTestJob({ commands, version: 2, plainPort });
  const options = {
    random: createSeededRandom(),
    atEndOfTick: setImmediate,
    clock: new ManualClock(),
    link: noLink,
    log: () => undefined,
  };
  new JobRouter(router as unknown as Router, options).execute(
    { ...request, call: {} } as never,
    () => undefined,
  );
  return attempts;
}

describe('the route of a Redis job', () => {
  it('is a round only if its keys span slots and its client may use any keys', () => {
    expect(listAttempts('RENAME {t}a {t}b', true)).to.deep.equal(['slot']);
    expect(listAttempts('RENAME a b', true)).to.deep.equal(['round']);
    expect(listAttempts('MOVE a 1', true)).to.deep.equal(['round']);
    expect(listAttempts('RENAME a b', false, crossSlotError())).to.deep.equal(['slot']);
  });

  it('is a round if only the values are too large for one slot, and the job ignores them', () => {
    const large = new KvError('large', { code: 'KV_TOO_LARGE', outcome: 'notApplied' });
    expect(listAttempts('DEL {t}a {t}b', true, large)).to.deep.equal(['slot', 'round']);
    expect(listAttempts('MGET {t}a {t}b', true, large)).to.deep.equal(['slot']);
  });

  it('begins at the lowest slot for a long pipeline, and so does the inquiry after it', () => {
    const build = (names: string): BuiltJobRequest => {
      const commands = [...names].map((name) => [Buffer.from('INCR'), Buffer.from(name)]);
      const plainPort = { allowsAnyKeys: true, defaultDatabase: 0 };
      return buildTestJob({ commands, version: 2, plainPort });
    };
    // The slots of a to e are 15495, 3300, 7365, 11298 and 15363.
    expect(build('acbde').job.keys.join('')).to.equal('bdeac');
    expect(build('acbd').job.keys.join('')).to.equal('acbd');
    const ticket = { id: new Uint8Array(16), sequence: 1, isInquiry: true };
    expect(attachSession(build('acbde'), ticket, 2).job.keys.join('')).to.equal('b');
  });

  it('D177: changes to a round only after an attempt that left its slot without any effect', () => {
    const lost = new KvError('lost', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
    expect(listAttempts('SORT a BY w*', true, crossSlotError())).to.deep.equal(['slot', 'round']);
    expect(listAttempts('SORT a BY w*', true, lost)).to.deep.equal(['slot']);
  });
});

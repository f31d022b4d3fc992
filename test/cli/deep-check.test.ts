import { expect } from 'chai';
import type {
  CollectionFinding,
  PollCollectionCheckReply,
  StartCollectionCheckRequest,
  TopologyReply,
} from '../../proto/messages.js';
import {
  DeepCheck,
  describeFinding,
  type DeepCheckResult,
} from '../../src/cli/cluster/deep-check.js';
import { KvError } from '../../src/runtime/errors.js';
import { formatSpans } from '../../src/slots/slot-spans.js';

const finding: CollectionFinding = {
  key: Buffer.from('{redis.db2}a\nb'),
  type: 'stream',
  state: 'repaired',
  contradictions: ['one', 'two'],
  lost: 3,
  hidden: 0,
};
const hashSlots = { first: 0, last: 16_383 };
const pin = { slot: 16_384, hashSlot: 7 };

type Answer = Partial<PollCollectionCheckReply> | KvError;

/** Checks a cluster of one shard, which gives these answers to the polls, and has these pins in each pass. */
async function check(
  answers: Answer[],
  pinsByPass: (typeof pin)[][] = [],
  withinMs = 600_000,
): Promise<DeepCheckResult & { readonly skipped: readonly string[] }> {
  const starts: StartCollectionCheckRequest[] = [];
  const empty = {
    findings: [],
    checkedSlots: [],
    collections: 0,
    records: 0,
    done: true,
    error: '',
  };
  const client = {
    topology: () =>
      Promise.resolve({
        shards: [{ shardId: 1 }],
        pins: pinsByPass.shift() ?? [],
      } as unknown as TopologyReply),
    startCollectionCheck: (request: StartCollectionCheckRequest) =>
      Promise.resolve(void starts.push(request)),
    pollCollectionCheck: () => {
      const answer = answers.shift();
      return answer instanceof KvError
        ? Promise.reject(answer)
        : Promise.resolve({ ...empty, ...answer });
    },
  };
  const result = await new DeepCheck(client, true, withinMs).checkAllSlots();
  return { ...result, skipped: starts.map(({ skippedSlots }) => formatSpans(skippedSlots)) };
}

describe('cluster check --deep', () => {
  it('continues with the remaining slots after a change of the leader, and lists a key once', async () => {
    const result = await check([
      { done: false, findings: [finding], checkedSlots: [{ first: 0, last: 9 }], collections: 2 },
      { error: 'the leader has changed' },
      { findings: [finding], checkedSlots: [{ first: 10, last: 16_383 }], collections: 3 },
    ]);
    expect(result).to.deep.include({ collections: 5, findings: [finding], error: '' });
    expect(result.skipped.at(-1)).to.equal('0-9');
  });

  it('checks a hash slot again if its pin has ended unchecked', async () => {
    const answers = [{ checkedSlots: [hashSlots] }, { checkedSlots: [{ first: 7, last: 7 }] }];
    const { error, skipped } = await check(answers, [[pin]]);
    expect([error, skipped.length]).to.deep.equal(['', 2]);
    expect(skipped[1]).to.match(/^0-6, ?8-16383$/);
  });

  it('names the slots that stay unchecked', async () => {
    const { error } = await check(
      [{ checkedSlots: [hashSlots] }],
      Array.from({ length: 100 }, () => [pin]),
      300,
    );
    expect(error).to.match(/slots .*16384 were not checked: they are moving or locked/);
  });

  it('keeps the findings so far if a node refuses the check', async () => {
    const refusal = new KvError('not allowed', {
      code: 'KV_FORBIDDEN',
      outcome: 'notApplied',
    });
    const { error, findings } = await check([{ done: false, findings: [finding] }, refusal]);
    expect(findings).to.deep.equal([finding]);
    expect(error).to.match(/not checked: shard 1: not allowed/);
  });

  it('describes a finding on one line, with its database and its loss', () => {
    expect(describeFinding(finding)).to.equal(
      'stream "a\\nb" in database 2 was repaired: one, and two; entries LOST: 3',
    );
  });
});

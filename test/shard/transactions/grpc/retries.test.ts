/** Tests that a transaction over several slots counts once, wherever its keys are at its retry. */
import { expect } from 'chai';
import type { Write, WriteResult } from '../../../../src/shard/apply/command.js';
import { slotOf, toSlotOrPin } from '../../../../src/slots/slot.js';
import {
  bytes,
  get,
  increment,
  put,
  remove,
  session,
  text,
  transaction,
  write,
} from '../../support/command-texts.js';
import { numberKeys } from '../../support/leases.js';
import { pinAt, unpinAt } from '../../support/pinning.js';
import { Replica } from '../../support/replica.js';
import { ServedShard } from '../../support/served-shard.js';
import { TwoShards } from '../../support/two-shards.js';
import { ReplicaRounds } from './replica-rounds.js';

const once = session(1, 1, { notAfterMs: 9000 });
const transfer = (from: string, to: string): Write =>
  write(transaction([], [increment(from, -1), increment(to, 1)]), once);

async function readValues(replica: Replica, keys: readonly string[]): Promise<readonly string[]> {
  const found = await Promise.all(keys.map((key) => replica.get(key)));
  return found.map((kv) => (kv === undefined ? 'absent' : text(kv.value)));
}

function listRevisions(result: WriteResult | undefined): readonly unknown[] {
  if (result?.kind !== 'transaction') throw new Error(JSON.stringify(result));
  return [result.revision, ...result.results.map((each) => each.kind === 'put' && each.revision)];
}

describe('retries of transactions over several slots', () => {
  it('T7: answers a retry within the same round, and rejects another write with its number', async () => {
    const replica = Replica.fresh();
    const writes = [transfer('a', 'b'), transfer('a', 'b'), transfer('a', 'c')];
    const [first, retry, other] = await new ReplicaRounds(replica).write(writes);
    expect(retry).to.deep.equal(first);
    expect(other).to.include({ refusal: 'sessionMismatch' });
    expect(await readValues(replica, ['a', 'b', 'c'])).to.deep.equal(['-1', '1', 'absent']);
  });

  it('T7: records the result even if the branch that ran wrote nothing', async () => {
    const replica = Replica.fresh();
    const rounds = new ReplicaRounds(replica);
    const txn = transaction([{ kind: 'exists', key: bytes('a'), exists: true }], [put('b', 'v')]);
    const [first] = await rounds.write([write(txn, once)]);
    await replica.one(write(put('a', 'now')));
    expect(await rounds.write([write(txn, once)])).to.deep.equal([first]);
    expect(first).to.include({ succeeded: false });
    expect(await replica.get('b')).to.equal(undefined);
  });

  it('T7: answers a retry after its first key has migrated, and rejects a write after its deadline', async () => {
    const shards = new TwoShards([slotOf(bytes('a'))]);
    const rounds = new ReplicaRounds(shards.source, shards.target);
    const results = await rounds.write([transfer('a', 'b')]);
    await shards.begin();
    await shards.migrate();
    expect(await rounds.write([transfer('a', 'b')])).to.deep.equal(results);
    expect(await readValues(shards.target, ['a'])).to.deep.equal(['-1']);
    const late = { ...transfer('a', 'b'), session: { ...once, sequence: 2 } };
    expect((await rounds.write([late], 9001))[0]).to.include({ refusal: 'sessionExpired' });
  });

  for (const pinned of ['{t}a', '{t}b']) {
    const pin = { slot: toSlotOrPin(16_384), key: bytes(pinned), isPrefix: false };
    const txn = transfer('{t}a', '{t}b');

    it(`T7: answers a retry after a pin of ${pinned} has split the keys`, async () => {
      const replica = Replica.fresh();
      const results = await replica.write([txn]);
      await pinAt(replica, pin, 1);
      expect(await new ReplicaRounds(replica).write([txn])).to.deep.equal(results);
      expect(await readValues(replica, ['{t}a', '{t}b'])).to.deep.equal(['-1', '1']);
    });

    it(`T7: answers a retry after an unpin of ${pinned} has joined the keys`, async () => {
      const replica = Replica.fresh();
      await pinAt(replica, pin, 1);
      const results = await new ReplicaRounds(replica).write([txn]);
      await unpinAt(replica, pin);
      expect(await replica.write([txn])).to.deep.equal(results);
      expect(await readValues(replica, ['{t}a', '{t}b'])).to.deep.equal(['-1', '1']);
    });
  }

  it('rejects a put to a shard with full disks without using up its session, but reads and deletes there', async () => {
    const rounds = new ReplicaRounds(Replica.fresh());
    rounds.keysOnFullDisks = ['b'];
    const error: unknown = await rounds
      .write([transfer('a', 'b')])
      .catch((cause: unknown) => cause);
    expect(error).to.include({ code: 'KV_DISK_FULL', outcome: 'notApplied' });
    const allowed = [
      [put('a', '5'), get('b')],
      [remove('c'), remove('b')],
    ].map((then) => write(transaction([], then)));
    for (const result of await rounds.write(allowed))
      expect(result).to.include({ succeeded: true });
    rounds.keysOnFullDisks = [];
    expect((await rounds.write([transfer('a', 'b')]))[0]).to.have.nested.property(
      'results[0].value',
      4,
    );
  });

  it('gives each transaction of a round its own revision in each slot, and reports that of the first key', async () => {
    const replica = Replica.fresh();
    await replica.write([write(put('b', '1')), write(put('b', '2'))]);
    const both = write(transaction([], [put('a', 'v'), put('b', 'v'), put('{b}2', 'v')]));
    const guarded = write(
      transaction([{ kind: 'exists', key: bytes('c'), exists: false }], [put('a', 'v')]),
    );
    const results = await new ReplicaRounds(replica).write([both, both, guarded]);
    expect(results.map(listRevisions)).to.deep.equal([
      [1, 1, 3, 3],
      [2, 2, 4, 4],
      [0, 3],
    ]);
  });

  it('never rebuilds the results of a large transaction from one revision, even after an unpin', async () => {
    const replica = Replica.fresh();
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{t}7'), isPrefix: true };
    await pinAt(replica, pin, 1);
    const puts = numberKeys('{t}', 500).map((key) => put(key, 'v'));
    const txn = write(transaction([], puts), once);
    const rounds = new ReplicaRounds(replica);
    const first = await rounds.write([txn]);
    expect(first[0]).to.have.property('results').with.length(500);
    expect(await rounds.write([txn])).to.deep.equal(first);
    await unpinAt(replica, pin);
    expect(await replica.write([txn])).to.deep.equal(first);
  });

  it('D62: tells a retry that an else branch with a large result has written another slot', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('large', 'x'.repeat(5000))));
    const compare = { kind: 'exists', key: bytes('a'), exists: true } as const;
    const txn = write(transaction([compare], [], [get('large'), put('b', 'v')]), once);
    const [first, retry] = await new ReplicaRounds(replica).write([txn, txn]);
    expect(first).to.have.nested.property('results[0].kv.value').with.length(5000);
    expect(retry).to.deep.include({
      remembered: { succeeded: false, hasWritten: true, revision: 0 },
    });
  });
});

describe('retries of transactions with many results', () => {
  const mix = (prefix: string): Write['operation'] =>
    transaction(
      [],
      numberKeys(prefix, 200).flatMap((key, n) => [increment(key, n), remove(key), put(key, '1')]),
    );

  it('D242: get all results of a round, in that round and after it', async () => {
    const rounds = new ReplicaRounds(Replica.fresh());
    const txn = write(mix('k'), once);
    const [first, retry] = await rounds.write([txn, txn]);
    expect(first).to.have.property('results').with.length(600);
    expect([retry, ...(await rounds.write([txn]))]).to.deep.equal([first, first]);
  });

  it('D242: get all results in one slot', async () => {
    const served = ServedShard.leading();
    const txn = write(mix('{t}'), { ...once, notAfterMs: 0 });
    await served.written(txn);
    const retry = served.write(txn);
    await served.until('the retry', () => retry.answers.length > 0);
    expect(retry.result.results[0]).to.include({ kind: 'transaction' });
  });

  it('get a summary while the client has 1 MiB of unacknowledged results', async () => {
    const rounds = new ReplicaRounds(Replica.fresh());
    // The result of a get repeats its key, so each transaction has 400 KB of results.
    const key = 'k'.repeat(4000);
    const operation = transaction(
      [],
      [put(key, ''), ...Array.from({ length: 100 }, () => get(key))],
    );
    const kinds: unknown[] = [];
    for (const [n, firstUnacknowledged] of [1, 1, 1, 2].entries()) {
      const txn = {
        operation,
        session: { ...once, sequence: n + 1, firstUnacknowledged },
      };
      await rounds.write([txn]);
      kinds.push((await rounds.write([txn]))[0]?.kind);
    }
    expect(kinds).to.deep.equal(['transaction', 'transaction', 'refused', 'transaction']);
  });
});

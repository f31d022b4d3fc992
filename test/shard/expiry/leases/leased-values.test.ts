/** Tests the values that name their lease. */
import { expect } from 'chai';
import { MemoryEngine } from '../../../../storage/index.js';
import { encodeCommitsCommand } from '../../../../src/shard/apply/codecs/command-codec.js';
import { encodeCommit } from '../../../../src/shard/apply/commands/optimistic-commit.js';
import { copyValueHead, decodeValue } from '../../../../src/shard/apply/codecs/value-codec.js';
import { bytes, increment, put, session, write } from '../../support/command-texts.js';
import { attach, grant, grantWithKeys, toLeaseId } from '../../support/leases.js';
import { Replica } from '../../support/replica.js';
import { ServedShard } from '../../support/served-shard.js';

const key = bytes('{a}key');

async function readRecord({ engine, machine }: Replica): Promise<Uint8Array> {
  const [stored] = await engine.getMany([machine.valueKey(machine.findSlot(key), key)]);
  return stored ?? expect.fail('the key is missing');
}

describe('a leased value', () => {
  it('D202: names its lease until a put, an increment of level 8 or a new expiry detaches it', async () => {
    const replica = Replica.fresh(new MemoryEngine());
    const lease = await grantWithKeys(replica, '{a}lease');
    const expire = (revision: number): Promise<unknown> => {
      const commit = encodeCommit({
        readSet: [{ key, revision }],
        writeSet: [{ kind: 'expiry', key, expiresAtMs: 2 ** 50 }],
      });
      return replica.apply([encodeCommitsCommand([commit], replica.machine.logTimeMs)]);
    };
    const writes = [write(put('{a}key', '2')), write(increment('{a}key', 1))];
    for (const detach of [expire, ...writes.map((each) => () => replica.one(each))]) {
      await replica.one({ ...write(put('{a}key', '1', { lease })), namesLeases: true });
      const stored = await readRecord(replica);
      expect(decodeValue(stored)).to.deep.include({ lease, bytes: bytes('1') });
      await detach(decodeValue(copyValueHead(stored)).revision);
      expect(decodeValue(await readRecord(replica)).lease).to.equal(undefined);
    }
  });

  it('is written once if its put is retried after the upgrade', async () => {
    const replica = Replica.fresh(new MemoryEngine());
    const once = {
      ...attach('{a}key', await grantWithKeys(replica, '{a}lease')),
      session: session(1, 1),
    };
    const [first, retry] = await replica.write([once, { ...once, namesLeases: true }]);
    expect(retry).to.deep.equal(first).and.include({ applied: true });
  });

  it('is written by a leader, and reported by reads unless an earlier release has logged it', async () => {
    const served = ServedShard.leading();
    const lease = toLeaseId('{a}lease', (await served.written(grant('{a}lease'))).results[0]);
    for (const isEarlierEntry of [false, true]) {
      const leased = attach('{a}key', lease);
      await (isEarlierEntry ? served.replica.one(leased) : served.written(leased));
      const read = served.read(['{a}key']);
      await served.settle();
      expect(read.result.values[0]?.lease).to.deep.equal(isEarlierEntry ? undefined : lease);
    }
  });
});

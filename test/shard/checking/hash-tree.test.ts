import { expect } from 'chai';
import { groupId, type RaftStatus } from '../../../raft/index.js';
import { compareHashTrees, type Comparison } from '../../../src/overview/replica-comparison.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import type { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { encodeExpiryKey } from '../../../src/shard/apply/state/expiry-index.js';
import { ReplicaChecks, scanIdleMsMax } from '../../../src/shard/checking/replica-checks.js';
import { slotOf } from '../../../src/slots/slot.js';
import {
  encodeIndexEntry,
  KeyKind,
  kindRange,
  StateDamaged,
  type Pair,
  type SlotInstance,
} from '../../../storage/index.js';
import { itWithAllCases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes } from '../support/command-texts.js';
import { DamagedShard, range, words } from './damaged-shard.js';

const locate = (key: string): SlotInstance => ({ slot: slotOf(bytes(key)), instance: 0 });

describe('the hash tree of a replica', () => {
  let shard: DamagedShard;
  let machine: ShardMachine;
  let clock: ManualClock;
  let checks: ReplicaChecks;
  let stepBytes: number[];

  beforeEach(async () => {
    shard = await DamagedShard.open();
    ({ machine } = shard.served.replica);
    machine.keyIndex.phase = 'complete';
    clock = new ManualClock();
    const group = {
      id: groupId(1),
      appliedIndex: 2,
      status: () => ({ restoring: false }) as RaftStatus,
      readFailure: undefined,
      isApplyHalted: false,
    };
    checks = new ReplicaChecks({ group, machine, clock, log: () => undefined });
    stepBytes = [];
    await shard.run(`MSET ${words(200, (n) => `{s}${n} v`)}`);
    await shard.run('SET ttl v EX 1000');
    await shard.run(`ZADD zset ${words(600, (n) => `${n} m${n}`)}`);
  });
  afterEach(() => shard.close());

  async function write(key: Uint8Array, value: Uint8Array | undefined): Promise<void> {
    const batch = machine.engine.batch();
    if (value === undefined) batch.delete(key);
    else batch.put(key, value);
    await machine.engine.write(batch, { sync: false });
  }

  function readFirst(key: string, kind: KeyKind): Pair {
    const all = kindRange(machine.prefix, locate(key), kind);
    const view = machine.engine.openSnapshot(all);
    const [pair] = view.page({ ...all, lengthMax: 1 });
    view.close();
    return pair ?? expect.fail(`${key} has no record of kind ${kind}`);
  }

  const valueKey = (key: string): Uint8Array => machine.valueKey(slotOf(bytes(key)), bytes(key));
  const indexEntry = (key: string): Uint8Array =>
    encodeIndexEntry(machine.keyIndex.prefix, locate(key), bytes(key));
  const remove = (key: string, kind: KeyKind): Promise<void> =>
    write(readFirst(key, kind).key, undefined);
  const anotherValue = (): Uint8Array =>
    Buffer.concat([readFirst('s', KeyKind.value).value, bytes('!')]);

  /** Compares the state before a change, as node 1, with the state after it, as node 2. */
  async function compareAround(change: () => unknown): Promise<Comparison> {
    await machine.onVerifyCommand(1);
    await change();
    await machine.onVerifyCommand(2);
    return compareHashTrees({
      clock,
      stallMsMax: 1000,
      shardId: 1,
      atIndex: 0,
      nodes: [1, 2],
      checkReplica: (node, request) => checks.read({ ...request, atIndex: node }),
      pace: async (read) => void stepBytes.push(read),
    });
  }

  async function sendSnapshot(): Promise<string> {
    try {
      for await (const chunk of (await machine.openSnapshotStream?.()) ?? [])
        expect(chunk).to.be.instanceOf(Uint8Array);
      return 'sent';
    } catch (error) {
      return String(error);
    }
  }

  const listDamage = ({ roots }: Comparison): string[] =>
    [...roots.values()].map(({ damage }) => damage);

  for (const [what, key, reason, damage] of [
    ['a changed value', '{s}77', 'checksum', () => write(valueKey('{s}77'), anotherValue())],
    ['a value in an unused slot', 'new', 'checksum', () => write(valueKey('new'), anotherValue())],
    ['a lost value', '{s}77', 'checksum', () => write(valueKey('{s}77'), undefined)],
    ['a malformed value', '{s}77', 'decoded', () => write(valueKey('{s}77'), Buffer.of(99))],
    ['a lost element', 'zset', 'checksum', () => remove('zset', KeyKind.element)],
    ['a lost score', 'zset', 'score index', () => remove('zset', KeyKind.score)],
    ['a lost expiry', 'ttl', 'expiry index', () => remove('ttl', KeyKind.expiry)],
  ] as const) {
    it(`D760: passes after a recount of the slot with ${what}`, async () => {
      await damage();
      await shard.served.shard.recount(slotOf(bytes(key)));
      expect(listDamage(await compareAround(() => undefined))).to.deep.equal(['', '']);
      expect(await shard.run('GET {s}76')).to.equal('v');
      expect(await shard.run('ZRANGEBYSCORE zset 600 600')).to.deep.equal(['m600']);
    });

    if (reason === 'checksum')
      it(`D759: fails a snapshot with ${what}, unless no replica is intact`, async () => {
        const mismatches: number[] = [];
        machine.onMismatch = (slots) => mismatches.push(...slots);
        expect(await sendSnapshot()).to.equal('sent');
        await damage();
        expect(await sendSnapshot()).to.match(/do not match their checksum/);
        shard.served.shard.copyAudit.isBeyondRepair = () => Promise.resolve(true);
        expect(await sendSnapshot()).to.equal('sent');
        expect(mismatches).to.deep.equal([locate(key).slot]);
      });

    it(`D630: names the replica, the slot and the key of ${what}`, async () => {
      const found = await compareAround(damage);
      expect(listDamage(found)[0]).to.equal('');
      expect(listDamage(found)[1]).to.contain(reason);
      expect(found).to.deep.include({ slots: [locate(key).slot], keys: [Buffer.from(key)] });
      expect(found.recordKeys).to.have.length(1);
    });
  }

  it('D760: stays the same after a recount of intact slots', async () => {
    const found = await compareAround(async () => {
      for (const key of ['s', 'ttl', 'zset']) await shard.served.shard.recount(slotOf(bytes(key)));
    });
    expect(listDamage(found)).to.deep.equal(['', '']);
    expect(found.slots).to.deep.equal([]);
  });

  it('D630: finds a key that a complete key index lacks, but not while the index is built', async () => {
    await write(indexEntry('ttl'), undefined);
    const found = await compareAround(() => (machine.keyIndex.phase = 'building'));
    expect(listDamage(found)).to.deep.equal(['the key index lacks a key', '']);
    expect(found.slots).to.deep.equal([locate('ttl').slot]);
  });

  it('D630: accepts stale index entries, expiring fields, and the elements of a deleted collection', async () => {
    await shard.run(`HSET hash ${words(600, (n) => `f${n} v`)}`, 'HEXPIRE hash 500 FIELDS 1 f7');
    await shard.run('DEL zset');
    await write(indexEntry('{s}gone'), noBytes);
    const due = {
      ...locate('ttl'),
      dueMs: 2 ** 50,
      kind: 'key',
      revision: 1,
      key: bytes('x'),
    } as const;
    await write(encodeExpiryKey(machine.prefix, due, due), noBytes);
    const found = await compareAround(() => undefined);
    expect(listDamage(found)).to.deep.equal(['', '']);
    expect(found.roots.get(1)?.collections).to.equal(1);
    expect(found.slots).to.deep.equal([]);
  });

  itWithAllCases(
    'reads a large slot in steps, and names at most 16 of its differing keys',
    async () => {
      for (const n of range(300)) await shard.run(`SET {s}large${n} ${'x'.repeat(9000)}`);
      const found = await compareAround(() => shard.run(`MSET ${words(200, (n) => `{s}${n} w`)}`));
      expect(listDamage(found)).to.deep.equal(['', '']);
      expect(found.keys).to.have.length(16);
      for (const key of found.keys) expect(String(key)).to.match(/^\{s\}\d+$/);
      expect(Math.max(...stepBytes)).to.be.within(2 ** 20, 1.1 * 2 ** 20);
    },
  );

  it('D634: reports a bad block as damage without a hash', async () => {
    const found = await compareAround(() => {
      machine.engine.openScan = () => Promise.reject(new StateDamaged('Corruption'));
    });
    expect(found.roots.get(2)).to.include({ hash: '', damage: 'a file has a bad block' });
  });

  for (const [what, change] of [
    ['nobody has read the scan for a minute', () => clock.jump(scanIdleMsMax)],
    ['a snapshot has replaced the state', () => machine.loadCount++],
  ] as const)
    it(`has no result once ${what}`, async () => {
      const { roots, errors } = await compareAround(change);
      expect([...roots.keys()]).to.deep.equal([2]);
      expect(errors.get(1)).to.contain('has no scan of index 1');
    });
});

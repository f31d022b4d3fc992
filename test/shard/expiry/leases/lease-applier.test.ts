/** Tests what `apply` does with leases. */
import { expect } from 'chai';
import fc from 'fast-check';
import { KeyKind, MemoryEngine } from '../../../../storage/index.js';
import {
  encodeFlushCommand,
  encodeWrites,
} from '../../../../src/shard/apply/codecs/command-codec.js';
import type { LeaseId, Write } from '../../../../src/shard/apply/command.js';
import { slotOf } from '../../../../src/slots/slot.js';
import { cases, itWithAllCases } from '../../../support/cases.js';
import {
  bytes,
  ifAbsent,
  increment,
  put,
  remove,
  session,
  transaction,
  write,
} from '../../support/command-texts.js';
import {
  attach,
  countExisting,
  grant,
  grantWithKeys,
  numberKeys,
  renew,
  revoke,
  toLeaseId,
} from '../../support/leases.js';
import { Replica, WholeShard } from '../../support/replica.js';
import { TwoShards } from '../../support/two-shards.js';

const slot = slotOf(bytes('a'));
const rejection = (refusal: string): object => ({ kind: 'refused', refusal });

/** Evicts every record as early as possible, so that a missing `yield` fails. */
class ForgetfulShard extends WholeShard {
  protected override readonly oldBytesMax = 0;
}

function createReplica(): Replica {
  return Replica.fresh(new MemoryEngine(), 1, (...at) => new ForgetfulShard(...at));
}

describe('leases in the state machine', () => {
  it('deletes a lease and its 100 keys in one change, and leaves no record behind', async () => {
    const replica = createReplica();
    const keys = numberKeys('{a}', 100);
    const lease = await grantWithKeys(replica, '{a}lease', keys);
    expect(await replica.get('{a}lease')).to.include({ type: 'lease', revision: lease.revision });
    const before = replica.change('a');
    expect(await replica.one(revoke(lease))).to.deep.equal({ kind: 'revoke' });
    expect(replica.machine.slotState(slot)).to.include({ keys: 0, bytes: 0, checksum: 0 });
    expect(replica.change('a')).to.equal(before + 1);
    expect(await replica.due('a')).to.deep.equal([]);
    expect(await replica.count('a', KeyKind.element)).to.equal(0);
  });

  it('grants once per session and sequence, and only under an absent key', async () => {
    const replica = createReplica();
    const once = { ...grant('{a}lease'), session: session(1, 1) };
    const [first, retry, other] = await replica.write([once, once, grant('{a}lease')]);
    expect([first, retry]).to.deep.equal(
      Array(2).fill({ kind: 'grant', applied: true, revision: 1 }),
    );
    expect(other).to.include({ applied: false });
    const end = { ...revoke(toLeaseId('{a}lease', first)), session: session(1, 2) };
    const results = await replica.write([end, end, once]);
    expect(results).to.deep.equal([{ kind: 'revoke' }, { kind: 'revoke' }, first]);
    expect(await replica.get('{a}lease')).to.equal(undefined);
  });

  it('gives fifty waiters in one log entry fifty different revisions', async () => {
    const replica = createReplica();
    const names = numberKeys('{a}lease', 50);
    const grants = await replica.write(names.map((name) => grant(name)));
    const leases = names.map((name, n) => toLeaseId(name, grants[n]));
    const puts = await replica.write(leases.map((lease, n) => attach(`lock/{a}/${n}`, lease)));
    const revisions = [...grants, ...puts].map((each) => ('revision' in each ? each.revision : 0));
    expect(revisions).to.deep.equal(Array.from({ length: 100 }, (_, n) => n + 1));
  });

  it('rejects the id of an ended lease, also after a new grant under its key', async () => {
    const replica = createReplica();
    const old = await grantWithKeys(replica, '{a}lease');
    await replica.write([revoke(old), grant('{a}lease')]);
    const inTransaction = transaction([], [put('{a}1', 'v'), put('{a}2', 'v', { lease: old })]);
    const writes = [renew(old), revoke(old), attach('{a}1', old), write(inTransaction)];
    expect(await replica.write(writes)).to.deep.equal(Array(4).fill(rejection('leaseGone')));
    expect(replica.machine.keys).to.equal(1);
  });

  it('rejects ordinary writes to a lease, and compares it by its id', async () => {
    const replica = createReplica();
    const lease = await grantWithKeys(replica, '{a}lease', ['{a}1']);
    await replica.one(renew(lease));
    const writes = [put('{a}lease', 'v'), remove('{a}lease'), increment('{a}lease', 1)];
    const results = await replica.write([
      ...writes.map((each) => write(each)),
      ...writes.map((each) => write(transaction([], [remove('{a}1'), each]))),
      attach('{a}lease', lease),
    ]);
    expect(results).to.deep.equal(Array(7).fill(rejection('holdsLease')));
    const isAlive = transaction([{ kind: 'revision', ...lease }], []);
    expect(await replica.one(write(isAlive))).to.include({ succeeded: true });
    expect(replica.machine.keys).to.equal(2);
  });

  it('D158: keeps a key that was written again without the lease, even in the same transaction', async () => {
    const replica = createReplica();
    const lease = await grantWithKeys(replica, '{a}lease', ['{a}put', '{a}moved', '{a}stays']);
    const other = await grantWithKeys(replica, '{a}other', ['{a}moved']);
    await replica.write([
      write(put('{a}put', 'plain')),
      write(put('{a}put', 'v', { lease, condition: ifAbsent })),
      write(transaction([], [put('{a}txn', '1', { lease }), increment('{a}txn', 1)])),
      revoke(lease),
    ]);
    expect(await countExisting(replica, ['{a}put', '{a}moved', '{a}txn'])).to.equal(3);
    expect(await replica.get('{a}stays')).to.equal(undefined);
    await replica.one(revoke(other));
    expect(replica.machine.keys).to.equal(2);
  });

  it('L1: ignores an expiry that a renewal precedes, but not one that an attached key precedes', async () => {
    const replica = createReplica();
    const lease = await grantWithKeys(replica, '{a}lease');
    const renewal = lease.revision + 1;
    const results = await replica.write([
      renew(lease),
      revoke(lease, lease.revision),
      attach('{a}early', lease),
      revoke(lease, renewal),
      attach('{a}late', lease),
    ]);
    expect(results.map(({ kind }) => kind).join()).to.equal('renew,refused,put,revoke,refused');
    expect(replica.machine.keys).to.equal(0);
  });

  itWithAllCases(
    'holds 1,000 keys, drops detached ones when full, and renews without reading them',
    async () => {
      const replica = Replica.fresh();
      const lease = await grantWithKeys(replica, '{a}lease', numberKeys('{a}', 1000));
      const two = transaction([], [put('{a}x', 'v', { lease }), put('{a}y', 'v', { lease })]);
      const results = await replica.write([
        attach('{a}x', lease),
        attach('{a}7', lease),
        write(remove('{a}8')),
        write(two),
        attach('{a}x', lease),
        attach('{a}y', lease),
      ]);
      expect(
        results.map((each) => (each.kind === 'refused' ? each.refusal : each.kind)).join(),
      ).to.equal('leaseFull,put,delete,leaseFull,put,leaseFull');
      const { engine } = replica;
      const read = engine.getManyWithinBytes.bind(engine);
      let readBytes = 0;
      engine.getManyWithinBytes = async (...args) => {
        const values = await read(...args);
        for (const value of values) readBytes += value?.length ?? 0;
        return values;
      };
      await replica.one(renew(lease));
      expect(readBytes).to.be.within(1, 100);
      await replica.one(revoke(lease));
      expect(replica.machine.slotState(slot)).to.include({ keys: 0, bytes: 0 });
    },
  );

  it('holds keys of 512 KiB in all', async () => {
    const replica = Replica.fresh();
    const keys = numberKeys('{a}', 129).map((key) => key.padEnd(4096, '.'));
    const lease = await grantWithKeys(replica, '{a}lease', keys.slice(1));
    expect(await replica.one(attach('{a}0', lease))).to.deep.equal(rejection('leaseFull'));
  });

  it('ends with a flush', async () => {
    const replica = createReplica();
    const lease = await grantWithKeys(replica, '{a}lease', ['{a}1']);
    await replica.apply([encodeFlushCommand([{ first: slot, last: slot }], 1000)]);
    expect(await replica.one(renew(lease))).to.deep.equal(rejection('leaseGone'));
    expect(await replica.due('a')).to.deep.equal([]);
  });

  it('migrates with its keys, including what changes during the copy', async () => {
    const shards = new TwoShards([slot]);
    const { source, target } = shards;
    const kept = await grantWithKeys(source, '{a}kept', numberKeys('{a}k', 40));
    const ended = await grantWithKeys(source, '{a}ended', numberKeys('{a}e', 40));
    await shards.begin();
    await shards.copyAll();
    await source.write([renew(kept), attach('{a}new', kept), revoke(ended)]);
    await shards.migrate();
    expect(await target.due('a')).to.have.length(1);
    expect(target.machine.keys).to.equal(42);
    await target.one(revoke(kept));
    expect(target.machine.slotState(slot)).to.include({ keys: 0, bytes: 0, checksum: 0 });
  });

  it('D158, D915: agrees with a model in which each key names its lease, however the log is batched', async () => {
    const step = fc.record({
      kind: fc.constantFrom(
        'grant',
        'renew',
        'revoke',
        'attach',
        'attach',
        'both',
        'increment',
        'oldIncrement',
        'put',
        'remove',
      ),
      lease: fc.nat(2),
      key: fc.nat(5),
    });
    const property = fc.asyncProperty(
      fc.array(step, { minLength: 30, maxLength: 60 }),
      async (steps) => {
        const replica = createReplica();
        const model = new LeaseModel();
        for (const each of steps) await model.play(replica, each);
        for (const key of numberKeys('{a}', 6))
          expect((await replica.get(key)) !== undefined, key).to.equal(model.owners.has(key));
        const batched = Replica.fresh();
        await batched.apply([encodeWrites(model.writes, 1000)]);
        expect(batched.machine.slotState(slot)).to.deep.equal(replica.machine.slotState(slot));
      },
    );
    await fc.assert(property, { numRuns: cases(100) });
  });
});

class LeaseModel {
  readonly writes: Write[] = [];
  /** The existing keys, each with its lease. */
  readonly owners = new Map<string, LeaseId | undefined>();
  private readonly latestIds = new Map<string, LeaseId>();
  private readonly alive = new Set<LeaseId>();

  async play(replica: Replica, step: { kind: string; lease: number; key: number }): Promise<void> {
    const [name, key] = [`{a}lease${step.lease}`, `{a}${step.key}`];
    const lease = this.latestIds.get(name) ?? { key: bytes(name), revision: 999 };
    const isAlive = this.alive.has(lease);
    const run = async (each: Write, isAccepted: boolean): Promise<boolean> => {
      this.writes.push(each);
      expect((await replica.one(each)).kind !== 'refused', step.kind).to.equal(isAccepted);
      return isAccepted;
    };
    if (step.kind === 'grant') {
      await run(grant(name), true);
      if (isAlive) return;
      const granted = { key: bytes(name), revision: replica.change('a') };
      this.latestIds.set(name, granted);
      this.alive.add(granted);
    } else if (step.kind === 'renew') await run(renew(lease), isAlive);
    else if (step.kind === 'revoke') {
      await run(revoke(lease), isAlive);
      this.alive.delete(lease);
      for (const [each, owner] of this.owners) if (owner === lease) this.owners.delete(each);
    } else if (step.kind === 'attach') {
      if (await run({ ...write(put(key, '1', { lease })), namesLeases: true }, isAlive))
        this.owners.set(key, lease);
    } else if (step.kind === 'both') {
      const both = transaction([], [put(key, '1', { lease }), put('{a}0', '1')]);
      if (await run({ ...write(both), namesLeases: true }, isAlive))
        this.owners.set(key, lease).set('{a}0', undefined);
    } else if (step.kind === 'increment' || step.kind === 'oldIncrement') {
      const keepsLeases = step.kind === 'increment';
      await run({ ...write(increment(key, 1)), keepsLeases }, true);
      this.owners.set(key, keepsLeases ? this.owners.get(key) : undefined);
    } else if (step.kind === 'put') {
      await run(write(put(key, '1')), true);
      this.owners.set(key, undefined);
    } else {
      await run(write(remove(key)), true);
      this.owners.delete(key);
    }
  }
}

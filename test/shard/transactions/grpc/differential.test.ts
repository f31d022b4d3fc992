/** Compares random writes that `apply` evaluates on one slot with the same writes in rounds. */
import { expect } from 'chai';
import fc from 'fast-check';
import { MiB } from '../../../../src/runtime/bytes.js';
import type {
  Compare,
  Condition,
  KeyOperation,
  Operation,
  Write,
  WriteResult,
} from '../../../../src/shard/apply/command.js';
import { HistoryRing } from '../../../../src/shard/history/history-ring.js';
import { isKeyChange } from '../../../../src/shard/history/shard-event.js';
import { cases, chooseSize, hasAllCases } from '../../../support/cases.js';
import {
  bytes,
  get,
  increment,
  put,
  remove,
  session,
  text,
  transaction,
} from '../../support/command-texts.js';
import { grant } from '../../support/leases.js';
import { Replica, WholeShard } from '../../support/replica.js';
import { ReplicaRounds } from './replica-rounds.js';

const names = ['a', 'b', 'c', 'd', 'L', 'M'];

/** One side of the comparison. A revision is named after its key and the write that assigned it. */
class Side {
  readonly replica: Replica;
  private readonly ring = new HistoryRing(4 * MiB);
  private readonly prefix: string;
  private readonly inRounds: boolean;
  private readonly marksLeases: boolean;
  private readonly revisionNames = new Map<string, string>();
  private readonly latestRevisions = new Map<string, number>();
  private readonly grants = new Map<string, number>();
  private readonly sent: Write[] = [];

  /** Without `marksLeases`, rounds keep leases as below cluster level 9. */
  constructor(prefix: string, inRounds: boolean, marksLeases = true) {
    this.marksLeases = marksLeases;
    this.prefix = prefix;
    this.inRounds = inRounds;
    this.replica = Replica.fresh(
      undefined,
      1,
      (...at) => new WholeShard(...at, undefined, this.ring),
    );
  }

  key(name: string): string {
    return this.prefix + name;
  }

  /** The key's revision before this batch, which may be outdated by a delete or an expiry. */
  revision(name: string): number {
    return this.latestRevisions.get(this.key(name)) ?? 0;
  }

  lease(name: string): { key: Uint8Array; revision: number } {
    return { key: bytes(this.key(name)), revision: this.grants.get(name) ?? 1e6 };
  }

  /** Returns the raw results, and the same with named revisions. */
  async run(batch: readonly Step[], logTimeMs: number): Promise<readonly [unknown, unknown]> {
    const writes = batch.map(({ build, hasSession, repeats }): Write => {
      const earlier = repeats === undefined ? undefined : this.sent.at(-repeats);
      const operation = build(this);
      const isRead =
        operation.kind === 'transaction' &&
        [...operation.then, ...operation.else].every(({ kind }) => kind === 'get');
      const under =
        hasSession && !isRead ? session(1, this.sent.length + 1, { notAfterMs: 9000 }) : undefined;
      const flags = { namesLeases: true, keepsLeases: this.marksLeases };
      const sent = earlier ?? { operation, session: under, ...flags };
      this.sent.push(sent);
      return sent;
    });
    const target = this.inRounds ? new ReplicaRounds(this.replica) : this.replica;
    const results = await target.write(writes, logTimeMs);
    const first = this.sent.length - writes.length;
    const named = writes.map(({ operation }, n) => this.name(operation, results[n], first + n));
    return [JSON.stringify(results), named];
  }

  async grant(name: string, logTimeMs: number): Promise<void> {
    const result = await this.replica.one(grant(this.key(name)), logTimeMs);
    if (result.kind === 'grant' && result.applied) this.grants.set(name, result.revision);
  }

  listEvents(): readonly string[] {
    const page = this.replica.machine.history.read(0, Infinity);
    const events = page.kind === 'gap' ? [] : page.entries.flatMap((each) => each.events);
    return events
      .filter(isKeyChange)
      .map(({ kind, key, cause, revision, isNew }) =>
        [kind, text(key), cause, revision, isNew].join(),
      );
  }

  private name(
    operation: Write['operation'] | Operation,
    result: WriteResult | undefined,
    at: number,
  ): unknown {
    if (result?.kind === 'transaction' && operation.kind === 'transaction') {
      const operations = result.succeeded ? operation.then : operation.else;
      return [
        result.succeeded,
        operations.map((each, n) => this.name(each, result.results[n], at)),
      ];
    }
    if (result === undefined || operation.kind === 'transaction') return result;
    const key = text(operation.key);
    const isStored = result.kind === 'increment' || (result.kind === 'put' && result.applied);
    if (isStored && !this.revisionNames.has(`${key} ${result.revision}`)) {
      this.revisionNames.set(`${key} ${result.revision}`, `write ${at}`);
      this.latestRevisions.set(key, result.revision);
    }
    const isSlotRevision = result.kind === 'delete' && result.applied;
    return JSON.stringify(result, function (this: unknown, field, value: unknown) {
      if (field === 'key' || (field === 'revision' && this === result && isSlotRevision))
        return undefined;
      return field === 'revision' ? `${key} ${String(value)}` : value;
    }).replace(/"revision":"([^"]*)"/g, (_, id: string) => this.revisionNames.get(id) ?? 'none');
  }
}

type Build<T> = (side: Side) => T;

interface Step {
  readonly build: Build<Write['operation']>;
  readonly hasSession: boolean;
  /** Sends the write again that was sent this many writes ago. */
  readonly repeats: number | undefined;
}

const name = fc.oneof(
  { weight: 12, arbitrary: fc.constantFrom('a', 'b', 'c', 'd') },
  fc.constant('L'),
);
const leaseName = fc.constantFrom('L', 'M');
const value = fc.constantFrom('1', '7', '', 'text', String(Number.MAX_SAFE_INTEGER));
const ttlMs = fc.constantFrom(0, 0, 50, 300);
const conditionKind = fc.constantFrom('none', 'none', 'none', 'absent', 'revision');

function toCondition(kind: Condition['kind'], side: Side, key: string): Condition {
  return kind === 'revision' ? { kind, revision: side.revision(key) } : { kind };
}

const keyOperation: fc.Arbitrary<Build<KeyOperation>> = fc.oneof(
  {
    weight: 3,
    arbitrary: fc
      .tuple(name, value, ttlMs, conditionKind, fc.boolean(), fc.option(leaseName, { freq: 2 }))
      .map(
        ([key, content, ttl, kind, returnPrevious, lease]) =>
          (side: Side) =>
            put(side.key(key), content, {
              ...(lease === null ? { ttlMs: ttl } : { lease: side.lease(lease) }),
              condition: toCondition(kind, side, key),
              returnPrevious,
            }),
      ),
  },
  fc.tuple(name, conditionKind, fc.boolean()).map(
    ([key, kind, returnPrevious]) =>
      (side: Side) =>
        remove(side.key(key), { condition: toCondition(kind, side, key), returnPrevious }),
  ),
  fc.tuple(name, ttlMs).map(
    ([key, ttl]) =>
      (side: Side) =>
        increment(side.key(key), 2, ttl),
  ),
);

const operations: fc.Arbitrary<readonly Build<Operation>[]> = fc.array(
  fc.oneof(
    { weight: 2, arbitrary: keyOperation },
    name.map((key) => (side: Side) => get(side.key(key))),
  ),
  { maxLength: 4 },
);

const compare = fc
  .tuple(name, fc.constantFrom('exists', 'revision', 'value'), fc.boolean(), value)
  .map(([keyName, kind, exists, content]) => (side: Side): Compare => {
    const key = bytes(side.key(keyName));
    if (kind === 'exists') return { kind, key, exists };
    return kind === 'value'
      ? { kind, key, value: bytes(content) }
      : { kind, key, revision: side.revision(keyName) };
  });

const txn = fc
  .tuple(fc.array(compare, { maxLength: 2 }), operations, operations)
  .filter((lists) => lists.some(({ length }) => length > 0))
  .map(([compares, then, otherwise]) => (side: Side) => {
    const build = <T>(list: readonly Build<T>[]): T[] => list.map((each) => each(side));
    return transaction(build(compares), build(then), build(otherwise));
  });

const revoke = leaseName.map(
  (lease) => (side: Side) => ({ kind: 'revoke', ...side.lease(lease), ifRenewal: 0 }) as const,
);

const step: fc.Arbitrary<Step> = fc.record({
  build: fc.oneof({ weight: 8, arbitrary: txn }, { weight: 2, arbitrary: keyOperation }, revoke),
  hasSession: fc.boolean(),
  repeats: fc.constantFrom(undefined, undefined, undefined, undefined, 1, 3),
});

describe('gRPC writes in rounds', function () {
  this.timeout(600_000);

  it('D174: have the same results, values and events as on one slot', async () => {
    let seen = '';
    const batches = fc.array(fc.array(step, { minLength: 1, maxLength: 5 }), {
      minLength: 4,
      maxLength: 10,
    });
    const property = fc.asyncProperty(batches, fc.boolean(), async (all, marksLeases) => {
      const [direct, joined, spread] = [
        new Side('{t}', false),
        new Side('{t}', true, marksLeases),
        new Side('', true, marksLeases),
      ];
      const readAll: Step = {
        build: (side) =>
          transaction(
            [],
            names.map((each) => get(side.key(each))),
          ),
        hasSession: false,
        repeats: undefined,
      };
      for (const [n, batch] of all.entries()) {
        const logTimeMs = 1000 + 100 * n;
        for (const side of [direct, joined, spread])
          for (const lease of ['L', 'M']) await side.grant(lease, logTimeMs);
        const [raw, named] = await direct.run([...batch, readAll], logTimeMs);
        expect((await joined.run([...batch, readAll], logTimeMs))[0]).to.equal(raw);
        expect((await spread.run([...batch, readAll], logTimeMs))[1]).to.deep.equal(named);
        seen += hasAllCases ? String(raw) : '';
      }
      expect(joined.listEvents()).to.deep.equal(direct.listEvents());
    });
    await fc.assert(property, { numRuns: cases(chooseSize({ small: 60, full: 200 }), 5) });
    if (hasAllCases)
      for (const word of [
        'notInteger',
        'outOfRange',
        'holdsLease',
        'leaseGone',
        '"revoke"',
        '"succeeded":false',
      ])
        expect(seen.includes(word), word).to.equal(true);
  });
});

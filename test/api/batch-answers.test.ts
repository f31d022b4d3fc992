import { expect } from 'chai';
import { createCodec } from '../../proto/definitions.js';
import {
  OutcomeCode,
  type BatchReply,
  type BatchRequest,
  type OperationMessage,
  type OperationResultMessage,
  type RequestHeader,
} from '../../proto/messages.js';
import { BatchService } from '../../src/api/services/batch-service.js';
import { getReplyBytesMax } from '../../src/api/services/reply-size.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { Deadlines } from '../../src/router/calls/deadlines.js';
import { Router, type ShardAccess } from '../../src/router/router.js';
import { Forwarder } from '../../src/router/forwarding/forwarder.js';
import { defaultLimits } from '../../src/config/limits.js';
import { systemClock } from '../../src/runtime/clock.js';
import { Call } from '../../src/shard/base/call.js';
import { slotOf, type Slot } from '../../src/slots/slot.js';
import type { KvError } from '../../src/runtime/errors.js';
import type { KeyValue, WriteResult } from '../../src/shard/apply/command.js';
import { replyFullError } from '../../src/shard/base/shard-errors.js';
import { noWork } from './no-work.js';

const requests = createCodec<BatchRequest>('quorate.v1.BatchRequest');
const replies = createCodec<BatchReply>('quorate.v1.BatchReply');
const key = (text: string): Uint8Array => Buffer.from(text, 'utf8');
const put = (name: string): OperationMessage => ({ put: { key: key(name), value: key('v') } });

/**
 * A fake shard that executes all operations but replies only on demand. All its values have the
 * same size.
 */
class SlowShard implements ShardAccess {
  readonly beginKeyCheck = (): undefined => undefined;
  readonly id = 1;
  readonly isLeader = true;
  readonly leaderNode = 1;
  answer: () => void = () => undefined;
  /** Total number of values read. */
  valuesRead = 0;
  private readonly revision: number;
  private readonly valueBytes: number;

  constructor(revision: number, valueBytes = 0) {
    this.revision = revision;
    this.valueBytes = valueBytes;
  }

  write(...[writes, , done]: Parameters<ShardAccess['write']>): void {
    const { revision } = this;
    const results = writes.map(({ operation }): WriteResult => {
      const previous =
        operation.kind === 'delete' && operation.returnPrevious
          ? this.kvOf(operation.key)
          : undefined;
      const rest = { applied: true, revision, previous };
      return operation.kind === 'delete'
        ? { kind: 'delete', existed: true, ...rest }
        : { kind: 'put', ...rest };
    });
    this.answer = () => {
      done(undefined, { logTimeMs: 1, results, getPositions: () => [] });
    };
  }

  read(...[keys, , { replyBudget: room }, done]: Parameters<ShardAccess['read']>): void {
    const refused = new Map<number, KvError>();
    const values = keys.map((each, n) => {
      if (room === undefined || room.bytes >= room.bytesMax) {
        refused.set(n, replyFullError(room?.bytes ?? 0, room?.bytesMax ?? 0));
        return undefined;
      }
      room.bytes += this.valueBytes;
      this.valuesRead += 1;
      return this.kvOf(each);
    });
    done(undefined, { values, keyErrors: refused, positionsAt: () => [], logTimeMs: 1 });
  }

  scan(): void {
    throw new Error('nothing is scanned');
  }

  readonly execute = noWork;
  readonly executeReadOnly = noWork;

  private kvOf(of: Uint8Array): KeyValue {
    return {
      key: of,
      value: Buffer.alloc(this.valueBytes),
      revision: this.revision,
      expiresAtMs: 0,
    };
  }
}

interface Asked {
  readonly shardOf: (slot: Slot) => ShardAccess;
  readonly isDiskFull?: boolean;
  readonly header?: RequestHeader;
}

/** Sends a batch to a node that leads all shards, and collects the reply. */
function ask(
  operations: OperationMessage[],
  { shardOf, isDiskFull = false, header }: Asked,
): Promise<BatchReply> {
  const clock = systemClock;
  const nowhere = slotOf(key(''));
  const router = new Router({
    features: ClusterFeatures.at(supportedClusterLevel),
    clock,
    forwarder: new Forwarder(clock, { clusterId: '', identity: '' }),
    findRoute: (slot) => ({ kind: 'local', shard: shardOf(slot) }),
    findSlot: slotOf,
    findScanStart: () => ({ hashSlot: nowhere, slot: () => nowhere }),
    findAddress: () => undefined,
    clusterId: 'test',
    mapVersion: () => 1,
    findOwner: () => undefined,
    onOwner: () => undefined,
    onMapVersion: () => undefined,
    isDiskFull: () => isDiskFull,
  });
  const deadlines = new Deadlines(clock);
  const service = new BatchService({ router, limits: defaultLimits, clock, deadlines });
  const deadlineMs = clock.monotonicMs() + 10_000;
  const call = new Call(deadlineMs);
  return new Promise((resolve, reject) => {
    const request = requests.encode({ operations, header: header ?? {} });
    service.handleUnaryBatch(request, call, (error, bytes) => {
      if (bytes === undefined) reject(error instanceof Error ? error : new Error('no reply'));
      else {
        if (header === undefined) expect(bytes.byteLength).to.be.at.most(4 * 1024 * 1024);
        resolve(replies.decode(bytes));
      }
    });
  });
}

const codes = ({ results }: BatchReply): string[] =>
  (results ?? []).map(({ error }) => error?.code ?? '');

describe("a node's reply to a batch of key-value operations", () => {
  it('R51: returns results in operation order, whichever shard replies first', async () => {
    const [one, two] = [new SlowShard(1), new SlowShard(2)];
    const slotOfOne = slotOf(key('one'));
    const shardOf = (slot: Slot): ShardAccess => (slot === slotOfOne ? one : two);
    const reply = ask([put('one'), put('two')], { shardOf });
    two.answer();
    one.answer();
    const { results } = await reply;
    expect(results?.map((result) => result.put?.revision)).to.deep.equal([1, 2]);
  });

  it('R46: executes deletes on a nearly full disk, even in a batch with a rejected put', async () => {
    const shard = new SlowShard(1);
    const operations = [{ delete: { key: key('{s}old') } }, put('{s}new')];
    const reply = ask(operations, { shardOf: () => shard, isDiskFull: true });
    shard.answer();
    expect(codes(await reply)).to.deep.equal(['', 'KV_DISK_FULL']);
  });

  it('replaces each value that exceeds the gRPC message limit with an error', async () => {
    const shard = new SlowShard(1, 1_000_000);
    const operations = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) => ({ get: { key: key(name) } }));
    const reply = await ask(operations, { shardOf: () => shard });
    expect(codes(reply)).to.deep.equal(['', '', '', '', 'KV_TOO_LARGE', 'KV_TOO_LARGE']);
  });

  /** Asks for 7 values of a million bytes, and counts those in the reply. */
  async function countReturnedValues(header: RequestHeader): Promise<number> {
    const shard = new SlowShard(1, 1_000_000);
    const operations = Array.from({ length: 7 }, (_, n) => ({ get: { key: key(`k${n}`) } }));
    const reply = await ask(operations, { shardOf: () => shard, header });
    return codes(reply).filter((code) => code === '').length;
  }

  it('is as large as the client says it accepts, up to 40 MiB, whether or not it has a slot map', async () => {
    expect(await countReturnedValues({ replyBytesMax: 6_500_000 })).to.equal(6);
    expect(await countReturnedValues({ replyBytesMax: 2_500_000, mapVersion: 7 })).to.equal(2);
    expect(getReplyBytesMax({ replyBytesMax: 2 ** 32 - 1 }, defaultLimits)).to.equal(40 * 2 ** 20);
  });

  it('stays within 4 MiB for a client that sends only the version of its slot map', async () => {
    expect(await countReturnedValues({ mapVersion: 7 })).to.equal(4);
  });

  it('returns as many small values as fit in the reply', async () => {
    const shard = new SlowShard(1, 1000);
    const operations = Array.from({ length: 10_000 }, (_, n) => ({ get: { key: key(`k${n}`) } }));
    const found = codes(await ask(operations, { shardOf: () => shard }));
    expect(found.indexOf('KV_TOO_LARGE')).to.be.within(500, 4000);
    expect(new Set(found)).to.deep.equal(new Set(['', 'KV_TOO_LARGE']));
  });

  it('does not read values that would not fit in the reply, across all shards', async () => {
    const shards = [new SlowShard(1, 1_000_000), new SlowShard(2, 1_000_000)] as const;
    const operations = Array.from({ length: 1000 }, (_, n) => ({ get: { key: key(`k${n}`) } }));
    const reply = await ask(operations, { shardOf: (slot) => shards[slot % 2 === 0 ? 0 : 1] });
    expect(shards[0].valuesRead + shards[1].valuesRead).to.be.within(4, 5);
    expect(codes(reply).filter((code) => code === '')).to.have.length(4);
    expect(codes(reply).filter((code) => code === 'KV_TOO_LARGE')).to.have.length(996);
  });

  it('D04: drops read values first when it is too large, and never reports an applied write as not applied', async () => {
    const shard = new SlowShard(1, 1_000_000);
    const removes = [1, 2, 3, 4, 5].map((n) => ({
      delete: { key: key(`{s}${n}`), returnPrevious: true },
    }));
    const reply = ask([{ get: { key: key('{s}') } }, ...removes], { shardOf: () => shard });
    shard.answer();
    const { results = [] } = await reply;
    const { NOT_APPLIED, UNKNOWN } = OutcomeCode;
    const kept = [1, 2, 3, 4].map(() => undefined);
    const outcomes = results.map(({ error }: OperationResultMessage) => error?.outcome);
    expect(outcomes).to.deep.equal([NOT_APPLIED, ...kept, UNKNOWN]);
    expect(results.at(-1)?.error?.message).to.match(/this write was carried out/);
  });
});

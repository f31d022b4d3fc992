/** A shard with a Redis port, whose collections a test damages with log entries that no job would build. */
import { expect } from 'chai';
import { Call } from '../../../src/shard/base/call.js';
import { decodeSlotKey, KeyKind, kindRange } from '../../../storage/index.js';
import type { Mutation } from '../../../src/shard/apply/commands/optimistic-commit.js';
import { decodeValue, type StoredValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { TimeScale } from '../../../src/shard/base/time-scale.js';
import {
  checkCollections,
  type CheckTask,
  type Finding,
} from '../../../src/shard/checking/collection-checker.js';
import { ReadGate } from '../../../src/shard/reads/read-gate.js';
import { collectionIdBytes, metadataBytes } from '../../../src/shard/values/element-codec.js';
import { encodeScoreBound } from '../../../src/shard/values/stored-scores.js';
import {
  decodeHead,
  encodeHead,
  entryPrefix,
  toIdRange,
  type StreamHead,
} from '../../../src/shard/values/stream/stream-codec.js';
import type { Slot } from '../../../src/slots/slot.js';
import { ShardRedis } from '../../resp/support/shard-redis.js';
import type { RedisClient, RedisValue } from '../../support/redis-client.js';
import { bytes } from '../support/command-texts.js';
import { perform } from '../support/expanded.js';
import type { ServedShard } from '../support/served-shard.js';

export const range = (count: number): number[] => Array.from({ length: count }, (_, n) => n + 1);
export const words = (count: number, toWords: (n: number) => string): string =>
  range(count).map(toWords).join(' ');

export interface CheckHooks extends Partial<Pick<CheckTask, 'shouldRepair' | 'pause'>> {
  /** Called between the inspection of a damaged key and each attempt to repair it. */
  readonly beforeRepair?: () => Promise<unknown>;
}

export class DamagedShard {
  readonly port: ShardRedis;
  readonly served: ServedShard;
  readonly redis: RedisClient;
  /** The slots that the latest `check` has completed. */
  readonly checkedSlots = new Set<Slot>();

  private constructor(port: ShardRedis) {
    this.port = port;
    this.served = port.served;
    this.redis = port.client();
  }

  static async open(): Promise<DamagedShard> {
    const limits = { commandBytesMax: 10_000_000, argumentsMax: 100_000 };
    return new DamagedShard(await ShardRedis.open({ plainOrder: 'connection' }, {}, limits));
  }

  async close(): Promise<void> {
    await this.port.close();
    this.served.shard.close();
    expect(this.served.fatal).to.deep.equal([]);
  }

  /** Sends commands that must succeed in one transaction, and returns the last reply. */
  async run(...commands: readonly string[]): Promise<RedisValue> {
    const replies = [(await this.redis.askAll(['MULTI', ...commands, 'EXEC'])).at(-1)].flat();
    expect(replies.filter((reply) => /^-[A-Z]/.test(String(reply)))).to.deep.equal([]);
    return replies.at(-1) ?? null;
  }

  async check({ beforeRepair, ...task }: CheckHooks = {}): Promise<readonly Finding[]> {
    const { group, replica, clock, shard, log } = this.served;
    const { machine } = replica;
    const findings: Finding[] = [];
    this.checkedSlots.clear();
    await checkCollections(
      {
        machine,
        clock,
        log,
        gate: new ReadGate({ group, machine, clock }),
        now: () => ({ wallMs: clock.wallMs(), logMs: shard.nowMs, scale: TimeScale.identity }),
        isLeading: () => group.isLeader,
        submitJob: async (job) => {
          await beforeRepair?.();
          return shard.execute(job, new Call());
        },
      },
      {
        shouldRepair: false,
        skippedSlots: [],
        pause: () => Promise.resolve(),
        onFinding: (finding) => findings.push(finding),
        onRead: () => undefined,
        onSlotChecked: (slot) => this.checkedSlots.add(slot),
        ...task,
      },
    );
    return findings;
  }

  async readValue(key: string): Promise<StoredValue> {
    const { machine, engine } = this.served.replica;
    const slot = machine.findSlot(bytes(key));
    const [record] = await engine.getMany([
      machine.valueKey(slot, bytes(key), machine.slotState(slot)),
    ]);
    if (record === undefined) throw new Error(`${key} does not exist`);
    return decodeValue(record);
  }

  /** Lists the keys of a collection's element records that begin with `idPrefix`. */
  async listRecords(key: string, idPrefix: Uint8Array = bytes('')): Promise<readonly Uint8Array[]> {
    const { machine, engine, prefix } = this.served.replica;
    const slot = machine.findSlot(bytes(key));
    const id = (await this.readValue(key)).bytes.subarray(0, collectionIdBytes);
    const place = { slot, instance: machine.slotState(slot).instance };
    const all = kindRange(prefix, place, KeyKind.element, Buffer.concat([id, idPrefix]));
    const pages = engine.iterate({ ...all, pageBytesMax: 2 ** 30, keysOnly: true });
    const keys: Uint8Array[] = [];
    for (let page = await pages.next(); page.length > 0; page = await pages.next())
      for (const pair of page) keys.push(decodeSlotKey(pair.key).userKey);
    await pages.close();
    return keys;
  }

  async commit(key: string, writeSet: readonly Mutation[]): Promise<void> {
    const { replica, shard } = this.served;
    expect(await perform(replica, [key], writeSet, shard.nowMs)).to.equal('applied');
  }

  /** Deletes the record at `index` among those with this prefix, and leaves the metadata as it is. */
  async loseRecord(key: string, index: number, idPrefix?: Uint8Array): Promise<void> {
    const lost = (await this.listRecords(key, idPrefix)).at(index);
    if (lost === undefined) throw new Error(`${key} has no record ${index}`);
    await this.commit(key, [{ kind: 'take', key: lost }]);
  }

  async editMetadata(key: string, edit: (metadata: Buffer) => Buffer): Promise<void> {
    const { type, expiresAtMs, bytes: metadata } = await this.readValue(key);
    const value = edit(Buffer.from(metadata));
    await this.commit(key, [
      { kind: 'store', key: bytes(key), type, isExpanded: true, value, expiresAtMs },
    ]);
  }

  /** Adds to the u64 at an offset behind the collection id, where 0 is the count. */
  addToCounter(key: string, offset: number, delta: number): Promise<void> {
    return this.editMetadata(key, (metadata) => {
      const at = collectionIdBytes + offset;
      metadata.writeBigUInt64BE(metadata.readBigUInt64BE(at) + BigInt(delta), at);
      return metadata;
    });
  }

  editHead(key: string, edit: (head: StreamHead) => Partial<StreamHead>): Promise<void> {
    return this.editMetadata(key, (metadata) => {
      const head = decodeHead(metadata.subarray(metadataBytes));
      return Buffer.concat([
        metadata.subarray(0, metadataBytes),
        encodeHead({ ...head, ...edit(head) }),
      ]);
    });
  }

  /** Stores the head that XTRIM of release 0.4.0 did when it found no entry to keep. */
  discardEntries(key: string, length: number): Promise<void> {
    return this.editHead(key, ({ generation, firstId, lastId, lastNumber }) => ({
      length,
      firstId: 0n,
      generation: lastNumber + 1,
      lastNumber: lastNumber + 1,
      garbage: [toIdRange(entryPrefix(generation), firstId, lastId)],
    }));
  }

  /** Narrows the score bounds of a set with the members `m1`, `m2`, ..., whose scores are their numbers. */
  hideMembersAbove(key: string, score: number): Promise<void> {
    const [first, last] = [1, score].map((n) =>
      encodeScoreBound({ score: n, member: Buffer.from(`m${n}`) }),
    );
    if (first === undefined || last === undefined) throw new Error('a bound is missing');
    return this.editMetadata(key, (metadata) =>
      Buffer.concat([metadata.subarray(0, metadataBytes), Buffer.of(first.length), first, last]),
    );
  }
}

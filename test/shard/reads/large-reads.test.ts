/**
 * Tests how much a read of many large values fetches from the engine, and how it reports the rest.
 */
import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { MemoryEngine } from '../../../storage/index.js';
import { CallMemory } from '../../../src/router/memory/call-memory.js';
import { ManualClock } from '../../support/manual-clock.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { ReadResult } from '../../../src/shard/shard.js';
import { keysAwaitingEngineMax } from '../../../src/shard/reads/shard-reads.js';
import { readChangesPart } from '../../../src/shard/export/slot-export.js';
import { bytes, put, text, write } from '../support/command-texts.js';
import { Replica } from '../support/replica.js';
import { linearizable, RecordedCall, ServedShard } from '../support/served-shard.js';
import { TwoShards } from '../support/two-shards.js';

const valueBytes = 256 * 1024;
const keys = Array.from({ length: 40 }, (_, n) => `{one}${n}`);
const largeValue = 'v'.repeat(valueBytes);

/** Records the value bytes that each engine read returns. */
class CountingEngine extends MemoryEngine {
  looks: number[] = [];
  /** Called before each engine read except the first. */
  between: () => Promise<void> = () => Promise.resolve();

  /** These tests rely on the keys being read in order. */
  constructor() {
    super('steady');
  }

  get bytes(): number {
    return this.looks.reduce((sum, each) => sum + each, 0);
  }

  override async getManyWithinBytes(
    ...[wanted, bytesMax]: Parameters<MemoryEngine['getManyWithinBytes']>
  ): Promise<readonly (Uint8Array | undefined | null)[]> {
    if (this.looks.length > 0) await this.between();
    const values = await super.getManyWithinBytes(wanted, bytesMax);
    this.looks.push(bytesOf(values));
    return values;
  }

  override async getMany(
    wanted: readonly Uint8Array[],
  ): Promise<readonly (Uint8Array | undefined)[]> {
    const values = await super.getMany(wanted);
    this.looks.push(bytesOf(values));
    return values;
  }
}

function bytesOf(values: readonly (Uint8Array | undefined | null)[]): number {
  return values.reduce((sum, value) => sum + (value?.byteLength ?? 0), 0);
}

async function filled(): Promise<{ served: ServedShard; engine: CountingEngine }> {
  const engine = new CountingEngine();
  const served = new ServedShard(Replica.fresh(engine));
  served.group.lead();
  for (const key of keys) await served.written(write(put(key, largeValue, { ttlMs: 1000 })));
  engine.looks = [];
  return { served, engine };
}

describe('a read while many keys wait for a slow disk', () => {
  it('is rejected as overloaded, until the engine has caught up', async () => {
    const { served, engine } = await filled();
    const read = async (count: number): Promise<RecordedCall<ReadResult>> => {
      const call = new RecordedCall<ReadResult>();
      served.shard.read(
        new Array<Uint8Array>(count).fill(bytes('absent')),
        linearizable,
        call,
        call.done,
      );
      await served.settle();
      return call;
    };
    await read(1);
    let finishDiskRead = (): void => undefined;
    const diskRead = new Promise<void>((resolve) => (finishDiskRead = resolve));
    engine.between = () => diskRead;
    await read(keysAwaitingEngineMax + 1);
    const { error } = await read(1);
    expect(error).to.include({ code: 'KV_OVERLOADED', outcome: 'notApplied' });
    expect(error.message).to.match(/more than 50000 keys .* --engine-memory-mib/);
    finishDiskRead();
    await served.settle();
    expect((await read(1)).result.values).to.deep.equal([undefined]);
  });
});

describe('a read of many large values', () => {
  it('reads only what fits into the reply, and reports the other keys as not read', async () => {
    const { served, engine } = await filled();
    const replyBudget = { bytesMax: 2 * MiB, bytes: 0 };
    const call = Object.assign(new RecordedCall<ReadResult>(), { replyBudget });
    served.shard.read(keys.map(bytes), linearizable, call, call.done);
    await served.settle();
    expect(engine.bytes).to.be.within(2 * MiB, 4 * MiB);
    const { values, keyErrors: refused } = call.result;
    const found = values.filter((kv) => kv !== undefined).length;
    expect(found).to.be.within(8, 16);
    expect([...refused.keys()]).to.deep.equal(keys.map((_, n) => n).slice(found));
    for (const error of refused.values())
      expect(error).to.include({ code: 'KV_TOO_LARGE', outcome: 'notApplied' });
    // A second read of the same request finds the reply budget exhausted.
    const next = Object.assign(new RecordedCall<ReadResult>(), { replyBudget });
    const before = engine.bytes;
    served.shard.read(keys.map(bytes), linearizable, next, next.done);
    await served.settle();
    expect(next.error.code).to.equal('KV_TOO_LARGE');
    expect(engine.bytes).to.equal(before);
  });

  it("stops when other calls have filled the node's memory, and reports the other keys as overloaded", async () => {
    const { served, engine } = await filled();
    const memory = new CallMemory(8 * MiB, new ManualClock(), () => undefined);
    memory.reserve(8 * MiB);
    const replyBudget = { bytesMax: 40 * MiB, bytes: 0, reservation: memory.reserve(0) };
    const call = Object.assign(new RecordedCall<ReadResult>(), { replyBudget });
    served.shard.read(keys.map(bytes), linearizable, call, call.done);
    await served.settle();
    expect(engine.bytes).to.be.within(valueBytes, 2 * MiB);
    expect(call.result.keyErrors.get(keys.length - 1)).to.include({ code: 'KV_OVERLOADED' });
  });

  it('does not count values that it does not return against the size limit of the reply', async () => {
    const { served } = await filled();
    const replyBudget = { bytesMax: 2 * MiB, bytes: 0 };
    served.group.leaseValid = false;
    const call = Object.assign(new RecordedCall<ReadResult>(), { replyBudget });
    served.shard.read(keys.slice(0, 4).map(bytes), { kind: 'lease' }, call, call.done);
    await served.settle();
    expect(call.error.code).to.equal('KV_UNAVAILABLE');
    expect(replyBudget.bytes).to.equal(0);
  });

  it('yields to other requests after about 1 MiB', async () => {
    const { served, engine } = await filled();
    const call = served.read(keys);
    let isOthersTurn = false;
    engine.between = () => {
      expect(isOthersTurn).to.equal(true);
      isOthersTurn = false;
      setImmediate(() => (isOthersTurn = true));
      return Promise.resolve();
    };
    setImmediate(() => (isOthersTurn = true));
    await served.settle();
    expect(engine.looks.length).to.be.within(7, 12);
    expect(Math.max(...engine.looks)).to.be.below(MiB + 2 * valueBytes);
    const found = call.result.values.map((kv) => kv?.value.byteLength);
    expect(found).to.deep.equal(keys.map(() => valueBytes));
  });

  it('D22: returns the state as of its start, even if keys are overwritten or expire meanwhile', async () => {
    const { served, engine } = await filled();
    const call = served.read(keys);
    engine.between = async () => {
      engine.between = () => Promise.resolve();
      const { replica } = served;
      const { logTimeMs } = replica.machine;
      await replica.one(write(put(keys[0] ?? '', 'new')), logTimeMs);
      await replica.one(write(put('other', 'v')), logTimeMs + 2000);
    };
    await served.settle();
    const [first] = call.result.values;
    expect(first === undefined ? 'nothing' : text(first.value)).to.equal(largeValue);
  });
});

describe('the changed records that a migration sends', () => {
  it('are read only up to the chunk size when values are large', async () => {
    const slot = slotOf(bytes('{one}'));
    const engine = new CountingEngine();
    const two = new TwoShards([slot], engine);
    await two.begin();
    await two.copyAll();
    for (const key of keys) await two.source.one(write(put(key, largeValue)));
    engine.looks = [];
    const { instance } = two.source.machine.slotState(slot);
    const part = await readChangesPart(
      { engine, prefix: two.source.prefix, slot, instance },
      { migration: two.id, after: 0 },
      { bytesMax: valueBytes, lengthMax: 1000 },
    );
    expect(part?.records.length).to.be.within(1, 3);
    expect(engine.bytes).to.be.at.most(4 * valueBytes);
  });
});

import { expect } from 'chai';
import fc from 'fast-check';
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import { ByteWriter, KiB, MiB, noBytes } from '../../src/runtime/bytes.js';
import type { KeyValue } from '../../src/shard/apply/command.js';
import { RangeView } from '../../src/router/views/range-view.js';
import { encodeMigrationStep } from '../../src/shard/apply/codecs/command-codec.js';
import { toEmptyStepArgs } from '../../src/shard/migration/migration-step.js';
import type { ViewQuery } from '../../src/shard/reads/views/shard-view.js';
import { metadataBytes } from '../../src/shard/values/element-codec.js';
import { HistoryRing } from '../../src/shard/history/history-ring.js';
import { chunkRetentionMs } from '../../src/shard/history/recent-strings.js';
import {
  copyWantedEvents,
  encodeEvent,
  isKeyChange,
  selectEventsByPrefix,
} from '../../src/shard/history/shard-event.js';
import { prefixInterval, singleKeyInterval } from '../../src/slots/key-interval.js';
import { slotOf, toSlotOrPin } from '../../src/slots/slot.js';
import { totalGap } from '../../src/watch/event-source.js';
import { toKeyEvent } from '../../src/watch/key-events.js';
import type { StringSources } from '../../src/watch/string-rebuild.js';
import { StringVersions } from '../../src/watch/string-versions.js';
import { KeyKind, kindRange, MemoryEngine } from '../../storage/index.js';
import { ShardRedis } from '../resp/support/shard-redis.js';
import { bytes, text } from '../shard/support/command-texts.js';
import { carryOf, pinAt, sayOfPin } from '../shard/support/pinning.js';
import { Replica, WholeShard } from '../shard/support/replica.js';
import { ServedShard } from '../shard/support/served-shard.js';
import { cases, itWithAllCases } from '../support/cases.js';
import type { RedisClient } from '../support/redis-client.js';

describe('the events of an expanded string', function () {
  this.timeout(60_000);
  let redis: ShardRedis;
  let served: ServedShard;
  let client: RedisClient;
  /** The number of times that a whole string was read for an event. */
  let reads: number;

  beforeEach(async () => {
    const ring = new HistoryRing(16 * MiB);
    served = new ServedShard(
      Replica.fresh(
        undefined,
        1,
        (engine, prefix) => new WholeShard(engine, prefix, undefined, ring),
      ),
    );
    served.group.lead();
    const limits = { argumentBytesMax: 32 * MiB, commandBytesMax: 64 * MiB };
    redis = await ShardRedis.open({}, {}, limits, served);
    client = redis.client();
    reads = 0;
    await client.ask('SETRANGE k 100000 z');
  });
  afterEach(() => redis.close());

  async function readFirst(query: ViewQuery): Promise<KeyValue | undefined> {
    const view = new RangeView([await served.shard.views.open(query)], query, served.clock);
    return view.readFirstAndClose();
  }

  const sources: StringSources = {
    get clock() {
      return Object.assign(Object.create(served.clock) as typeof served.clock, {
        atEndOfTick: setImmediate,
      });
    },
    starts: {
      readWithMetadata: (key, stringId) => {
        reads++;
        return readFirst({ range: singleKeyInterval(key), stringId });
      },
    },
    reader: {
      isRetained: () => false,
      readOrWait: ({ after }) => {
        const { history } = served.shard;
        const page = history.read(after, 64 * KiB);
        if (page.kind === 'gap') return Promise.resolve(totalGap);
        const isAtHead = page.through >= history.lastIndex;
        return Promise.resolve({ ...page, kind: 'page', generation: 0, node: 1, isAtHead });
      },
    },
  };

  function listEvents(after: number): readonly KeyEvent[] {
    const page = served.shard.history.read(after, Infinity, (key) => text(key) === 'k');
    return (page.kind === 'gap' ? [] : page.entries).flatMap(({ index, events }) =>
      events
        .filter(isKeyChange)
        .map((change) => toKeyEvent(change, false, { shard: 1, generation: 0, index })),
    );
  }

  async function readValue(versions: StringVersions, event: KeyEvent): Promise<unknown> {
    const { kind, kv } = (await versions.completeEvent(event)) ?? {};
    expect(kv?.type).to.equal(undefined);
    if (!kv) return 'lost';
    return kind === KeyEventKind.PUT ? text(kv.value) : null;
  }

  /**
   * Runs all commands first, each of which must change `k`. Then it tells for each event whether it
   * has the value that its command left. A watch may start at any event, so each must give the
   * same result with and without the earlier ones.
   */
  async function watchLate(
    commands: readonly string[],
    beforeReading?: () => Promise<unknown>,
  ): Promise<readonly unknown[]> {
    const after = served.shard.history.lastIndex;
    const stored: unknown[] = [];
    for (const command of commands) {
      await client.askAll(command.split('; '));
      stored.push(await client.ask('GET k'));
    }
    const events = listEvents(after);
    expect(events).to.have.length(commands.length);
    await beforeReading?.();
    const shared = new StringVersions(sources, 16 * MiB);
    const results: unknown[] = [];
    for (const [n, event] of events.entries()) {
      const value = await readValue(new StringVersions(sources, 0), event);
      if (value !== 'lost') expect((await readValue(shared, event)) === value).to.equal(true);
      results.push(value === 'lost' ? value : value === stored[n]);
    }
    return results;
  }

  /** Waits until the chunks of all removed strings are gone, and only `keptBytes` remain. */
  async function collectChunks(keptBytes = 0): Promise<void> {
    await served.pass(2 * chunkRetentionMs);
    await served.until(
      'the garbage collection',
      () => served.shard.slotState(slotOf(bytes('k'))).bytes < keptBytes + 1000,
    );
  }

  it('D435: have the value of their own revision', async () => {
    const results = await watchLate([
      'SETBIT k 1 1',
      'APPEND k tail',
      'EXPIRE k 100',
      'SETRANGE k 8190 across',
      'BITFIELD k SET u8 0 7 SET u8 900000 9',
      `SETRANGE k 0 ${'v'.repeat(100_000)}`,
      `SETRANGE k 5000 ${'w'.repeat(1_000_000)}`,
      `MULTI; SETRANGE k 0 ${'\0'.repeat(20_000)}; SETRANGE k 9000 x; APPEND k y; EXEC`,
      'SETBIT k 1 1',
    ]);
    expect(results).to.deep.equal(Array(9).fill(true));
  });

  it('D435: have the value of their own revision after random commands', async () => {
    const command = fc
      .tuple(fc.nat(150_000), fc.constantFrom(1, 9000, 70_000), fc.constantFrom('a', 'b', '\0'))
      .chain(([offset, length, letter]) =>
        fc.constantFrom(
          `SETRANGE k ${offset} ${letter.repeat(length)}`,
          `APPEND k ${letter.repeat(length)}`,
          `MULTI; SETRANGE k ${offset} x; APPEND k ${letter}; EXEC`,
          `MULTI; APPEND k x; DEL k; SETRANGE k ${offset} x; EXEC`,
        ),
      );
    const commands = [...fc.sample(command, { numRuns: cases(60), seed: 1 }), 'DEL k'];
    expect(await watchLate(commands, collectChunks)).to.deep.equal(commands.map(() => true));
  });

  it('D435: follow a model when pipelined commands share commits, fail or are heavy', async () => {
    let model = Buffer.from('z'.padStart(100_001, '\0'));
    const overwrite = (offset: number, part: string): string => {
      model = Buffer.concat([model], Math.max(model.length, offset + part.length));
      model.write(part, offset);
      return `SETRANGE k ${offset} ${part}`;
    };
    const clear = (command: string): string => {
      model = Buffer.alloc(0);
      return command;
    };
    const steps: readonly ((offset: number, part: string) => string)[] = [
      overwrite,
      overwrite,
      (_, part) => overwrite(model.length, part),
      (offset, part) => `MULTI; ${overwrite(offset, part)}; ${overwrite(offset + 1, 'x')}; EXEC`,
      (offset, part) => `MULTI; APPEND k x; ${clear('DEL k')}; ${overwrite(offset, part)}; EXEC`,
      (offset, part) => `MULTI; ${overwrite(offset, part)}; RENAME k {k}2; RENAME {k}2 k; EXEC`,
      (offset) => `MULTI; COPY k {k}3 REPLACE; APPEND {k}3 x; ${overwrite(offset, 'y')}; EXEC`,
      (offset) => `MULTI; ${overwrite(offset, 'w')}; SETRANGE other 0 ${'w'.repeat(9000)}; EXEC`,
      // This job fails only after it has changed the string, and is rolled back.
      () => `SETRANGE k ${40 * MiB} x`,
      () => 'EXPIRE k 1000',
    ];
    const step = fc.record({
      build: fc.constantFrom(...steps),
      offset: fc.nat(150_000),
      length: fc.constantFrom(1, 1, 100, 100, 9000, 9000, 70_000, 600_000),
      letter: fc.constantFrom('a', 'b', '\0'),
    });
    const pipelines = fc.array(step, { minLength: 1, maxLength: 6 });
    for (const pipeline of fc.sample(pipelines, { numRuns: cases(60), seed: 2 })) {
      if (model.length > MiB) await client.askAll([clear('DEL k'), overwrite(100_000, 'z')]);
      const after = served.shard.history.lastIndex;
      const states = [model];
      const commands = pipeline.flatMap(({ build, offset, length, letter }) => {
        const command = build(offset, letter.repeat(length));
        states.push(model);
        return command.split('; ');
      });
      await client.askAll(commands);
      const shared = new StringVersions(sources, 16 * MiB);
      let position = 0;
      for (const event of listEvents(after)) {
        const value = await readValue(new StringVersions(sources, 0), event);
        expect((await readValue(shared, event)) === value).to.equal(true);
        position = states.findIndex((state, n) => n >= position && text(state) === value);
        expect(position).to.be.at.least(0);
      }
      expect(states[position]?.equals(model)).to.equal(true);
    }
  });

  it('D435: keep their values while a migration has frozen the slot', async () => {
    const slots = toEmptyStepArgs([slotOf(bytes('k'))]);
    const freeze = async (): Promise<void> => {
      for (const kind of ['exportBegin', 'freeze'] as const)
        await served.replica.apply([encodeMigrationStep({ kind, id: 1, peer: 2, slots }, 1000)]);
    };
    expect(await watchLate(['APPEND k x', 'APPEND k y'], freeze)).to.deep.equal([true, true]);
  });

  for (const direction of ['into', 'out of'])
    it(`D433: agree with ranges at each step that moves the chunks ${direction} a pin`, async () => {
      const { replica } = served;
      const pin = { slot: toSlotOrPin(16_384), key: bytes('k'), isPrefix: false };
      const after = served.shard.history.lastIndex;
      const expected: unknown[] = [];
      for (const offset of [0, 20_000]) {
        await client.ask(`SETRANGE k ${offset} x`);
        expected.push(await client.ask('GET k'));
      }
      if (direction === 'into')
        await sayOfPin(replica, { ...pin, kind: 'pin', pin: pin.slot, id: 7 });
      else {
        await pinAt(replica, pin, 7);
        await sayOfPin(replica, { kind: 'unpin', pin: pin.slot, hashSlot: slotOf(pin.key) });
      }
      for (;;) {
        for (const range of [singleKeyInterval(pin.key), prefixInterval(bytes(''))])
          expect(text((await readFirst({ range }))?.value ?? noBytes) === expected[1]).to.equal(
            true,
          );
        for (const [n, event] of listEvents(after).entries())
          expect((await readValue(new StringVersions(sources, 0), event)) === expected[n]).to.equal(
            true,
          );
        const state = replica.machine.slotState(pin.slot);
        if (state.migration?.copied !== false) break;
        await sayOfPin(replica, await carryOf(pin, replica, state, 1));
      }
    });

  itWithAllCases(
    'D435: cost a few bytes for a SETBIT, and one read for a watcher that is 400 behind',
    async () => {
      const after = served.shard.history.lastIndex;
      for (let n = 0; n < 400; n++) await client.ask(`SETBIT k ${8 * n + 1} 1`);
      const versions = new StringVersions(sources, MiB);
      const events = listEvents(after);
      for (const [n, event] of events.entries()) {
        expect(event.kv?.value.length).to.be.below(64);
        const value = `${'@'.repeat(n + 1).padEnd(100_000, '\0')}z`;
        expect((await readValue(versions, event)) === value).to.equal(true);
      }
      expect([events.length, reads]).to.deep.equal([400, 1]);
    },
  );

  itWithAllCases(
    'D435: keep their values across a commit that sets bits in hundreds of chunks',
    async () => {
      const bits = Array.from({ length: 900 }, (_, n) => `SETBIT k ${8 * 4000 * n + 1} 1`);
      const results = await watchLate(['APPEND k x', `MULTI; ${bits.join('; ')}; EXEC`]);
      expect(results).to.deep.equal([true, true]);
    },
  );

  it('keep their deltas out of the value record', async () => {
    await client.ask(`SETRANGE k 0 ${'v'.repeat(5000)}`);
    const { machine } = served.replica;
    const key = machine.valueKey(slotOf(bytes('k')), bytes('k'));
    expect((await machine.engine.getMany([key]))[0]?.length).to.be.below(metadataBytes + 32);
  });

  itWithAllCases(
    'D435: are reported as lost before a change that is too large for a delta',
    async () => {
      const large = `SETRANGE k 0 ${'v'.repeat(3 * MiB)}`;
      const results = await watchLate(['SETBIT k 1 1', large, 'APPEND k x']);
      expect(results).to.deep.equal(['lost', true, true]);
    },
  );

  it('D435: are reported as lost if the history lacks the later changes', async () => {
    const { history } = served.shard;
    const forget = (): Promise<void> =>
      Promise.resolve(history.reset(history.lastIndex, history.lastIndex));
    expect(await watchLate(['APPEND k x', 'APPEND k y'], forget)).to.deep.equal(['lost', true]);
  });

  for (const [removal, keptBytes] of [
    ['DEL k', 0],
    ['SET k short', 0],
    ['RENAME k elsewhere', 0],
    ['MULTI; RENAME k {k}2; SETRANGE {k}2 0 other; EXEC', 25 * KiB],
  ] as const)
    it(`D437: keep their values long after ${removal}`, async () => {
      const commands = ['SETRANGE k 0 one', 'SETRANGE k 0 two', removal];
      const results = await watchLate(commands, () => collectChunks(keptBytes));
      expect(results).to.deep.equal([true, true, true]);
    });

  it('D437: keep their values long after the key has expired', async () => {
    const commands = ['APPEND k x', 'EXPIRE k 3', 'APPEND k y'];
    const results = await watchLate(commands, () => served.pass(4000).then(() => collectChunks()));
    expect(results).to.deep.equal([true, true, true]);
  });

  for (const removal of ['DEL k', 'SET k short', 'RENAME k {k}2'])
    itWithAllCases(
      `D436: of a string over 4 MiB keep their values briefly after ${removal}`,
      async () => {
        const commands = [`SETRANGE k ${4 * MiB} x`, 'SETRANGE k 0 two', removal];
        expect(await watchLate(commands, () => served.pass(1000))).to.deep.equal([
          true,
          true,
          true,
        ]);
      },
    );

  it('D436: of a string over 4 MiB are reported as lost once its chunks have been collected', async () => {
    const commands = [`SETRANGE k ${4 * MiB} x`, 'DEL k'];
    expect(await watchLate(commands, collectChunks)).to.deep.equal(['lost', true]);
  });

  itWithAllCases('include final values of at most 4 MiB in one log entry', async () => {
    const keys = [1, 2, 3, 4, 5, 6].map((n) => `{k}${n}`);
    for (const key of keys) await client.ask(`SETBIT ${key} ${8 * MiB - 1} 1`);
    const { history } = served.shard;
    const after = history.lastIndex;
    await client.ask(`DEL ${keys.join(' ')}`);
    const page = history.read(after, Infinity);
    const events = page.kind === 'gap' ? [] : page.entries.flatMap((entry) => entry.events);
    expect(events.filter(({ kind }) => kind === 'finalValue')).to.have.length(4);
  });

  it('D848: omit a final value that is in a bad block, so that the removal can be applied', async () => {
    const { engine, prefix, machine } = served.replica;
    const slot = slotOf(bytes('k'));
    const { instance } = machine.slotState(slot);
    if (!(engine instanceof MemoryEngine)) throw new TypeError('an engine without bad blocks');
    engine.addBadBlock(kindRange(prefix, { slot, instance }, KeyKind.element));
    const after = served.shard.history.lastIndex;
    expect(await client.ask('DEL k')).to.equal(1);
    const page = served.shard.history.read(after, Infinity);
    const events = page.kind === 'gap' ? [] : page.entries.flatMap((entry) => entry.events);
    expect(events.map(({ kind }) => kind)).to.deep.equal(['delete']);
  });

  it('omit a final value that would make its log entry too large for the history', async () => {
    await client.ask(`SETRANGE k ${4 * MiB - 1} x`);
    const { history } = served.shard;
    const after = history.lastIndex;
    await client.ask(`SET k ${'v'.repeat(4 * MiB)}`);
    expect(listEvents(after)).to.have.length(1);
  });

  it('pass a final value only to the watches and retention rules that need it', () => {
    const event = { kind: 'finalValue', key: bytes('key'), value: bytes('value') } as const;
    const [yes, no] = [(): boolean => true, (): boolean => false];
    expect(copyWantedEvents([event], yes, no)).to.equal(undefined);
    expect(copyWantedEvents([event], no, yes)).to.equal(undefined);
    const writer = new ByteWriter();
    encodeEvent(writer, event);
    expect(selectEventsByPrefix(writer.view(), bytes('k'))).to.have.length(writer.size);
    expect(selectEventsByPrefix(writer.view(), bytes('x'))).to.have.length(0);
  });
});

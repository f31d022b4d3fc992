import { expect } from 'chai';
import { KeyKind, MemoryEngine } from '../../../../storage/index.js';
import {
  decodeCommand,
  encodeTimeCommand,
  encodeWrites,
} from '../../../../src/shard/apply/codecs/command-codec.js';
import type { Session, Write, WriteResult } from '../../../../src/shard/apply/command.js';
import { BufferedSession } from '../../../../src/shard/apply/sessions/session-buffer.js';
import type { PinRule } from '../../../../src/slots/pins.js';
import { slotOf, type Slot } from '../../../../src/slots/slot.js';
import { SimRandom } from '../../../sim/random.js';
import { cases } from '../../../support/cases.js';
import {
  bytes,
  clientId,
  ifAbsent,
  increment,
  put,
  session,
  text,
  transaction,
  write,
} from '../../support/command-texts.js';
import { plain } from '../../support/model.js';
import { pinAt, unpinAt } from '../../support/pinning.js';
import { lock, store } from '../../support/planted-locks.js';
import { entryOf, Replica } from '../../support/replica.js';
import { ServedShard } from '../../support/served-shard.js';
import { TwoShards } from '../../support/two-shards.js';
import {
  bufferedResultsMax,
  bufferedSessionsMax,
} from '../../../../src/shard/apply/fixed-limits.js';

const forgotten = { kind: 'refused', refusal: 'sessionForgotten' };
const slotOfKey = (key: string): Slot => slotOf(bytes(key));
const pinOf = (key: string, slot = 16_384): PinRule => ({
  slot: slot as Slot,
  key: bytes(key),
  isPrefix: false,
});

function busy(operation: Write['operation'], under: Session): Write {
  return { operation, session: under, opensSessionBuffer: true };
}

const addOne = (key: string, sequence: number, more: Partial<Session> = {}): Write =>
  busy(increment(key, 1), session(1, sequence, more));

async function readCounter(replica: Replica, key: string): Promise<number> {
  return Number(text((await replica.get(key))?.value ?? bytes('0')));
}

describe('the session buffer', () => {
  it('D21: answers retries without a record in the slot, also after a restart and a snapshot', async () => {
    const replica = Replica.fresh();
    const writes = [addOne('a', 1), write(increment('b', 1), session(1, 2))];
    const first = await replica.write(writes);
    for (const key of ['a', 'b']) expect(await replica.count(key, KeyKind.session)).to.equal(0);
    const copies = [
      await Replica.load(replica.engine),
      await replica.copyTo(new MemoryEngine(), 2),
    ];
    for (const each of [replica, ...copies]) {
      expect(plain(await each.write(writes))).to.deep.equal(plain(first));
      expect(await readCounter(each, 'a')).to.equal(1);
    }
  });

  it('D21: rejects a late duplicate of an acknowledged write, and another write with its number', async () => {
    const replica = Replica.fresh();
    await replica.write([addOne('a', 1), addOne('b', 2, { firstUnacknowledged: 2 })]);
    const again = await Replica.load(replica.engine);
    expect(await again.one(addOne('a', 1))).to.deep.equal(forgotten);
    expect(await again.one(write(put('b', 'x'), session(1, 2)))).to.include({
      refusal: 'sessionMismatch',
    });
    expect([await readCounter(again, 'a'), await readCounter(again, 'b')]).to.deep.equal([1, 1]);
  });

  it("D21: recognises a retry from before the client's buffer was opened", async () => {
    const replica = Replica.fresh();
    const early = write(increment('a', 1), session(1, 5));
    const [first, , second] = await replica.write([early, addOne('b', 2), early]);
    await replica.one(addOne('b', 9));
    expect([second, await replica.one(early)]).to.deep.equal([first, first]);
  });

  it('leaves transactions and results with a value to the slot', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('b', 'old')));
    const writes = [
      busy(transaction([], [increment('a', 1)]), session(1, 1)),
      busy(put('b', 'new', { condition: ifAbsent }), session(1, 2)),
    ];
    const first = await replica.write(writes);
    for (const key of ['a', 'b']) expect(await replica.count(key, KeyKind.session)).to.equal(1);
    expect(plain(await replica.write(writes))).to.deep.equal(plain(first));
  });

  it('leaves further results to the slot while an old write is not acknowledged', async () => {
    const replica = Replica.fresh();
    const writes = Array.from({ length: bufferedResultsMax }, (_, n) => addOne('a', n + 1));
    writes.push(addOne('b', writes.length + 1));
    const first = await replica.write(writes);
    expect(await replica.count('a', KeyKind.session)).to.equal(0);
    expect(await replica.count('b', KeyKind.session)).to.equal(1);
    for (const n of [0, writes.length - 1])
      expect(await replica.write(writes.slice(n, n + 1))).to.deep.equal([first[n]]);
    const batch = replica.engine.batch();
    const stalled = encodeWrites([addOne('b', 1500)], 1000);
    await (await Replica.load(replica.engine)).machine.apply([entryOf(stalled, 9)], batch);
    expect(batch.bytes, 'the full session is not stored again').to.be.below(1000);
    await replica.one(addOne('c', 2000, { firstUnacknowledged: 2000 }));
    expect(await replica.count('c', KeyKind.session)).to.equal(0);
  });

  it('R53: has room for another client only once a session has expired', async () => {
    const replica = Replica.fresh();
    const add = (key: string, client: number, notAfterMs: number): Write =>
      busy(increment(key, 1), session(client, 1, { notAfterMs }));
    await replica.write(Array.from({ length: bufferedSessionsMax }, (_, n) => add('a', n, 2000)));
    expect(await replica.one(add('a', 0, 2000), 2000)).to.include({ value: 1 });
    await replica.one(add('b', 100, 9000), 2000);
    expect(await replica.count('b', KeyKind.session)).to.equal(1);
    const { pairs } = await replica.hash();
    await replica.apply([encodeTimeCommand(2001)]);
    expect((await replica.hash()).pairs).to.equal(pairs - bufferedSessionsMax);
    expect(await replica.one(add('a', 0, 2000))).to.include({ refusal: 'sessionExpired' });
    await replica.one(add('c', 101, 9000));
    expect(await replica.count('c', KeyKind.session)).to.equal(0);
  });

  it('D192: sends results and acknowledgements along with a migrating slot', async () => {
    const two = new TwoShards(['a', 'b'].map(slotOfKey));
    const [acknowledged, pending] = [addOne('a', 1), addOne('b', 2, { firstUnacknowledged: 2 })];
    const [, result] = await two.source.write([acknowledged, pending]);
    await two.migrate();
    expect(await two.target.write([acknowledged, pending])).to.deep.equal([forgotten, result]);
  });

  it('D192, T2: writes back to a locked slot without taking the change number of its round', async () => {
    const two = new TwoShards([slotOfKey('a')]);
    const first = await two.source.one(addOne('a', 1));
    const finish = await lock(two.source, store('{a}b', 'round'));
    await two.begin();
    await finish();
    expect(await two.source.get('{a}b')).to.include({ revision: 2 });
    await two.migrate();
    expect(await two.target.one(addOne('a', 1))).to.deep.equal(first);
  });

  it('D405: is opened only by several writes of a client that acknowledges results', async () => {
    const served = ServedShard.leading();
    let sequence = 0;
    const opens = async (length: number, firstUnacknowledged = 1): Promise<boolean> => {
      const next = (): Write =>
        write(put('k', 'v'), session(1, ++sequence, { notAfterMs: 0, firstUnacknowledged }));
      await served.written(...Array.from({ length }, next));
      return served.group.proposed
        .map(decodeCommand)
        .flatMap((command) => (command.kind === 'writes' ? command.writes : []))
        .some(({ opensSessionBuffer }) => opensSessionBuffer === true);
    };
    expect(await opens(4, 0)).to.equal(false);
    expect([await opens(3), await opens(4)]).to.deep.equal([false, true]);
  });

  it('D16: rejects a stored session of a newer version', () => {
    expect(() => BufferedSession.decode(bytes('p'), clientId(1), Buffer.of(2))).to.throw(
      RangeError,
      'buffered session of version 2',
    );
  });

  it('D192, R41: applies each write once among pins and migrations, however the log is batched', async function () {
    this.timeout(600_000);
    for (let seed = 1; seed <= cases(200, 4); seed++) await new RandomRun(seed).play();
  });
});

interface SentWrite {
  readonly write: Write;
  readonly client: number;
  readonly key: string;
  result: WriteResult | undefined;
}

/** Two clients add to counters, and send old writes again while the slots are pinned and moved. */
class RandomRun {
  private static readonly keys = ['{a}1', '{a}2', '{b}1', '{c}1'];
  private readonly two = new TwoShards(['a', 'b'].map(slotOfKey));
  private readonly sent: SentWrite[] = [];
  private readonly floors = [0, 0];
  private readonly random: SimRandom;
  private readonly seed: number;
  private hasMoved = false;

  constructor(seed: number) {
    this.seed = seed;
    this.random = new SimRandom(seed);
  }

  async play(): Promise<void> {
    const { two } = this;
    const pinAndUnpin = async (replica: Replica, pin: PinRule, id: number): Promise<void> => {
      await pinAt(replica, pin, id);
      await this.sendSome();
      await unpinAt(replica, pin);
    };
    const abort = async (): Promise<void> => {
      await two.say(two.source, 'endExport');
      await two.say(two.target, 'endImport');
      two.id++;
    };
    const steps = [
      () => pinAndUnpin(two.source, pinOf('{a}1'), 100),
      () => two.begin(),
      abort,
      () => two.begin(),
      () => two.copyAll(),
      async () => {
        await two.migrate();
        this.hasMoved = true;
      },
      () => pinAndUnpin(two.target, pinOf('{b}1', 16_385), 101),
    ];
    for (const step of steps) {
      await this.sendSome();
      await step();
    }
    for (const each of this.sent) await this.send(each);
    for (const key of RandomRun.keys) {
      const applied = this.sent.filter((each) => each.key === key && each.result !== undefined);
      expect(await readCounter(this.findOwner(key), key), `seed ${this.seed}`).to.equal(
        applied.length,
      );
    }
    await this.expectSameReplay(two.source, new TwoShards([]).source);
    await this.expectSameReplay(two.target, new TwoShards([]).target);
  }

  private findOwner(key: string): Replica {
    return this.hasMoved && !key.startsWith('{c}') ? this.two.target : this.two.source;
  }

  private async sendSome(): Promise<void> {
    const { random, sent } = this;
    for (let left = random.integer(0, 12); left > 0; left--) {
      const old = random.chance(0.4) ? random.pick(sent) : undefined;
      const each = old ?? this.createWrite();
      // A first attempt may be delayed, so that later writes overtake it.
      if (old !== undefined || random.chance(0.8)) await this.send(each);
    }
  }

  private createWrite(): SentWrite {
    const { random, sent, floors } = this;
    const [client, sequence] = [random.integer(0, 1), sent.length + 1];
    const firstUnacknowledged = Math.max(floors[client] ?? 0, sequence - random.integer(0, 20));
    floors[client] = firstUnacknowledged;
    const key = random.pick(RandomRun.keys) ?? '';
    const operation = random.chance(0.8) ? increment(key, 1) : transaction([], [increment(key, 1)]);
    const under = session(client, sequence, { firstUnacknowledged });
    const opensSessionBuffer = random.chance(0.3);
    const each = { write: { operation, session: under, opensSessionBuffer }, client, key };
    return sent[sent.push({ ...each, result: undefined }) - 1] as SentWrite;
  }

  private async send(each: SentWrite): Promise<void> {
    const result = await this.findOwner(each.key).one(each.write);
    const isAcknowledged = (each.write.session?.sequence ?? 0) < (this.floors[each.client] ?? 0);
    if (result.kind === 'refused' && isAcknowledged) {
      expect(result, `seed ${this.seed}`).to.deep.equal(forgotten);
      return;
    }
    expect(result.kind, `seed ${this.seed}`).not.to.equal('refused');
    each.result ??= result;
    expect(plain(result), `seed ${this.seed}`).to.deep.equal(plain(each.result));
  }

  /** Replays the log in random batches, with restarts, and expects the same stored bytes. */
  private async expectSameReplay(original: Replica, empty: Replica): Promise<void> {
    for (const log = [...original.applied]; log.length > 0;) {
      await empty.apply(log.splice(0, this.random.integer(1, 60)));
      if (this.random.chance(0.3)) await empty.machine.load();
    }
    expect(await empty.hash(), `seed ${this.seed}`).to.deep.equal(await original.hash());
  }
}

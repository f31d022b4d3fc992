import { expect } from 'chai';
import { Caller } from '../../../src/auth/access.js';
import { permitsMax } from '../../../src/router/views/view-permits.js';
import { Lifetime } from '../../../src/runtime/lifetime.js';
import { Call } from '../../../src/shard/base/call.js';
import {
  hasOneOwnerPerSlot,
  type ViewOwnership,
} from '../../../src/shard/reads/views/view-position.js';
import { prefixInterval } from '../../../src/slots/key-interval.js';
import { pinsOverlap, type PinRule } from '../../../src/slots/pins.js';
import { slotOf, type Slot } from '../../../src/slots/slot.js';
import { isServing } from '../../../src/shard/migration/slot-state.js';
import { GrpcStatus, toKvError, toStatusTrailers } from '../../../src/wire/status.js';
import { rightsOf, TestControl, tokenOf } from '../../auth/sample-permissions.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { bytes, put, remove, write } from '../../shard/support/command-texts.js';
import { carryOf, pinAt, sayOfPin, unpinAt } from '../../shard/support/pinning.js';
import { SimRandom } from '../../sim/random.js';
import { cases, chooseSize, itWithAllCases } from '../../support/cases.js';
import { Reader, TwoNodes } from './two-nodes.js';

const slotOfTag = (tag: string): Slot => slotOf(bytes(tag));
let nodes: TwoNodes;

async function migrate(slot: Slot): Promise<void> {
  nodes.moving.splice(0, 1, slot);
  nodes.shards.id++;
  await nodes.shards.migrate();
}

/** Writes, pins and migrations in random order, with a map of the keys as the model. */
class RandomCluster {
  private readonly model = new Map<string, string>();
  private readonly random: SimRandom;
  private pins: PinRule[] = [];
  private nextPin = 16_384;

  constructor(seed: number) {
    this.random = new SimRandom(seed);
  }

  async step(): Promise<void> {
    const kind = this.random.weighted([
      ['write', 10],
      ['range', 8],
      ['migrate', 1],
      ['pin', 2],
      ['unpin', 1],
    ] as const);
    await this[kind]();
  }

  private drawKey(): string {
    const parts = [
      ['p', 'q'],
      ['{1}', '{2}', '{3}', ''],
      ['', 'a', 'b', '\0', '\xff'],
      ['', 'a'],
    ];
    return parts.map((choices) => this.random.pick(choices)).join('');
  }

  private drawBound(chance: number): string {
    return this.random.chance(chance) ? this.drawKey().slice(0, this.random.integer(1, 6)) : '';
  }

  private async write(): Promise<void> {
    const key = this.drawKey();
    const value = this.random.chance(0.25)
      ? undefined
      : key.repeat(this.random.pick([1, 30_000]) ?? 0);
    const change = write(value === undefined ? remove(key) : put(key, value));
    for (const replica of [nodes.shards.source, nodes.shards.target]) await replica.one(change);
    if (value === undefined) this.model.delete(key);
    else this.model.set(key, value);
  }

  private async migrate(): Promise<void> {
    const slot = this.random.pick([slotOfTag(this.drawKey()), ...this.pins.map((pin) => pin.slot)]);
    const { machine } = nodes.shards.source;
    if (slot !== undefined && isServing(machine.slotState(slot))) await migrate(slot);
  }

  private async pin(): Promise<void> {
    const key = bytes(this.drawKey());
    const isPrefix = key.length > 3 && this.random.chance(0.6);
    const pin = { slot: this.nextPin++ as Slot, key, isPrefix };
    const isHere = isServing(nodes.shards.source.machine.slotState(slotOf(key)));
    if (!isHere || this.pins.some((each) => pinsOverlap(each, pin))) return;
    const [{ source }, id] = [nodes.shards, ++nodes.shards.id];
    await sayOfPin(source, { kind: 'pin', pin: pin.slot, id, key, isPrefix });
    await sayOfPin(source, await carryOf(pin, source, source.machine.slotState(pin.slot), 1));
    await this.range(false);
    await pinAt(source, pin, id);
    this.pins.push(pin);
  }

  private async unpin(): Promise<void> {
    const pin = this.random.pick(this.pins);
    if (pin === undefined) return;
    const { source, target } = nodes.shards;
    const slots = [pin.slot, slotOf(pin.key)];
    const owner = [source, target].find(({ machine }) =>
      slots.every((slot) => isServing(machine.slotState(slot))),
    );
    if (owner === undefined) return;
    await unpinAt(owner, pin);
    this.pins = this.pins.filter((each) => each !== pin);
  }

  /** The cluster changes between the replies, which must show the state at the start. */
  private async range(mayChange = true): Promise<void> {
    const { random } = this;
    const [prefix, start, end] = [this.drawBound(0.8), this.drawBound(0.2), this.drawBound(0.2)];
    const [reverse, keysOnly] = [random.chance(0.5), random.chance(0.2)];
    const limit = random.chance(0.3) ? random.integer(1, 5) : 0;
    const matching = [...this.model.keys()]
      .filter((key) => key.startsWith(prefix) && key >= start && (end === '' || key < end))
      .sort();
    const keys = (reverse ? matching.reverse() : matching).slice(0, limit || undefined);
    const values = keys.map((key) => (keysOnly ? '' : this.model.get(key)));
    if (random.chance(0.3)) nodes.shards.source.machine.prefixBitmaps.clear();
    const reader = new Reader();
    if (mayChange) reader.onReply = () => (random.chance(0.8) ? this.write() : this.migrate());
    const bounds = { prefix: bytes(prefix), start: bytes(start), end: bytes(end) };
    await nodes.finish(nodes.range({ ...bounds, reverse, keysOnly, limit }, reader));
    expect(reader.keys).to.eql(keys);
    expect(reader.values.join() === values.join(), 'values').to.equal(true);
    expect(nodes.countOpen()).to.eql([0, 0, 0]);
  }
}

const large = 'v'.repeat(150_000);
const keys = ['{a}1', '{a}2', '{a}3', '{b}1', '{b}2', '{b}3', '{b}4', '{b}5'];

/** Gives each node more than a page. */
async function fillBoth(): Promise<void> {
  nodes = new TwoNodes();
  await nodes.shards.source.write(keys.map((key) => write(put(key, large))));
  await nodes.shards.source.write([write(put('~{small}', ''))]);
  await migrate(slotOfTag('b'));
  // The routing table is outdated, so each call needs a second attempt to find shard 2.
  expect(await nodes.finish(nodes.range(braces))).to.eql(keys);
}

const braces = { prefix: bytes('{') };

/** Starts a range whose client reads nothing after the first reply, until `resume` is called. */
function startStalled(request = braces): {
  reader: Reader;
  resume: () => Promise<readonly string[]>;
} {
  const reader = new Reader();
  let wake = (): void => undefined;
  const stalled = new Promise<void>((resolve) => (wake = resolve));
  reader.onReply = () => stalled;
  const result = nodes.range(request, reader);
  const resume = (): Promise<readonly string[]> => {
    wake();
    return nodes.finish(result);
  };
  return { reader, resume };
}

async function retryOpenings(): Promise<void> {
  await nodes.clock.settle();
  await nodes.local.pass(20);
}

describe('a range over two nodes', () => {
  it('D155: equals a sorted model while slots move and pins change, with and without bitmaps', async function () {
    this.timeout(120_000);
    const seeds = cases(chooseSize({ small: 6, full: 20 }), 1);
    for (let seed = 1; seed <= seeds; seed++) {
      nodes = new TwoNodes();
      const cluster = new RandomCluster(seed);
      for (let step = 0; step < 100; step++)
        await cluster.step().catch((cause: unknown) => {
          throw new Error(`seed ${seed}, step ${step}: ${String(cause)}`, { cause });
        });
    }
  });

  // A range with shard snapshots has no page guard, which would notice the move as well.
  for (const shardSnapshots of [false, true])
    it(`D155: opens its views again if a slot has moved between them, ${shardSnapshots ? 'with' : 'without'} shard snapshots`, async () => {
      await fillBoth();
      nodes.remote.group.readsAtOnce = false;
      const range = nodes.range({ ...braces, shardSnapshots });
      await retryOpenings();
      await migrate(slotOfTag('a'));
      nodes.remote.group.readsAtOnce = true;
      nodes.remote.group.releaseReads();
      expect(await nodes.finish(range)).to.eql(keys);
    });

  it('D155: waits while a slot has no owner, and fails after 5 s', async () => {
    await fillBoth();
    const { shards, moving } = nodes;
    moving.splice(0, 1, slotOfTag('a'));
    shards.id++;
    await shards.begin();
    await shards.freeze(1000);
    await shards.copyAll();
    await shards.seal();
    await shards.handover();
    expect((await nodes.finish(errorOf(nodes.range(braces)), 500)).message).to.include('moving');
    const range = nodes.range(braces);
    await retryOpenings();
    await shards.activate();
    expect(await nodes.finish(range)).to.eql(keys);
  });

  it('fails within 5 s on a node that is cut off, so that the client has time for another', async () => {
    await fillBoth();
    nodes.local.group.readsAtOnce = false;
    const startMs = nodes.clock.monotonicMs();
    expect(await nodes.finish(errorOf(nodes.range(braces)), 100)).to.include({
      code: 'KV_UNAVAILABLE',
    });
    expect(nodes.clock.monotonicMs() - startMs).to.be.below(5000);
  });

  it('D155: rejects views that lack a pin, or have one that its hash slot has taken back', () => {
    const [range, home] = [prefixInterval(bytes('{a}')), slotOfTag('a')];
    const owning = (slot: number, pins: number[] = []): ViewOwnership => ({
      slots: [{ first: slot, last: slot }],
      pins,
      isComplete: false,
      successors: [],
    });
    expect(hasOneOwnerPerSlot([owning(home, [20_000]), owning(20_000)], range)).to.equal(true);
    expect(hasOneOwnerPerSlot([owning(home, [20_000])], range)).to.equal(false);
    expect(hasOneOwnerPerSlot([owning(home), owning(20_000)], range)).to.equal(false);
    expect(hasOneOwnerPerSlot([owning(home, [20_001]), owning(20_000)], range)).to.equal(false);
  });

  it('locates a tag on its one shard, and on all shards once a pin divides it', async () => {
    await fillBoth();
    const countSlots = async (prefix: string): Promise<readonly number[]> => {
      const locating = nodes.entry.locate(prefixInterval(bytes(prefix)), new Lifetime());
      return (await nodes.finish(locating)).map(({ slots }) => slots.length);
    };
    expect([await countSlots('{a}'), await countSlots('{b}')]).to.eql([[1], [1]]);
    await pinAt(
      nodes.shards.source,
      { slot: 16_384 as Slot, key: bytes('{a}1'), isPrefix: true },
      9,
    );
    expect([await countSlots('{a}'), await countSlots('{a}1')]).to.eql([[2, 0], [1]]);
    expect(nodes.countOpen()).to.eql([0, 0, 0]);
  });
});

describe('the client of a range', () => {
  beforeEach(fillBoth);

  it('loses its views after 30 idle seconds, and then continues after its last key', async () => {
    const { resume } = startStalled();
    await retryOpenings();
    await nodes.pass(29);
    expect(nodes.countOpen()).to.eql([1, 0, 1]);
    await nodes.pass(2);
    expect(nodes.countOpen()).to.eql([0, 0, 0]);
    expect(await resume()).to.eql(keys);
    expect(nodes.clock.timersSet).to.equal(0);
  });

  it('keeps its snapshot of a remote shard while it slowly reads another', async () => {
    const view = await nodes.finish(
      nodes.entry.open({ range: prefixInterval(bytes('{')) }, new Reader()),
    );
    let count = 0;
    for (let done = false; !done; await nodes.pass(20)) {
      const page = await view.read();
      [count, done] = [count + page.kvs.length, page.done];
    }
    expect(count).to.equal(keys.length);
  });

  it('continues after its last key if the other node has restarted', async () => {
    const { resume } = startStalled();
    await retryOpenings();
    nodes.peer.server.closeAll();
    expect(await resume()).to.eql(keys);
  });

  itWithAllCases(
    'waits behind 64 stalled clients for a second, and not at all with a small tagged range',
    async () => {
      const stalled = Array.from({ length: permitsMax }, () => startStalled());
      await retryOpenings();
      const [waiting, gone] = [nodes.range(braces), new Reader()];
      const cancelled = errorOf(nodes.range(braces, gone));
      gone.end();
      expect(await nodes.range({ prefix: bytes('~{small}') })).to.eql(['~{small}']);
      await nodes.local.pass(500);
      expect(nodes.countOpen()).to.eql([permitsMax, 1, permitsMax]);
      expect((await cancelled).code).to.equal('KV_CANCELLED');
      await nodes.local.pass(600);
      expect(await nodes.finish(waiting)).to.eql(keys);
      expect(nodes.countOpen()).to.eql([permitsMax - 1, 0, permitsMax - 1]);
      for (const { reader } of stalled.slice(2)) reader.end();
      for (const { resume, reader } of stalled)
        expect(await resume()).to.eql(reader.ended ? keys.slice(0, 2) : keys);
      expect(nodes.countOpen()).to.eql([0, 0, 0]);
    },
  );

  for (const key of ['{a}1', '{b}1'])
    it(`shares 64 permits with the other readers of the large value ${key}, until it has taken it`, async () => {
      const stalled = Array.from({ length: 100 }, () => startStalled({ prefix: bytes(key) }));
      for (let n = 0; n < 3; n++) await retryOpenings();
      expect(stalled.filter(({ reader }) => reader.keys.length > 0)).to.have.length(permitsMax);
      expect(nodes.countOpen()).to.eql([permitsMax, 100 - permitsMax, 0]);
      for (const { resume } of stalled) expect(await resume()).to.eql([key]);
      expect(nodes.countOpen()).to.eql([0, 0, 0]);
    });

  it('keeps its permit for four seconds with a value of 1 MB', async () => {
    await nodes.shards.source.write([write(put('{a}9', 'v'.repeat(1_000_000)))]);
    const request = { prefix: bytes('{a}9') };
    const stalled = Array.from({ length: permitsMax + 1 }, () => startStalled(request));
    await retryOpenings();
    await nodes.pass(3);
    expect(nodes.countOpen()).to.eql([permitsMax, 1, 0]);
    await nodes.pass(2);
    expect(stalled.map(({ reader }) => reader.keys.length)).not.to.include(0);
    for (const { resume } of stalled) await resume();
  });

  it('needs read permission for the common prefix, until the last reply', async () => {
    const grant = (prefix: string): Reader['permissions'] => {
      const control = new TestControl({ rights: rightsOf({ user: { read: [prefix] } }) });
      return new Caller(control, () => undefined).access(`Bearer ${tokenOf('user')}`);
    };
    const as = (prefix: string): Reader =>
      Object.assign(new Reader(), { permissions: grant(prefix) });
    const bounds = { start: bytes('{a}2'), end: bytes('{a}4') };
    expect(await nodes.range(bounds, as('{a}'))).to.eql(['{a}2', '{a}3']);
    for (const request of [{ ...bounds, end: bytes('{b}2') }, { start: bounds.start }, {}])
      expect((await errorOf(nodes.range(request, as('{a}')))).code).to.equal('KV_FORBIDDEN');
    const reader = as('{');
    reader.onReply = () => Promise.resolve((reader.permissions = grant('x')));
    const { code } = await nodes.finish(errorOf(nodes.range(braces, reader)));
    expect([code, reader.keys, nodes.countOpen()]).to.eql([
      'KV_FORBIDDEN',
      keys.slice(0, 2),
      [0, 0, 0],
    ]);
  });

  it('is refused with a bound that is longer than a key', async () => {
    expect((await errorOf(nodes.range({ end: Buffer.alloc(70_000) }))).code).to.equal('KV_INVALID');
  });
});

describe('the RPC ShardView', () => {
  it('rejects malformed protobuf with the status INTERNAL, like the other RPCs', async () => {
    const { handle } = new TwoNodes().peer.server;
    const call: Call = Object.assign(new Call(), { forwarded: true });
    const error = toKvError(
      await new Promise((resolve) => handle(Buffer.from([0xff, 0xff]), call, resolve)),
    );
    expect(error.code).to.equal('KV_INVALID');
    expect(toStatusTrailers(error).code).to.equal(GrpcStatus.INTERNAL);
  });
});

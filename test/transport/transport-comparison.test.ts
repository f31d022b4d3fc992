/** Sends the same random traffic over TCP on loopback and over the in-memory network, and compares what arrives. */
import { expect } from 'chai';
import fc from 'fast-check';
import { createMembership, groupId, nodeId, replicaId } from '../../raft/index.js';
import { KiB } from '../../src/runtime/bytes.js';
import { systemClock } from '../../src/runtime/clock.js';
import { incomingSnapshotsMax } from '../../src/transport/tcp-transport.js';
import type { GroupMessage, SnapshotHeader, Transport } from '../../src/transport/transport.js';
import { cases } from '../support/cases.js';
import { anyMessage } from './arbitraries.js';
import { atEndOfTick, bulky, numbered, Stage, TestReceiver, until } from './fixture.js';
import { MemoryNetwork } from './memory-transport.js';

interface Link {
  readonly sender: Transport;
  readonly receiver: TestReceiver;
}

const to = nodeId(2);
const [from, replica] = [replicaId(1), replicaId(2)];
const membership = { index: 0, membership: createMembership([{ id: from, node: nodeId(1) }]) };
const header: SnapshotHeader = {
  group: groupId(5),
  generation: 0,
  from,
  to: replica,
  term: 3,
  snapshot: { index: 9, term: 2, membership },
};

/** A message of any type, or the size of an append. Large appends congest a real connection. */
const anyItem = fc.oneof(anyMessage, fc.nat(600 * KiB));

describe('D543: the in-memory network and TCP', function () {
  this.timeout(120_000);
  const stage = new Stage();
  let tcp: Link;
  let memory: Link;

  before(async () => {
    const patienceMs = 120_000;
    const [one, two] = await stage.pair({
      handshakeMsMax: patienceMs,
      silenceMsMax: patienceMs,
      snapshotStallMsMax: patienceMs,
    });
    tcp = { sender: one.transport, receiver: two.receiver };
    const network = new MemoryNetwork({ clock: systemClock });
    memory = { sender: network.attach(nodeId(1)), receiver: new TestReceiver() };
    await memory.sender.start(new TestReceiver());
    await network.attach(to).start(memory.receiver);
  });

  after(() => stage.close());

  it('deliver the same messages, and keep the order of all but the appends', () =>
    fc.assert(
      fc.asyncProperty(fc.array(fc.array(anyItem), { maxLength: 3 }), async (items) => {
        let index = 0;
        const toMessage = (item: GroupMessage | number): GroupMessage =>
          typeof item === 'number' || item.message.type === 'append'
            ? {
                group: groupId(++index % 3),
                generation: 0,
                message: bulky(typeof item === 'number' ? item : 0, index),
              }
            : item;
        const ticks = items.map((tick) => tick.map(toMessage));
        const expected = sortIntoLanes(await exchange(tcp, ticks));
        expect(sortIntoLanes(await exchange(memory, ticks))).to.deep.equal(expected);
        expect(expected).to.deep.equal(sortIntoLanes(ticks.flat()));
      }),
      { numRuns: cases(100) },
    ));

  it('both let a heartbeat overtake appends', async () => {
    const appends = Array.from({ length: 4 }, (_, n) => bulky(512 * KiB, n + 1));
    const tick = [...appends, numbered(1)].map((message) => ({
      group: groupId(1),
      generation: 0,
      message,
    }));
    for (const link of [tcp, memory]) {
      let isOvertaken = false;
      for (let attempts = 0; attempts < 200 && !isOvertaken; attempts++)
        isOvertaken = (await exchange(link, [tick])).at(-1)?.message.type === 'append';
      expect(isOvertaken).to.equal(true);
    }
  });

  it('end a snapshot in the same way on both sides, also if its source fails or its receiver refuses it', () =>
    fc.assert(
      fc.asyncProperty(
        fc.array(fc.uint8Array({ maxLength: 40 }), { maxLength: 6 }),
        fc.constantFrom('accepted', 'refused', 'source fails'),
        async (chunks, ending) => {
          const expected = await transfer(tcp, chunks, ending);
          expect(await transfer(memory, chunks, ending)).to.deep.equal(expected);
        },
      ),
      { numRuns: cases(100) },
    ));

  it('both refuse a snapshot while too many others arrive', async () => {
    const [one, two] = await stage.pair({ handshakeMsMax: 120_000, snapshotStallMsMax: 120_000 });
    for (const { sender, receiver } of [
      { sender: one.transport, receiver: two.receiver },
      memory,
    ]) {
      const send = (): Promise<unknown> => sender.sendSnapshot(to, header, generate([]));
      const running = Array.from({ length: incomingSnapshotsMax }, send);
      await until('all have begun', () => receiver.snapshots.length === incomingSnapshotsMax);
      expect(await send()).to.deep.equal({
        ok: false,
        reason: 'too many incoming snapshots at once',
      });
      for (const incoming of receiver.snapshots.splice(0)) incoming.finish({ ok: true });
      await Promise.all(running);
    }
  });
});

async function exchange(
  { sender, receiver }: Link,
  ticks: readonly (readonly GroupMessage[])[],
): Promise<readonly GroupMessage[]> {
  for (const tick of ticks) {
    for (const message of tick) sender.send(to, message);
    await atEndOfTick();
  }
  await until('all messages have arrived', () => receiver.messages.length >= ticks.flat().length);
  return receiver.frames.splice(0).flat();
}

/** Divides messages into the lists within which a transport keeps their order. */
function sortIntoLanes(messages: readonly GroupMessage[]): Readonly<Record<string, unknown[]>> {
  const lanes: Record<string, unknown[]> = {};
  for (const { group, generation, message } of messages)
    if (message.type === 'append')
      (lanes[group] ??= []).push(
        message.entries.map(({ index, data }) => [index, data.length, data.at(-1)]),
      );
    else (lanes['others'] ??= []).push([group, generation, message.type, message.term]);
  return lanes;
}

async function* generate(
  chunks: readonly Uint8Array[],
  failure?: Promise<Error>,
): AsyncGenerator<Uint8Array> {
  yield* chunks;
  if (failure !== undefined) throw await failure;
}

/** Sends a snapshot, and returns what its sender and its receiver have seen. */
async function transfer(
  { sender, receiver }: Link,
  chunks: readonly Uint8Array[],
  ending: string,
): Promise<unknown> {
  // The source fails only after the header has arrived, because a real connection may lose unsent bytes.
  const begun = until('the snapshot has begun', () => receiver.snapshots.length > 0);
  const failure = ending === 'source fails' ? begun.then(() => new Error('unreadable')) : undefined;
  const sent = sender.sendSnapshot(to, header, generate(chunks, failure)).catch(String);
  await begun;
  const incoming = receiver.snapshots.pop() ?? expect.fail();
  let received: string[] = [];
  try {
    for await (const chunk of incoming.chunks) {
      expect(chunks.some(({ buffer }) => buffer === chunk.buffer)).to.equal(false);
      received.push(Buffer.from(chunk).toString('hex'));
    }
  } catch (error) {
    received = [(error as Error).name];
  }
  incoming.finish({ ok: ending === 'accepted', reason: ending });
  return { header: incoming.header, node: incoming.node, received, sent: await sent };
}

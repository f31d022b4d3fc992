import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { crc32 } from 'node:zlib';
import { groupId, replicaId } from '../../../raft/index.js';
import {
  exportSnapshot,
  importSnapshot,
  KeyKind,
  stateMachineKey,
  stateMachineRange,
  MemoryEngine,
  replicaMarkerKey,
  replicaPrefix,
  RocksEngine,
  slotKey,
  SnapshotDamaged,
  type Engine,
} from '../../../storage/index.js';
import { hashReplica } from '../../support/replica-hash.js';

const from = replicaPrefix(groupId(1), replicaId(1));
const to = replicaPrefix(groupId(1), replicaId(7));

/** Writes a few MiB of state machine data, plus replica markers, which a snapshot must exclude. */
async function fill(engine: Engine, prefix: Uint8Array, keys = 3000): Promise<void> {
  const batch = engine.batch();
  for (let i = 0; i < keys; i++) {
    const place = { slot: (i * 37) % 16_384, instance: 0 };
    const key = slotKey(prefix, place, KeyKind.value, Buffer.from(`key-${i}`));
    batch.put(key, Buffer.alloc(i % 1000, i % 251));
  }
  batch.put(stateMachineKey(prefix, 'log-time'), Buffer.from('12345678'));
  batch.put(replicaMarkerKey(prefix, 'applied'), Buffer.from('mark of this replica'));
  await engine.write(batch, { sync: false });
}

async function chunksOf(engine: Engine, prefix: Uint8Array): Promise<Uint8Array[]> {
  const chunks: Uint8Array[] = [];
  for await (const chunk of await exportSnapshot(engine, stateMachineRange(prefix), 256 * 1024))
    chunks.push(chunk);
  return chunks;
}

async function* stream(chunks: Iterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  for (const chunk of chunks) yield Promise.resolve(chunk);
}

const install = (engine: Engine, chunks: Iterable<Uint8Array>): Promise<void> =>
  importSnapshot(engine, { prefix: to, range: stateMachineRange(to) }, stream(chunks));

async function rejection(promise: Promise<unknown>): Promise<unknown> {
  return promise.then(
    () => undefined,
    (reason: unknown) => reason,
  );
}

describe('a snapshot stream', function () {
  this.timeout(30_000);
  const base = mkdtempSync(join(tmpdir(), 'quorate-snapshot-'));
  after(() => {
    rmSync(base, { recursive: true, force: true });
  });

  it('copies a state machine to another replica, between any combination of in-memory and RocksDB engines', async () => {
    const open = async (name: string): Promise<readonly Engine[]> => [
      new MemoryEngine(),
      await RocksEngine.open({ directory: join(base, name), memoryBytesMax: 8 << 20 }),
    ];
    const sources = await open('source');
    const targets = await open('target');
    const hashes = new Set<string>();
    for (const source of sources) {
      await fill(source, from);
      const { hash, pairs } = await hashReplica(source, stateMachineRange(from));
      expect(pairs).to.equal(3001);
      hashes.add(hash);
      for (const target of targets) {
        // The import replaces the target's old data, but keeps its replica marker.
        await fill(target, to, 50);
        await install(target, await chunksOf(source, from));
        const copy = await hashReplica(target, stateMachineRange(to));
        expect(copy).to.deep.equal({ hash, pairs });
        const [mark] = await target.getMany([replicaMarkerKey(to, 'applied')]);
        expect(Buffer.from(mark ?? []).toString()).to.equal('mark of this replica');
      }
    }
    expect(hashes.size).to.equal(1);
    for (const engine of [...sources, ...targets]) await engine.close();
  });

  it('has the chunks and the state hash of release 0.2.0', async () => {
    const engine = new MemoryEngine();
    const batch = engine.batch();
    for (const [key, value] of Object.entries({ a: '1', 'b\0': '' })) {
      const place = { slot: 1, instance: 0 };
      batch.put(slotKey(from, place, KeyKind.value, Buffer.from(key)), Buffer.from(value));
    }
    await engine.write(batch, { sync: false });
    expect((await hashReplica(engine, stateMachineRange(from))).hash).to.equal(
      '9fb5f2ea187970aac90483df9f8b2cd27c2a16dd76c291e73d82a521853e6af0',
    );
    const chunks = await chunksOf(engine, from);
    expect(chunks.map((chunk) => Buffer.from(chunk).toString('hex'))).to.deep.equal([
      '0100000000000000000e000100000000000000000161000100000001310000001000010000000000000000016200ff00010000000000b96b98',
      '01010000000100000000000000026857345b',
    ]);
  });

  it('contains the state from when it was opened, despite concurrent writes', async () => {
    const source = new MemoryEngine();
    await fill(source, from);
    const { hash } = await hashReplica(source, stateMachineRange(from));
    const chunks = await exportSnapshot(source, stateMachineRange(from));
    await fill(source, from, 10);
    await source.clear(stateMachineRange(from));
    const target = new MemoryEngine();
    await importSnapshot(target, { prefix: to, range: stateMachineRange(to) }, chunks);
    expect((await hashReplica(target, stateMachineRange(to))).hash).to.equal(hash);
  });

  it("deletes the receiver's existing data if the sender's state machine is empty", async () => {
    const target = new MemoryEngine();
    await fill(target, to, 20);
    await install(target, await chunksOf(new MemoryEngine(), from));
    expect((await hashReplica(target, stateMachineRange(to))).pairs).to.equal(0);
  });

  it('is rejected if it is truncated after any chunk', async () => {
    const source = new MemoryEngine();
    await fill(source, from);
    const chunks = await chunksOf(source, from);
    expect(chunks.length).to.be.greaterThan(4);
    for (let length = 0; length < chunks.length; length++) {
      const error = await rejection(install(new MemoryEngine(), chunks.slice(0, length)));
      expect(error, `${length} chunks`).to.be.instanceOf(SnapshotDamaged);
      expect(String(error)).to.match(/cut/);
    }
  });

  it('is rejected if any bit is flipped', async () => {
    const source = new MemoryEngine();
    await fill(source, from, 600);
    const chunks = await chunksOf(source, from);
    for (let n = 0; n < 300; n++) {
      const at = n % chunks.length;
      const damaged = chunks.map((chunk) => Uint8Array.from(chunk));
      const victim = damaged[at] ?? new Uint8Array(1);
      const place = (n * 7919) % victim.length;
      victim[place] = (victim[place] ?? 0) ^ (1 << (n % 8));
      const error = await rejection(install(new MemoryEngine(), damaged));
      expect(error, `chunk ${at}, byte ${place}`).to.be.instanceOf(SnapshotDamaged);
    }
  });

  it('is rejected if a chunk is missing, duplicated, out of order or after the end', async () => {
    const source = new MemoryEngine();
    await fill(source, from);
    const chunks = await chunksOf(source, from);
    const [a, b, c] = chunks;
    if (a === undefined || b === undefined || c === undefined) throw new Error('too few chunks');
    const rest = chunks.slice(3);
    const flawed = [
      [a, c, ...rest],
      [a, b, b, c, ...rest],
      [b, a, c, ...rest],
      [...chunks, a],
      [new Uint8Array(0), ...chunks],
      [Buffer.from('nonsense that is long enough'), ...chunks],
    ];
    for (const [n, list] of flawed.entries()) {
      const error = await rejection(install(new MemoryEngine(), list));
      expect(error, `flaw ${n}`).to.be.instanceOf(SnapshotDamaged);
    }
  });

  // A chunk begins with its version and kind. Byte 6 begins the length of its first key.
  for (const [at, byte, reason] of [
    [0, 2, 'snapshot chunk version 2, this binary supports 1'],
    [1, 1, 'snapshot chunk 0 is malformed'],
    [1, 2, 'snapshot chunk 0 is malformed'],
    [6, 1, 'snapshot chunk 0 is malformed'],
  ] as const)
    it(`D16: writes nothing of a chunk with a valid checksum whose byte ${at} is ${byte}`, async () => {
      const [source, target] = [new MemoryEngine(), new MemoryEngine()];
      await fill(source, from, 10);
      const [first = Buffer.alloc(0), ...rest] = await chunksOf(source, from);
      const chunk = Buffer.from(first).fill(byte, at, at + 1);
      chunk.writeUInt32BE(crc32(chunk.subarray(0, -4)), chunk.length - 4);
      expect(await rejection(install(target, [chunk, ...rest])))
        .to.be.instanceOf(SnapshotDamaged)
        .with.property('message', reason);
      expect((await hashReplica(target, stateMachineRange(to))).pairs).to.equal(0);
    });

  it('closes its iterator if it is cancelled at any chunk', async () => {
    const directory = join(base, 'given-up');
    const engine = await RocksEngine.open({ directory, memoryBytesMax: 8 << 20 });
    await fill(engine, from);
    const chunks = await exportSnapshot(engine, stateMachineRange(from));
    for await (const chunk of chunks) if (chunk.length > 0) break;
    await chunks.discard();
    const unread = await exportSnapshot(engine, stateMachineRange(from));
    await unread.discard();
    await engine.close();
  });

  it('has a different state hash if a key, a value, or the boundary between them differs', async () => {
    const hashOf = async (pairs: readonly (readonly [string, string])[]): Promise<string> => {
      const engine = new MemoryEngine();
      const batch = engine.batch();
      for (const [key, value] of pairs) {
        const place = { slot: 1, instance: 0 };
        batch.put(slotKey(from, place, KeyKind.value, Buffer.from(key)), Buffer.from(value));
      }
      await engine.write(batch, { sync: false });
      return (await hashReplica(engine, stateMachineRange(from))).hash;
    };
    const hashes = [
      await hashOf([]),
      await hashOf([['a', '1']]),
      await hashOf([['a', '2']]),
      await hashOf([['b', '1']]),
      await hashOf([
        ['a', '1'],
        ['b', ''],
      ]),
      await hashOf([
        ['a', '1b'],
        ['b', ''],
      ]),
    ];
    expect(new Set(hashes).size).to.equal(hashes.length);
  });
});

/** Tests that a replica stops, and changes nothing, if one of its own records is damaged or too new. */
import { expect } from 'chai';
import {
  encodeBootstrap,
  encodeEnableJournalCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import {
  encodeFinishPieceCommand,
  encodeStageCommand,
} from '../../../src/shard/apply/transactions/commands.js';
import type { StageStep } from '../../../src/shard/apply/transactions/stage.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import {
  MemoryEngine,
  prefixUpperBound,
  replicaMarkerKey,
  stateMachineKey,
  type Pair,
} from '../../../storage/index.js';
import { readAllPairs } from '../../support/engine-pairs.js';
import { bytes, put, session, write } from '../support/command-texts.js';
import { change, commit, prepare, readPart, round, store, vote } from '../support/parts.js';
import { Replica } from '../support/replica.js';

const stage = (number: number, step: StageStep): Uint8Array =>
  encodeStageCommand({ round: round(3), number, step }, 1000);

/** Builds a replica that has a record of each kind that belongs to no slot. */
async function fillReplica(): Promise<Replica> {
  const replica = Replica.fresh(new MemoryEngine(), 1, (...at) => new ShardMachine(...at));
  const writes = ['a', 'b', 'c', 'd'].map((key) => write(put(key, 'old')));
  await replica.apply([
    encodeBootstrap([{ first: 0, last: slotCount - 1 }], 1000),
    encodeWrites([write(put('e', 'old'))], 1000),
    encodeEnableJournalCommand(1000),
    encodeWrites(writes, 1000),
    encodeWrites([{ ...write(put('f', 'old'), session(1, 1)), opensSessionBuffer: true }], 1000),
  ]);
  const receipt = {
    kind: 'receipt',
    sessionId: bytes('id'),
    sequence: 1,
    result: bytes('r'),
    mayBeBuffered: true,
  } as const;
  const plan = (key: string) => readPart(replica, key, change(store(key, 'new')));
  const slots = [{ slot: slotOf(bytes('c')), change: replica.change('c'), lastPin: 0 }];
  const piece = { parts: [{ ...(await plan('c')), readSet: [] }], keptCollections: [] };
  const votes = await vote(
    replica,
    prepare(1, [await plan('a')]),
    commit(2, [
      await readPart(replica, 'b', { ...change(store('b', 'new')), receipts: [receipt] }),
    ]),
    stage(0, { kind: 'lock', slots, footprint: [] }),
    stage(1, { kind: 'piece', piece, isLast: true }),
  );
  expect(votes).to.equal('valid valid valid valid');
  const batch = replica.engine.batch();
  replica.machine.keyIndex.restart(batch, 'building');
  await replica.engine.write(batch, { sync: false });
  return replica;
}

describe('a replica with a damaged record of its state machine', () => {
  let replica: Replica;
  beforeEach(async () => {
    replica = await fillReplica();
  });

  const readFrom = (start: Uint8Array): Promise<readonly Pair[]> =>
    readAllPairs(replica.engine, { start, end: prefixUpperBound(start) });

  /** Replaces the first record whose name begins with `name`. Deletes it if `edit` returns undefined. */
  async function damage(name: string, edit: (stored: Buffer) => Buffer | undefined): Promise<void> {
    const encodeKey = name === 'index' ? replicaMarkerKey : stateMachineKey;
    const [record] = await readFrom(encodeKey(replica.prefix, name));
    if (record === undefined) throw new Error(`the replica has no record ${name}`);
    const edited = edit(Buffer.from(record.value));
    const batch = replica.engine.batch();
    if (edited === undefined) batch.delete(record.key);
    else batch.put(record.key, edited);
    await replica.engine.write(batch, { sync: false });
  }

  async function expectFailure(run: () => Promise<unknown>, message: RegExp): Promise<void> {
    const before = await readFrom(replica.prefix);
    expect(await run().catch((error: unknown) => error))
      .to.be.instanceOf(Error)
      .with.property('message')
      .that.matches(message);
    expect(await readFrom(replica.prefix)).to.deep.equal(before);
  }

  const load = (): Promise<Replica> => Replica.load(replica.engine);

  const versionedRecords = {
    founding: 'shard founding',
    summary: 'shard summary',
    index: 'key index',
    'slot/': 'slot state',
    'journal/': 'slot journal',
    'session/': 'buffered session',
    'receipt/': 'buffered receipt',
    'prepared/': 'round record',
    'decided/': 'round record',
    'staged/': 'staged round',
  };
  for (const [name, description] of Object.entries(versionedRecords))
    it(`D16: does not load if the record ${name} has a newer version`, async () => {
      await damage(name, (stored) => stored.fill(99, 0, 1));
      await expectFailure(load, new RegExp(`^${description} of version 99`));
    });

  for (const name of [...Object.keys(versionedRecords), 'locked/'])
    it(`does not load if the record ${name} lacks its last byte`, async () => {
      await damage(name, (stored) => stored.subarray(0, -1));
      await expectFailure(load, /left$/);
    });

  it('does not load if a staged round has lost its progress', async () => {
    await damage('staged/', () => undefined);
    await expectFailure(load, /^the records of round .+ are damaged$/);
  });

  it('does not load if the lock of a staged round holds another step', async () => {
    const [piece] = await readFrom(stateMachineKey(replica.prefix, 'piece/'));
    await damage('locked/', () => piece && Buffer.from(piece.value));
    await expectFailure(load, /^the records of round .+ are damaged$/);
  });

  it('does not finish a committed round whose piece is missing', async () => {
    await damage('piece/', () => undefined);
    const finish = encodeFinishPieceCommand({ round: round(3), decision: 'committed' }, 1000);
    await expectFailure(() => replica.apply([finish]), /^a piece of a staged round is missing/);
  });
});

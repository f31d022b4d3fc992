/**
 * Tests both defences against a log entry that no replica could apply: the leader refuses to encode
 * it, and a replica that meets one stops before it has applied anything of the batch.
 */
import { expect } from 'chai';
import { ByteWriter } from '../../../src/runtime/bytes.js';
import {
  beginCommand,
  commandKind,
  encodeAdvanceCommand,
  encodeFlushCommand,
  encodeWrites,
  WritesEncoder,
} from '../../../src/shard/apply/codecs/command-codec.js';
import {
  encodeCommit,
  encodeMutation,
  encodeReceipt,
} from '../../../src/shard/apply/commands/optimistic-commit.js';
import {
  encodePrepare,
  writeRoundId,
  writeSlotRead,
} from '../../../src/shard/apply/transactions/part-codec.js';
import type { Part, PartChange } from '../../../src/shard/apply/transactions/part.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, remove, session, transaction, write } from '../support/command-texts.js';
import { change, drop, expireAt, resultIn, round, store } from '../support/parts.js';
import { Replica } from '../support/replica.js';

const slotRead = { slot: slotOf(bytes('k')), change: 0, readSet: [] };

function encode(fill: (writer: ByteWriter) => void): Uint8Array {
  const writer = new ByteWriter();
  fill(writer);
  return writer.finish();
}

/** Joins byte strings and single bytes. */
const join = (...fields: readonly (Uint8Array | number)[]): Uint8Array =>
  Buffer.concat(fields.map((field) => (typeof field === 'number' ? Buffer.of(field) : field)));
const u32 = (value: number): Uint8Array => encode((writer) => writer.u32(value));
const zeros = (length: number): Uint8Array => Buffer.alloc(length);
const head = (kind: keyof typeof commandKind): Uint8Array =>
  beginCommand(commandKind[kind], 1000).finish();

const roundId = encode((writer) => writeRoundId(writer, round(1)));
const removal = encode((writer) => encodeMutation(writer, drop('k')));
const receipt = encode((writer) =>
  encodeReceipt(writer, { kind: 'receipt', sessionId: bytes('s'), sequence: 1, result: zeros(0) }),
);

// Each of these is the start of a command, up to the field that the cases below supply.
const toChange = join(
  head('commit'),
  roundId,
  u32(1),
  encode((writer) => writeSlotRead(writer, slotRead)),
  u32(1),
);
const toMutation = join(head('runs'), u32(1), u32(0), u32(1));
/** The code of a chunk is 11, and is followed by the migration's id and peer, and one part's slot. */
const toChunkProgress = join(head('step'), 11, zeros(12), u32(1), zeros(2));

const malformedCommands: Readonly<Record<string, Uint8Array>> = {
  'slots from 9 to 8': encodeAdvanceCommand([{ first: 9, last: 8 }], 1000),
  'flush scope 16': encodeFlushCommand([{ first: 0, last: 16_383 }], 1000, 16),
  'only a put has a converted TTL': encodeWrites(
    [{ ...write(remove('k')), convertedTtlMs: 5 }],
    1000,
  ),
  'a get is no write': join(head('writes'), u32(1), 0, 5, u32(0)),
  'effect kind 99': join(toMutation, 99, u32(0)),
  'an element of a string': join(toMutation, 4, u32(0), 1, u32(0)),
  'cause 4': join(toChange, u32(1), 4),
  'a receipt in a write set': join(toChange, u32(1), 0, 0, receipt),
  'a mutation among the receipts': join(toChange, u32(0), u32(1), removal),
  'session result kind 3': join(toChange, u32(0), u32(0), 3),
  'stage step 99': join(head('stage'), roundId, u32(0), 99),
  'pin step 99': join(head('pin'), 99, zeros(2)),
  'migration step 99': join(head('step'), 99, zeros(12)),
  'chunk part of kind 3': join(toChunkProgress, 3),
  'records of kind 3 do not travel': join(toChunkProgress, 2, zeros(16), u32(1), 3),
};

describe('a malformed log entry', () => {
  for (const [message, command] of Object.entries(malformedCommands))
    it(`D16: fails its whole batch with "${message}"`, async () => {
      const replica = Replica.fresh();
      await replica.one(write(put('k', 'old')));
      const before = await replica.hash();
      const batch = [command, encodeWrites([write(put('k', 'new'))], 1000)];
      const error = await replica.apply(batch).catch((reason: unknown) => reason);
      expect(error).to.have.property('message').that.includes(message);
      expect(await replica.hash()).to.deep.equal(before);
    });

  const part = (only: PartChange): Part => ({ ...slotRead, changes: [only] });
  const malformedParts: Readonly<Record<string, readonly Part[]>> = {
    'a prepare has no part': [],
    'a round has two parts for one slot': [part(change(drop('k'))), part(change(drop('k')))],
    'a change of a part writes nothing': [part(change())],
    'result kind 77': [
      part({ writeSet: [], sessionResult: { ...resultIn(session(1, 1)), result: Buffer.of(77) } }),
    ],
  };
  for (const [message, parts] of Object.entries(malformedParts))
    it(`is not encoded for a round: "${message}"`, () => {
      expect(() => encodePrepare({ round: round(1), parts })).to.throw(RangeError, message);
    });

  it('is not encoded for an expiry time that is no unsigned safe integer', () => {
    for (const ms of [-1, 0.5, 2 ** 53, Number.NaN])
      for (const mutation of [store('k', 'v', ms), expireAt('k', ms)])
        expect(() => encodeCommit({ readSet: [], writeSet: [mutation] })).to.throw(
          RangeError,
          `a key expires at ${ms}`,
        );
  });

  it('leaves nothing of its request among the writes of other clients', () => {
    const [first, last] = [write(put('a', '1')), write(put('b', '2'))];
    const onePhase = { ...transaction([], [put('k', 'v')]), isOnePhase: true };
    const encoder = new WritesEncoder();
    encoder.addAll([first]);
    expect(() => encoder.addAll([write(remove('a')), write(onePhase, session(1, 1))])).to.throw(
      RangeError,
      'a one-phase commit has no session',
    );
    encoder.addAll([last]);
    expect(encoder.finish(1000)).to.deep.equal(encodeWrites([first, last], 1000));
  });
});

import { expect } from 'chai';
import fc from 'fast-check';
import { KvError } from '../../../src/runtime/errors.js';
import { isHashCommand } from '../../../src/shard/apply/codecs/command-header.js';
import { slot, slotOf, type Slot } from '../../../src/slots/slot.js';
import {
  decodeCommand,
  encodeExpire,
  encodeHashCommand,
  encodeTimeCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import { UnknownCommand } from '../../../src/shard/apply/codecs/unknown-command.js';
import { decodeResult, encodeResult } from '../../../src/shard/apply/codecs/result-codec.js';
import { decodeCursor, encodeCursor, findScanStart } from '../../../src/shard/reads/scan-cursor.js';
import {
  decodeSlotState,
  encodeSlotState,
  bootstrapSlotState,
  SlotOwnership,
} from '../../../src/shard/migration/slot-state.js';
import {
  decodeSessionRecord,
  decodeValue,
  encodeSessionRecord,
  encodeValue,
  valueHeaderBytes,
} from '../../../src/shard/apply/codecs/value-codec.js';
import {
  anyCount,
  anyDamage,
  anyDue,
  anyResult,
  anyWrite,
  damaged,
} from '../support/arbitraries.js';
import { bytes, ifRevision, put, session, write } from '../support/command-texts.js';
import { cases } from '../../support/cases.js';

/** Checks that decoding corrupt bytes either returns a value or throws an expected error type. */
function expectNoCrash(decode: () => unknown): void {
  try {
    decode();
  } catch (error) {
    if (error instanceof RangeError || error instanceof UnknownCommand) return;
    if (error instanceof KvError && error.code === 'KV_INVALID') return;
    throw error;
  }
}

const decoders = { decodeCommand, decodeResult, decodeValue, decodeSessionRecord, decodeSlotState };

describe('shard codecs', () => {
  it('round-trip every command', () => {
    fc.assert(
      fc.property(fc.array(anyWrite, { maxLength: 4 }), anyCount, (writes, logTimeMs) => {
        const command = decodeCommand(encodeWrites(writes, logTimeMs));
        if (command.kind !== 'writes') throw new Error(command.kind);
        expect(command.logTimeMs).to.equal(logTimeMs);
        const decoded = command.writes.map(({ operation, session: under }) => ({
          operation,
          session: under,
        }));
        expect(decoded).to.deep.equal(writes);
      }),
    );
    fc.assert(
      fc.property(fc.array(anyDue, { maxLength: 5 }), anyCount, (due, logTimeMs) => {
        const command = decodeCommand(encodeExpire(due, logTimeMs));
        expect(command).to.deep.equal({ kind: 'expire', logTimeMs, due });
      }),
    );
    expect(decodeCommand(encodeTimeCommand(77))).to.deep.equal({ kind: 'time', logTimeMs: 77 });
    expect(decodeCommand(encodeHashCommand(78))).to.deep.equal({ kind: 'hash', logTimeMs: 78 });
    expect([encodeHashCommand(78), encodeTimeCommand(78)].map(isHashCommand)).to.deep.equal([
      true,
      false,
    ]);
  });

  it('D21: encode the same operation to the same bytes, whichever client session sends it', () => {
    const twice = [session(1, 5), session(2, 9, { firstUnacknowledged: 3 })].map((under) =>
      write(put('k', 'v'), under),
    );
    const command = decodeCommand(encodeWrites(twice, 1));
    if (command.kind !== 'writes') throw new Error(command.kind);
    const [first, second] = command.writes.map(({ operationBytes }) => Buffer.from(operationBytes));
    expect(first).to.deep.equal(second);
    const other = decodeCommand(encodeWrites([write(put('k', 'w'), session(1, 5))], 1));
    if (other.kind !== 'writes') throw new Error(other.kind);
    expect(other.writes[0]?.operationBytes).to.not.deep.equal(first);
  });

  it('D21: keep every combination of the marks that a leader adds, outside the bytes of the operation', () => {
    const plain = write(put('k', 'v'), session(1, 5));
    for (const sessionMark of [{}, { opensSessionBuffer: true }, { keepsLargeResult: true }])
      for (const namesLeases of [false, true])
        for (const ttlMs of [0, 19]) {
          const marks = {
            opensSessionBuffer: false,
            keepsLargeResult: false,
            namesLeases,
            ...sessionMark,
          };
          const marked = { ...plain, ...marks, ...(ttlMs > 0 && { convertedTtlMs: ttlMs }) };
          const command = decodeCommand(encodeWrites([marked, plain], 1));
          if (command.kind !== 'writes') throw new Error(command.kind);
          const [first, second] = command.writes;
          expect(first).to.deep.equal({
            ...second,
            ...marks,
            operation: { ...plain.operation, ttlMs },
          });
        }
  });

  it('round-trip every result and stored record', () => {
    fc.assert(
      fc.property(anyResult, (result) => {
        expect(decodeResult(encodeResult(result))).to.deep.equal(result);
      }),
    );
    const value = fc.record({
      revision: anyCount,
      ordinal: fc.nat(65535),
      expiresAtMs: anyCount,
      bytes: fc.uint8Array({ maxLength: 30 }).map((each) => Buffer.from(each)),
    });
    fc.assert(
      fc.property(value, (each) => {
        expect(decodeValue(encodeValue(each))).to.deep.equal(each);
        expect(encodeValue(each).byteLength).to.equal(valueHeaderBytes + each.bytes.byteLength);
      }),
    );
    const entry = fc.record({
      sequence: anyCount,
      hash: fc.nat(2 ** 32 - 1),
      length: fc.nat(2 ** 32 - 1),
      notAfterMs: anyCount,
      result: anyResult.map((each) => Buffer.from(encodeResult(each))),
    });
    const record = fc.record({
      change: anyCount,
      floor: anyCount,
      lastNotAfterMs: anyCount,
      entries: fc.array(entry, { maxLength: 5 }),
    });
    fc.assert(
      fc.property(record, (each) => {
        expect(decodeSessionRecord(encodeSessionRecord(each))).to.deep.equal(each);
      }),
    );
    for (const ownership of Object.values(SlotOwnership)) {
      const counts = {
        keys: 2 ** 33,
        bytes: 2 ** 34,
        checksum: 2 ** 47 + 1,
        lastEndedMigration: 2 ** 20,
      };
      const state = { epoch: 3, instance: 2 ** 40, change: 2 ** 50, expiring: true, ...counts };
      const migration = {
        id: 2 ** 21,
        peer: 7,
        from: 2 ** 35,
        logTimeMs: 2 ** 41,
        copied: true,
        through: 2 ** 36,
        hasTombstones: true,
        cursor: Buffer.from('k'),
      };
      for (const each of [undefined, migration]) {
        const pin = { key: Buffer.from('{a}'), isPrefix: true, epoch: 2, change: 2 ** 34 };
        for (const pins of [[], [{ ...pin, slot: 16384 as Slot }]]) {
          const lastPin = pins.length * 16390;
          const whole = { ...state, ownership, migration: each, pins, lastPin };
          expect(decodeSlotState(encodeSlotState(whole))).to.deep.equal(whole);
        }
      }
    }
  });

  it('either throw a typed error or return a value for corrupt input', () => {
    const encoded = fc.oneof(
      fc.array(anyWrite, { maxLength: 3 }).map((each) => encodeWrites(each, 9)),
      fc.array(anyDue, { maxLength: 3 }).map((each) => encodeExpire(each, 9)),
      anyResult.map(encodeResult),
      fc.constant(encodeSlotState({ ...bootstrapSlotState, change: 5 })),
    );
    fc.assert(
      fc.property(encoded, anyDamage, (whole, damage) => {
        const bad = damaged(whole, damage);
        for (const decode of Object.values(decoders)) expectNoCrash(() => decode(bad));
        expectNoCrash(() => decodeCursor(bad));
      }),
      { numRuns: cases(3000) },
    );
    fc.assert(
      fc.property(fc.uint8Array({ maxLength: 64 }), (noise) => {
        for (const decode of Object.values(decoders)) expectNoCrash(() => decode(noise));
        expectNoCrash(() => decodeCursor(noise));
      }),
      { numRuns: cases(2000) },
    );
  });

  it('reject commands, results and records that are truncated or have a trailing byte', () => {
    const wholes: readonly (readonly [Uint8Array, (bytes: Uint8Array) => unknown])[] = [
      [encodeWrites([write(put('key', 'value'), session(1, 1))], 9), decodeCommand],
      [
        encodeExpire([{ slot: 1, dueMs: 2, kind: 'key', revision: 3, key: bytes('k') }], 9),
        decodeCommand,
      ],
      [encodeTimeCommand(9), decodeCommand],
      [encodeHashCommand(9), decodeCommand],
      [encodeResult({ kind: 'increment', value: 1, revision: 1 }), decodeResult],
      [
        encodeSessionRecord({ change: 0, floor: 0, lastNotAfterMs: 1, entries: [] }),
        decodeSessionRecord,
      ],
      [encodeSlotState({ ...bootstrapSlotState, change: 5 }), decodeSlotState],
    ];
    for (const [whole, decode] of wholes) {
      expect(() => decode(whole)).to.not.throw();
      for (let length = 0; length < whole.byteLength; length++)
        expect(() => decode(whole.subarray(0, length)), `cut at ${length}`).to.throw(RangeError);
      expect(() => decode(Buffer.concat([whole, Buffer.from([0])]))).to.throw(
        RangeError,
        'bytes too many',
      );
    }
    const value = encodeValue({ revision: 1, ordinal: 0, expiresAtMs: 0, bytes: bytes('') });
    for (let length = 0; length < value.byteLength; length++)
      expect(() => decodeValue(value.subarray(0, length))).to.throw(RangeError);
  });

  it('D16: throw on an unknown kind of command, operation, condition, comparison or expiry record', () => {
    const whole = encodeWrites([write(put('k', 'v', { condition: ifRevision(7) }))], 1);
    const patched = (at: number, value: number): Uint8Array => {
      const copy = Buffer.from(whole);
      copy[at] = value;
      return copy;
    };
    const [head, flags, kind] = [1 + 1 + 8 + 4, 1, 1];
    const conditionAt = head + flags + kind + (4 + 1) + (4 + 1) + 8;
    expect(() => decodeCommand(patched(0, 2))).to.throw(UnknownCommand, 'command version 2');
    expect(() => decodeCommand(patched(1, 99))).to.throw(UnknownCommand, 'command kind 99');
    expect(() => decodeCommand(patched(head + flags, 99))).to.throw(UnknownCommand, 'operation');
    expect(() => decodeCommand(patched(conditionAt, 3))).to.throw(UnknownCommand, 'condition');
    const compared = encodeWrites(
      [
        write({
          kind: 'transaction',
          compare: [{ kind: 'exists', key: bytes('k'), exists: true }],
          then: [],
          else: [],
        }),
      ],
      1,
    );
    compared[head + flags + kind + 4] = 8;
    expect(() => decodeCommand(compared)).to.throw(UnknownCommand, 'compare kind 8');
    const due = encodeExpire(
      [{ slot: 1, dueMs: 2, kind: 'session', revision: 0, key: bytes('k') }],
      1,
    );
    due[head + 2 + 8] = 99;
    expect(() => decodeCommand(due)).to.throw(UnknownCommand, 'due kind 99');
  });

  it('D16: throw on a flag from a newer version instead of ignoring it', () => {
    const whole = Buffer.from(encodeWrites([write(put('k', 'v'))], 1));
    const flagsAt = 1 + 1 + 8 + 4;
    whole[flagsAt] = 4;
    expect(() => decodeCommand(whole)).to.throw(UnknownCommand, 'session kind 4');
    whole[flagsAt] = 0;
    whole[whole.byteLength - 1] = 3;
    expect(() => decodeCommand(whole)).to.throw(RangeError, 'a flag is 0 or 1');
  });

  it('D16: throw on a value, session record, slot state or result with an unknown format version', () => {
    const value = encodeValue({ revision: 1, ordinal: 0, expiresAtMs: 0, bytes: bytes('x') });
    value[0] = 4;
    expect(() => decodeValue(value)).to.throw(RangeError, 'value of version 4');
    value[0] = 1;
    value[1] = 15;
    expect(() => decodeValue(value)).to.throw(RangeError, 'value of type 15');
    value[1] = 2;
    expect(() => decodeValue(value)).to.throw(RangeError, 'form of a hash of version 120');
    const record = encodeSessionRecord({ change: 0, floor: 0, lastNotAfterMs: 0, entries: [] });
    record[0] = 7;
    expect(() => decodeSessionRecord(record)).to.throw(RangeError, 'session record of version 7');
    const state = encodeSlotState({ ...bootstrapSlotState, change: 0 });
    state[0] = 9;
    expect(() => decodeSlotState(state)).to.throw(RangeError, 'slot state of version 9');
    state[0] = 3;
    state[1] = 9;
    expect(() => decodeSlotState(state)).to.throw(RangeError, 'slot ownership 9');
    expect(() => decodeResult(Buffer.from([77]))).to.throw(RangeError, 'result kind 77');
    expect(() => decodeResult(Buffer.from([6, 99]))).to.throw(RangeError, 'unknown refusal');
  });

  it('reject numbers above 2^53 instead of rounding them', () => {
    const value = Buffer.from(
      encodeValue({ revision: 1, ordinal: 0, expiresAtMs: 0, bytes: bytes('x') }),
    );
    value.writeUInt32BE(0x200000, 6);
    expect(() => decodeValue(value)).to.throw(RangeError, 'safe integer');
    const time = Buffer.from(encodeTimeCommand(1));
    time.writeUInt32BE(0x200000, 2);
    expect(() => decodeCommand(time)).to.throw(RangeError, 'safe integer');
  });

  it('D21: reject a session whose client id is not 16 bytes long', () => {
    const short = session(1, 1, { clientId: Buffer.alloc(15) });
    expect(() => encodeWrites([write(put('k', 'v'), short)], 1)).to.throw(RangeError, '15 bytes');
  });
});

describe('scan cursor', () => {
  it('round-trips through its encoding', () => {
    const key = fc.uint8Array({ maxLength: 20 }).map((each) => Buffer.from(each));
    fc.assert(
      fc.property(fc.nat(16383), key, (number, from) => {
        const position = { slot: slot(number), from };
        expect(decodeCursor(encodeCursor(position))).to.deep.equal(position);
      }),
    );
  });

  it('D16: is rejected if it has an unknown version, is too short, or has an invalid slot', () => {
    const good = encodeCursor({ slot: slot(5), from: bytes('k') });
    const change = (at: number, value: number): Uint8Array => {
      const copy = Buffer.from(good);
      copy[at] = value;
      return copy;
    };
    const bad = [bytes(''), good.subarray(0, 3), change(0, 2), change(1, 0x40), change(3, 3)];
    for (const each of bad) {
      expect(() => decodeCursor(each))
        .to.throw(KvError)
        .that.includes({ code: 'KV_INVALID', outcome: 'notApplied' });
    }
  });

  it('is rejected if it belongs to a slot other than the requested one, and so is a start key', () => {
    const asked = slotOf(bytes('a'));
    const other = slotOf(bytes('b'));
    const nothing = { cursor: undefined, afterKey: undefined };
    const cursor = encodeCursor({ slot: other, from: bytes('') });
    expect(() => findScanStart({ ...nothing, slot: asked, cursor }))
      .to.throw(KvError, 'slot')
      .that.includes({ code: 'KV_INVALID' });
    expect(() => findScanStart({ ...nothing, slot: asked, afterKey: bytes('b') }))
      .to.throw(KvError, 'slot')
      .that.includes({ code: 'KV_INVALID' });
    expect(findScanStart({ ...nothing, slot: other, cursor })).to.deep.equal({
      slot: other,
      from: bytes(''),
    });
    expect(findScanStart({ ...nothing, slot: undefined, cursor }).slot).to.equal(other);
    expect(findScanStart({ ...nothing, slot: undefined })).to.deep.equal({
      slot: 0,
      from: bytes(''),
    });
  });
});

import { expect } from 'chai';
import { KeyKind } from '../../storage/index.js';
import { applyStepsAtTarget } from '../../src/router/admin/migration-steps.js';
import { ClusterFeatures, supportedClusterLevel } from '../../src/config/level.js';
import { ByteWriter } from '../../src/runtime/bytes.js';
import { KvError } from '../../src/runtime/errors.js';
import type { Slot } from '../../src/slots/slot.js';
import {
  toEmptyStepArgs,
  encodeStep,
  type PackedChunkStep,
  type MigrationStep,
  type MigrationRecord,
} from '../../src/shard/migration/migration-step.js';
import { absentSlotState } from '../../src/shard/migration/slot-state.js';
import { encodeElement } from '../../src/shard/values/element-codec.js';
import { encodeValue } from '../../src/shard/apply/codecs/value-codec.js';
import { packScanParts } from '../shard/support/pack-scan-parts.js';

const slot = 7 as Slot;
const key = Buffer.from('k');
const stored = encodeValue({ revision: 3, ordinal: 0, expiresAtMs: 0, bytes: key });

/**
 * Sends a step to the target shard's leader. Returns the reply and the entries that reached its
 * log.
 */
async function sent(
  step: MigrationStep | Uint8Array,
  isDiskFull = false,
  { source = {}, hasExpiring = false, level = supportedClusterLevel } = {},
): Promise<{ readonly problem: unknown; readonly logged: readonly string[] }> {
  const logged: string[] = [];
  const shard = {
    proposeMigrationStep: (each: MigrationStep) => {
      logged.push(each.kind);
      return Promise.resolve({ logTimeMs: 0, results: [] });
    },
    slotState: () => absentSlotState,
    hasExpiring,
    features: ClusterFeatures.at(level),
  };
  const writer = new ByteWriter();
  if (!(step instanceof Uint8Array)) encodeStep(writer, step);
  const steps = [step instanceof Uint8Array ? step : writer.finish()];
  try {
    await applyStepsAtTarget(
      shard,
      { shardId: 2, steps, slots: [slot], ...source },
      isDiskFull ? 3 : undefined,
      {
        nowMs: 100_000,
        gapMsMax: 2000,
      },
    );
    return { problem: undefined, logged };
  } catch (problem) {
    return { problem, logged };
  }
}

function chunk(record: MigrationRecord): MigrationStep {
  const progress = { kind: 'changes', after: 0, through: 3 } as const;
  return { kind: 'chunk', id: 1, peer: 1, parts: [{ slot, progress, records: [record] }] };
}

function packedChunk(record: MigrationRecord, at = slot): PackedChunkStep {
  const progress = { kind: 'scan', after: Buffer.alloc(0), next: key, end: true } as const;
  const packed = packScanParts([{ slot: at, progress, records: [record] }]);
  return { kind: 'packedChunk', id: 1, peer: 1, ...packed };
}

describe('the target shard of a slot migration, on receiving a migration step', () => {
  it('D73: rejects a step before it takes over the slot if clock skew between the two shards would expire keys early', async () => {
    const begin = { kind: 'importBegin', id: 1, peer: 1, slots: toEmptyStepArgs([slot]) } as const;
    for (const [logTimeMs, atSource, atTarget, isRefused] of [
      [103_000, false, true, true],
      [103_000, true, false, false],
      [97_000, true, false, true],
      [97_000, false, true, false],
      [102_000, true, true, false],
      [0, true, true, false],
    ] as const) {
      const times = { source: { logTimeMs, hasExpiring: atSource }, hasExpiring: atTarget };
      for (const kind of ['importBegin', 'seal', 'activate'] as const) {
        const { logged } = await sent({ ...begin, kind }, false, times);
        expect(logged, `${kind} at ${logTimeMs}`).to.deep.equal(
          isRefused && kind !== 'activate' ? [] : [kind],
        );
      }
    }
  });

  it('appends a valid step to its Raft log', async () => {
    const good = chunk({ kind: KeyKind.value, key, change: 3, stored });
    expect(await sent(good)).to.deep.equal({ problem: undefined, logged: ['chunk'] });
    const begin = { kind: 'importBegin', id: 1, peer: 1, slots: toEmptyStepArgs([slot]) } as const;
    expect((await sent(begin)).logged).to.deep.equal(['importBegin']);
  });

  it('D16: rejects a step with unreadable records, which would halt every replica', async () => {
    for (const bad of [Buffer.from([9, 9, 9]), Buffer.alloc(0), stored.subarray(0, 10)]) {
      const { problem, logged } = await sent(
        chunk({ kind: KeyKind.value, key, change: 3, stored: bad }),
      );
      expect(problem).to.be.instanceOf(KvError).and.to.include({ code: 'KV_INVALID' });
      expect(logged).to.deep.equal([]);
    }
    const other = await sent(chunk({ kind: KeyKind.value, key, change: 4, stored }));
    expect(String(other.problem)).to.contain('a record is of change 3, not 4');
    const session = await sent(chunk({ kind: KeyKind.session, key, change: 3, stored }));
    expect(session.problem).to.include({ code: 'KV_INVALID' });
  });

  it('D86: logs a packed chunk only if the disk has room', async () => {
    const good = packedChunk({ kind: KeyKind.value, key, change: 3, stored });
    expect(await sent(good)).to.deep.equal({ problem: undefined, logged: ['packedChunk'] });
    expect((await sent(good, true)).problem).to.include({ code: 'KV_DISK_FULL' });
  });

  it('D16: rejects a packed chunk that the replicas could not store', async () => {
    const record = { kind: KeyKind.value, key, change: 3, stored };
    const good = packedChunk(record);
    const withoutScore = encodeElement({ type: 'zset', change: 3, content: key });
    const splitRecord = good.parts.flatMap((part) => [
      { ...part, length: 5 },
      { ...part, length: part.length - 5 },
    ]);
    for (const bad of [
      packedChunk({ ...record, stored: stored.subarray(0, 10) }),
      packedChunk({ ...record, stored: undefined }),
      packedChunk({ ...record, change: 4 }),
      packedChunk({ ...record, kind: KeyKind.element, stored: withoutScore }),
      packedChunk(record, 65_534 as Slot),
      { ...good, records: good.records.subarray(1) },
      { ...good, parts: splitRecord },
    ]) {
      const { problem, logged } = await sent(bad);
      expect(problem).to.include({ code: 'KV_INVALID' });
      expect(logged).to.deep.equal([]);
    }
  });

  it('rejects a step that is meant for the source shard, names an invalid slot, or cannot be decoded', async () => {
    const handover = { kind: 'handover', id: 1, peer: 1, slots: toEmptyStepArgs([slot]) } as const;
    expect(String((await sent(handover)).problem)).to.contain('only the source itself');
    const far = { kind: 'seal', id: 1, peer: 1, slots: toEmptyStepArgs([65_534 as Slot]) } as const;
    expect(String((await sent(far)).problem)).to.contain('slots are 0 to 65533');
    expect((await sent(Buffer.from([77]))).problem).to.include({ code: 'KV_INVALID' });
  });

  it('rejects a step that carries data when the disk is nearly full', async () => {
    const good = chunk({ kind: KeyKind.value, key, change: 3, stored });
    expect((await sent(good, true)).problem).to.include({ code: 'KV_DISK_FULL' });
    const seal = { kind: 'seal', id: 1, peer: 1, slots: toEmptyStepArgs([slot]) } as const;
    expect((await sent(seal, true)).logged).to.deep.equal(['seal']);
  });
});

describe('a copy of a value that has kept its lease', () => {
  it('D916: is logged only from cluster level 9', async () => {
    const kept = { lease: { key, revision: 1 }, isLeaseKept: true };
    const value = encodeValue({ revision: 3, ordinal: 0, expiresAtMs: 0, bytes: key, ...kept });
    const record = { kind: KeyKind.value, key, change: 3, stored: value } as const;
    for (const step of [chunk(record), packedChunk(record)]) {
      const { problem, logged } = await sent(step, false, { level: 8 });
      expect([String(problem).includes('quorate cluster upgrade'), logged]).to.eql([true, []]);
      expect((await sent(step, false, { level: 9 })).logged).to.eql([step.kind]);
    }
    expect(
      (await sent(packedChunk({ ...record, stored }), false, { level: 8 })).logged,
    ).to.have.length(1);
  });
});

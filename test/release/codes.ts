/**
 * One example of every kind of record that nodes write to logs, engines and peer messages. The
 * types require an example per kind, so a new kind does not compile until it has one.
 */
import { EntryKind, groupId, replicaId } from '../../raft/index.js';
import { KeyKind, replicaPrefix } from '../../storage/index.js';
import { RecordKind } from '../../storage/raft-log/record.js';
import { encodeMetaCommand } from '../../src/meta/commands/schema.js';
import { toSlotOrPin, slot } from '../../src/slots/slot.js';
import * as codec from '../../src/shard/apply/codecs/command-codec.js';
import type {
  Compare,
  Condition,
  Operation,
  RejectionReason,
  Transaction,
  Write,
  WriteResult,
} from '../../src/shard/apply/command.js';
import { type ChunkPart, type SlotStepKind } from '../../src/shard/migration/migration-step.js';
import type { PinStep } from '../../src/shard/migration/pin-step.js';
import { getLeaseIndexRange } from '../../src/shard/apply/state/expiry-index.js';
import {
  createLease,
  encodeBucket,
  encodeBucketKey,
  encodeLease,
  findBucket,
} from '../../src/shard/apply/leases/lease-codec.js';
import { encodeResult } from '../../src/shard/apply/codecs/result-codec.js';
import {
  encodeSlotState,
  bootstrapSlotState,
  SlotOwnership,
} from '../../src/shard/migration/slot-state.js';
import { encodeSessionRecord, encodeValue } from '../../src/shard/apply/codecs/value-codec.js';
import { BufferedSession } from '../../src/shard/apply/sessions/session-buffer.js';
import * as rounds from '../../src/shard/apply/transactions/commands.js';
import { packNewElements } from '../../src/shard/apply/transactions/new-elements.js';
import { encodePrepare } from '../../src/shard/apply/transactions/part-codec.js';
import type { Part } from '../../src/shard/apply/transactions/part.js';
import type { StageStep } from '../../src/shard/apply/transactions/stage.js';
import { metaCommands } from './metadata-codes.js';
import { encodeBufferedReceipt } from '../../src/shard/apply/sessions/receipt-buffer.js';
import { encodeCommit } from '../../src/shard/apply/commands/optimistic-commit.js';
import { encodeElement, encodeGarbageMarker } from '../../src/shard/values/element-codec.js';
import {
  encodeExpiringField,
  encodeExpirySummary,
} from '../../src/shard/values/field-expiry/field-codec.js';
import { encodeIndexId } from '../../src/shard/values/field-expiry/field-index.js';
import { packScanParts } from '../shard/support/pack-scan-parts.js';
import { encodeChunkId } from '../../src/shard/values/string/chunk-codec.js';
import { encodeDelta } from '../../src/shard/values/string/string-delta.js';
import { checkpointCommands } from './checkpoint-codes.js';

/**
 * Maps names to encodings: constants as numbers, bytes as hexadecimal, and metadata commands as
 * JSON.
 */
export type Codes = Readonly<Record<string, string | number>>;

type ByKind<T extends { readonly kind: string }> = {
  readonly [K in T['kind']]: Extract<T, { readonly kind: K }>;
};

const timeMs = 1_700_000_000_000;
const [key, value] = [Buffer.from('key'), Buffer.from('value')];
const [home, pin] = [slot(7), toSlotOrPin(16384)];

const named = <T>(
  of: string,
  examples: Readonly<Record<string, T>>,
  write: (example: T) => Uint8Array,
): Codes =>
  Object.fromEntries(
    Object.entries(examples).map(([name, example]) => [
      `${of} ${name}`,
      Buffer.from(write(example)).toString('hex'),
    ]),
  );

const numbered = (of: string, numbers: Readonly<Record<string, number>>): Codes =>
  Object.fromEntries(Object.entries(numbers).map(([name, number]) => [`${of} ${name}`, number]));

const conditions: ByKind<Condition> = {
  none: { kind: 'none' },
  absent: { kind: 'absent' },
  revision: { kind: 'revision', revision: 5 },
};
const compares: ByKind<Compare> = {
  exists: { kind: 'exists', key, exists: true },
  revision: { kind: 'revision', key, revision: 5 },
  value: { kind: 'value', key, value },
};
const operations: ByKind<Operation> = {
  put: { kind: 'put', key, value, ttlMs: 9, condition: conditions.none, returnPrevious: true },
  delete: { kind: 'delete', key, condition: conditions.revision, returnPrevious: false },
  increment: { kind: 'increment', key, delta: -2, ttlMs: 0 },
  get: { kind: 'get', key },
};
const transaction: Transaction = {
  kind: 'transaction',
  compare: Object.values(compares),
  then: Object.values(operations),
  else: [{ ...operations.put, condition: conditions.absent }],
};
const session = {
  clientId: Buffer.alloc(16, 1),
  sequence: 3,
  firstUnacknowledged: 2,
  notAfterMs: 8,
};
const keptLease = { expiresAtMs: 0, lease: { key, revision: 5 }, isLeaseKept: true };
const then = [operations.put];
const onePhase: Transaction = { ...transaction, compare: [], then, else: [], isOnePhase: true };
const receipt = { keyIndex: 0, sessionId: session.clientId, sequence: 3, resultPrefix: value };
const writes: Readonly<Record<string, Write>> = {
  put: { operation: operations.put, session },
  opensSessionBuffer: { operation: operations.put, session, opensSessionBuffer: true },
  convertedTtl: { operation: operations.put, session, convertedTtlMs: 19 },
  keepsExpiry: { operation: { ...operations.put, keepsExpiry: true }, session },
  keepsLargeResult: { operation: transaction, session, keepsLargeResult: true },
  delete: { operation: operations.delete, session: undefined },
  increment: { operation: operations.increment, session: undefined },
  transaction: { operation: transaction, session: undefined },
  grant: { operation: { kind: 'grant', key, ttlMs: 9000 }, session },
  renew: { operation: { kind: 'renew', key, revision: 5 }, session: undefined },
  revoke: { operation: { kind: 'revoke', key, revision: 5, ifRenewal: 6 }, session: undefined },
  onePhase: { operation: onePhase, session: undefined },
  onePhaseWithReceipt: { operation: { ...onePhase, receipt }, session: undefined },
  onePhaseWithBufferedReceipt: {
    operation: { ...onePhase, receipt: { ...receipt, mayBeBuffered: true } },
    session: undefined,
  },
  namesLeases: {
    operation: { ...operations.put, lease: { key, revision: 5 } },
    session,
    namesLeases: true,
  },
  keepsLeases: { operation: operations.increment, session, keepsLeases: true },
  leasedPut: { operation: { ...operations.put, lease: { key, revision: 5 } }, session: undefined },
};

function encodeBufferedSession(): Uint8Array {
  const buffered = new BufferedSession(key, session.clientId);
  const result = { kind: 'increment', value: 4, revision: 5 } as const;
  buffered.tryAdd(session, { slot: home, sequence: 3, hash: 6, length: 7, result });
  return buffered.encode();
}

const round = { shard: groupId(2), generation: 1, term: 3, counter: 4 };
const part: Part = {
  slot: home,
  change: 5,
  readSet: [{ key, revision: 5 }],
  changes: [
    {
      writeSet: [
        { kind: 'store', key, type: 'lease', isExpanded: true, value, expiresAtMs: 0 },
        { kind: 'store', key, type: undefined, value, expiresAtMs: 9, cause: 'set', ordinal: 1 },
        { kind: 'store', key, type: undefined, value, expiresAtMs: 9, cause: 'incrby' },
        { kind: 'remove', key, cause: 'del' },
      ],
      receipts: [{ kind: 'receipt', sessionId: session.clientId, sequence: 3, result: value }],
    },
    {
      writeSet: [],
      sessionResult: {
        session,
        fingerprint: { hash: 6, length: 7 },
        result: encodeResult({ kind: 'transaction', succeeded: true, results: [], revision: 7 }),
      },
    },
  ],
};

const partWithWholeResult: Part = {
  ...part,
  changes: part.changes.flatMap(({ sessionResult }) =>
    sessionResult ? [{ writeSet: [], sessionResult: { ...sessionResult, isKeptWhole: true } }] : [],
  ),
};

const commands: Readonly<
  Record<Exclude<codec.Command['kind'], 'writes' | 'step' | 'pin'>, Uint8Array>
> = {
  expire: codec.encodeExpire(
    (['key', 'session'] as const).map((kind) => ({ slot: 7, dueMs: 9, kind, revision: 5, key })),
    timeMs,
  ),
  time: codec.encodeTimeCommand(timeMs),
  found: codec.encodeBootstrap([{ first: 0, last: 99 }], timeMs),
  ...checkpointCommands,
  hash: codec.encodeHashCommand(timeMs),
  verify: codec.encodeVerifyCommand(timeMs),
  recount: codec.encodeRecountCommand(slot(7), timeMs),
  closure: codec.encodeClosureCommand({ mapVersion: 7, isClosed: true, standby: 'dr/1' }, timeMs),
  floor: codec.encodeFloorCommand(timeMs * 1000, timeMs),
  advance: codec.encodeAdvanceCommand([{ first: 0, last: 99 }], timeMs),
  flush: codec.encodeFlushCommand([{ first: 0, last: 99 }], timeMs),
  prepare: rounds.encodePrepareCommand([encodePrepare({ round, parts: [part] })], timeMs),
  commit: rounds.encodeCommitCommand({ round, parts: [part], participants: [groupId(3)] }, timeMs),
  finish: rounds.encodeFinishCommand(
    (['committed', 'aborted'] as const).map((decision) => ({ round, decision })),
    timeMs,
  ),
  forget: rounds.encodeForgetCommand([round], timeMs),
  stage: rounds.encodeStageCommand(
    {
      round,
      number: 2,
      step: { kind: 'piece', isLast: true, piece: { parts: [part], keptCollections: [key] } },
    },
    timeMs,
  ),
  decide: rounds.encodeDecideCommand({ round, participants: [groupId(3)] }, timeMs),
  finishPiece: rounds.encodeFinishPieceCommand({ round, decision: 'committed' }, timeMs),
  journal: codec.encodeEnableJournalCommand(timeMs),
  runs: codec.encodeCommitsCommand(
    [
      encodeCommit({
        readSet: [{ key, revision: 5 }],
        writeSet: [
          ...([undefined, 'hash', 'list', 'set', 'zset'] as const).map(
            (type) => ({ kind: 'store', key, type, value, expiresAtMs: 9 }) as const,
          ),
          { kind: 'expiry', key, expiresAtMs: 9 },
          { kind: 'remove', key },
        ],
      }),
    ],
    timeMs,
  ),
};

const newElements = packNewElements(home, [{ kind: 'put', key, type: 'hash', content: value }]);
const bulkPiece = { parts: [], keptCollections: [], newElements };
const stageSteps: Record<Exclude<StageStep['kind'], 'piece'> | 'bulkPiece', StageStep> = {
  bulkPiece: { kind: 'piece', isLast: false, piece: bulkPiece },
  lock: { kind: 'lock', slots: [{ slot: home, change: 5, lastPin: 2 }], footprint: [6] },
  time: { kind: 'time', logTimeMs: 9 },
};

const birth = Buffer.alloc(12, 7);
const element = Buffer.concat([birth, key]);
/** Encodings of large collections, which have one record per element. */
const ofElements: Readonly<Record<string, Uint8Array>> = {
  stream: codec.encodeCommitsCommand(
    [
      encodeCommit({
        readSet: [{ key, revision: 5 }],
        writeSet: [{ kind: 'store', key, type: 'stream', value, expiresAtMs: 9 }],
      }),
    ],
    timeMs,
  ),
  expire: codec.encodeExpire(
    (['element', 'garbage'] as const).map((kind) => ({
      slot: 7,
      dueMs: 9,
      kind,
      revision: 0,
      key: kind === 'element' ? element : birth,
    })),
    timeMs,
  ),
  runs: codec.encodeCommitsCommand(
    [
      encodeCommit({
        readSet: [{ key, revision: 5 }],
        writeSet: [
          { kind: 'store', key, type: 'hash', isExpanded: true, value: birth, expiresAtMs: 9 },
          { kind: 'put', key: element, type: 'hash', content: value },
          { kind: 'take', key: element },
        ],
      }),
    ],
    timeMs,
  ),
};

const fieldExpiryCodes: Codes = {
  'stored expiring field': hex(
    encodeElement({
      type: 'expiringField',
      change: 5,
      content: encodeExpiringField(Buffer.from(value), 9),
    }),
  ),
  'stored expiry summary': hex(
    encodeExpirySummary({
      expiringCount: 1,
      expiredCount: 2,
      watermarkMs: 8,
      firstExpiringId: encodeIndexId(9, Buffer.from(key)),
      firstExpiredId: encodeIndexId(7),
    }),
  ),
  'expiry index kind of hash fields': codec.dueKinds.fields,
};

const commitWithReceipt = encodeCommit({
  readSet: [{ key, revision: 5 }],
  writeSet: [],
  receipts: [{ kind: 'receipt', sessionId: Buffer.alloc(16, 7), sequence: 3, result: value }],
});

const terms = {
  slot: home,
  epoch: 1,
  change: 2,
  keys: 3,
  checksum: 4,
  logTimeMs: 5,
  freezeIndex: 6,
};
const slotPin = { slot: pin, key, isPrefix: true, epoch: 1, change: 2 };
const steps: Readonly<Record<SlotStepKind, object>> = {
  exportBegin: {},
  freeze: {},
  thaw: {},
  handover: {},
  endExport: {},
  collect: {},
  importBegin: {},
  seal: {},
  activate: {},
  endImport: {},
  reimport: {},
  promote: {},
  indexedFreeze: {},
  indexedHandover: {},
  unconditionalPromote: {},
  promoteAtFloor: {},
};
const parts: readonly ChunkPart[] = [
  {
    slot: home,
    progress: { kind: 'scan', after: Buffer.alloc(0), next: key, end: false },
    records: [{ kind: KeyKind.value, key, change: 5, stored: value }],
  },
  {
    slot: home,
    progress: { kind: 'changes', after: 5, through: 6 },
    records: [{ kind: KeyKind.session, key, change: 6, stored: undefined }],
  },
];
const replayParts = parts.map(({ slot, records }) => ({ slot, offset: 3, change: 6, records }));
const pinSteps: ByKind<PinStep> = {
  pin: { kind: 'pin', pin, id: 2, isPrefix: true, key },
  pinned: { kind: 'pinned', pin, id: 2 },
  unpin: { kind: 'unpin', pin, hashSlot: home },
  unpinned: { kind: 'unpinned', pin, hashSlot: home },
  carry: {
    kind: 'carry',
    pin,
    hashSlot: home,
    isUnpinning: true,
    instance: 2,
    after: key,
    next: value,
    end: true,
    records: [{ kind: KeyKind.value, key }],
  },
};

const kv = { key, value, revision: 5, expiresAtMs: 9 };
const results: ByKind<Exclude<WriteResult, { readonly kind: 'refused' | 'leftOut' }>> = {
  get: { kind: 'get', kv },
  put: { kind: 'put', applied: true, revision: 5, previous: undefined },
  delete: { kind: 'delete', applied: true, existed: true, revision: 5, previous: kv },
  increment: { kind: 'increment', value: -2, revision: 5 },
  grant: { kind: 'grant', applied: true, revision: 5 },
  renew: { kind: 'renew', ttlMs: 9000 },
  revoke: { kind: 'revoke' },
  transaction: {
    kind: 'transaction',
    succeeded: true,
    revision: 5,
    results: [{ kind: 'get', kv }],
  },
};
/** `resultForgotten` is excluded because it only answers a retry, and is never stored. */
const refusals: Readonly<Record<Exclude<RejectionReason, 'resultForgotten'>, true>> = {
  wrongShard: true,
  moving: true,
  notInteger: true,
  outOfRange: true,
  wrongType: true,
  holdsLease: true,
  leaseGone: true,
  leaseFull: true,
  closed: true,
  sessionExpired: true,
  sessionForgotten: true,
  sessionMismatch: true,
  tooManySlots: true,
};

/** Returns the encodings that the current build produces. */
export function codesNow(): Codes {
  const step = (kind: SlotStepKind, pinned = false): Uint8Array => {
    const slotTerms = pinned ? { ...terms, pins: [slotPin], lastPin: pin } : terms;
    return codec.encodeMigrationStep({ kind, id: 2, peer: 3, slots: [slotTerms] }, timeMs);
  };
  const stepKinds = Object.fromEntries(Object.keys(steps).map((kind) => [kind, kind]));
  const states = Object.fromEntries(
    Object.entries(SlotOwnership).map(([name, ownership]) => [
      name,
      { ...bootstrapSlotState, ownership },
    ]),
  );
  const entry = { sequence: 3, hash: 4, length: 5, notAfterMs: 6, result: value };
  const record = { change: 5, floor: 2, lastNotAfterMs: 8, entries: [entry] };
  const members = { memberCount: 1, memberBytes: 3, bucketMask: 4 };
  const lease = { ...createLease(home, 5, 9000), renewal: 6, ...members };
  const migration = {
    id: 2,
    peer: 3,
    from: 4,
    logTimeMs: 5,
    copied: true,
    through: 6,
    hasTombstones: true,
    cursor: key,
  };
  return {
    ...numbered('raft entry', EntryKind),
    ...numbered('raft log record', RecordKind),
    ...numbered('engine key', KeyKind),
    ...named('shard command writes:', writes, (write) => codec.encodeWrites([write], timeMs)),
    ...named('shard command', commands, (bytes) => bytes),
    ...named('shard command stage:', stageSteps, (each) =>
      rounds.encodeStageCommand({ round, number: 0, step: each }, timeMs),
    ),
    ...named('shard command of elements:', ofElements, (bytes) => bytes),
    ...named('shard command step:', stepKinds, (kind) => step(kind as SlotStepKind)),
    ...named('shard command step:', { 'importBegin with pins': 0, chunk: 1 }, (which) =>
      which === 0
        ? step('importBegin', true)
        : codec.encodeMigrationStep({ kind: 'chunk', id: 2, peer: 3, parts }, timeMs),
    ),
    'shard command runs: receipt': hex(codec.encodeCommitsCommand([commitWithReceipt], timeMs)),
    'shard command step: packedChunk': hex(
      codec.encodeMigrationStep(
        { kind: 'packedChunk', id: 2, peer: 3, ...packScanParts(parts.slice(0, 1)) },
        timeMs,
      ),
    ),
    'shard command step: replay': hex(
      codec.encodeMigrationStep({ kind: 'replay', id: 2, peer: 0, parts: replayParts }, timeMs),
    ),
    ...named('shard command pin:', pinSteps, (each) => codec.encodePinCommand(each, timeMs)),
    ...named('result', results, encodeResult),
    'part with a whole result': hex(encodePrepare({ round, parts: [partWithWholeResult] })),
    'result summary': hex(
      encodeResult({
        kind: 'refused',
        refusal: 'resultForgotten',
        remembered: { succeeded: false, hasWritten: true, revision: 5 },
      }),
    ),
    ...named('result refused:', Object.fromEntries(Object.keys(refusals).map((r) => [r, r])), (r) =>
      encodeResult({ kind: 'refused', refusal: r as RejectionReason }),
    ),
    ...named('slot state', states, encodeSlotState),
    ...named(
      'slot state',
      {
        'with a migration': { ...bootstrapSlotState, migration },
        'with a replay cursor': {
          ...bootstrapSlotState,
          migration: { ...migration, replay: { id: 7, offset: 8 } },
        },
        'with a freeze index': {
          ...bootstrapSlotState,
          migration: { ...migration, freezeIndex: 7 },
        },
        'with a pin': { ...bootstrapSlotState, pins: [slotPin], lastPin: pin },
      },
      encodeSlotState,
    ),
    'stored collection of elements': hex(
      encodeValue({
        type: 'hash',
        isExpanded: true,
        revision: 5,
        ordinal: 1,
        expiresAtMs: 9,
        bytes: birth,
      }),
    ),
    'stored leased value': hex(
      encodeValue({
        revision: 7,
        ordinal: 1,
        expiresAtMs: 0,
        bytes: value,
        lease: { key, revision: 5 },
      }),
    ),
    'mutations of an expanded string': hex(
      encodeCommit({
        readSet: [],
        writeSet: [
          { kind: 'store', key, type: 'string', isExpanded: true, value, expiresAtMs: 0 },
          { kind: 'put', key: encodeChunkId(3), type: 'string', content: value },
        ],
      }),
    ),
    'delta of an expanded string': hex(
      encodeDelta({ previousVersion: 9, ranges: [{ offset: 2, bytes: value }] }),
    ),
    'mutation leasedStore': hex(
      encodeCommit({
        readSet: [],
        writeSet: [
          {
            kind: 'store',
            key,
            type: undefined,
            value,
            expiresAtMs: 0,
            lease: { key, revision: 5 },
          },
        ],
      }),
    ),
    'mutation bufferedReceipt': hex(
      encodeCommit({
        readSet: [],
        writeSet: [],
        receipts: [{ kind: 'receipt', ...receipt, result: value, mayBeBuffered: true }],
      }),
    ),
    'buffered receipt': hex(
      encodeBufferedReceipt({ ...receipt, slot: home, notAfterMs: 8, result: value }),
    ),
    'mutation keptLeaseStore': hex(
      encodeCommit({
        readSet: [],
        writeSet: [{ kind: 'store', key, type: undefined, value, ...keptLease }],
      }),
    ),
    'stored value with a kept lease': hex(
      encodeValue({ revision: 7, ordinal: 1, bytes: value, ...keptLease }),
    ),
    'stored expanded string with a kept lease': hex(
      encodeValue({
        type: 'string',
        isExpanded: true,
        revision: 7,
        ordinal: 1,
        bytes: value,
        ...keptLease,
      }),
    ),
    'stored lease': hex(encodeValue(encodeLease(lease, 7))),
    'stored lease bucket': hex(encodeBucket([{ key, revision: 7, ordinal: 1 }], 7)),
    'stored lease bucket key': hex(encodeBucketKey(lease, findBucket(key))),
    'stored lease index range': hex(
      getLeaseIndexRange(replicaPrefix(groupId(1), replicaId(1)), { slot: home, instance: 2 })
        .start,
    ),
    'stored element': hex(encodeElement({ type: 'hash', change: 5, content: value })),
    ...fieldExpiryCodes,
    'stored garbage': hex(encodeGarbageMarker({ change: 5, dueMs: 9 })),
    'stored value': hex(encodeValue({ revision: 5, ordinal: 1, expiresAtMs: 9, bytes: value })),
    'stored session': hex(encodeSessionRecord(record)),
    'stored buffered session': hex(encodeBufferedSession()),
    'metadata command addNode with role': Buffer.from(
      encodeMetaCommand({ ...metaCommands.addNode, role: 'reader' }),
    ).toString(),
    'metadata command updateStandby with details': Buffer.from(
      encodeMetaCommand({
        ...metaCommands.updateStandby,
        newLimit: 'n',
        limit: 'l',
        details: '{}',
        configuration: 'null',
      }),
    ).toString(),
    'metadata command promoteStandby with flags': Buffer.from(
      encodeMetaCommand({ ...metaCommands.promoteStandby, isPlanned: true, isDataOnly: false }),
    ).toString(),
    'metadata command init with restoring': Buffer.from(
      encodeMetaCommand({ ...metaCommands.init, level: 4, restoring: 'backup' }),
    ).toString(),
    ...Object.fromEntries(
      Object.values(metaCommands).map((command) => [
        `metadata command ${command.kind}`,
        Buffer.from(encodeMetaCommand(command)).toString(),
      ]),
    ),
  };
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString('hex');
}

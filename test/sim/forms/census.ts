/** Counts the forms in which the engines really store the workload's keys. */
import {
  decodeValue,
  getCollectionId,
  type StoredValue,
} from '../../../src/shard/apply/codecs/value-codec.js';
import { isServing } from '../../../src/shard/migration/slot-state.js';
import type { CollectionType } from '../../../src/shard/values/collection-type.js';
import {
  decodeCollection,
  readAverageElementBytes,
  readElementCount,
  readStreamHead,
} from '../../../src/shard/values/collections.js';
import { metadataBytes } from '../../../src/shard/values/element-codec.js';
import { readExpirySummary } from '../../../src/shard/values/field-expiry/field-codec.js';
import { decodeHead } from '../../../src/shard/values/stream/stream-codec.js';
import { chunkBytes, readStringLength } from '../../../src/shard/values/string/chunk-codec.js';
import { KeyKind, slotKey } from '../../../storage/index.js';
import type { NodeWorld } from '../node/sim-node.js';
import type { StoredForm } from './form-coverage.js';
import type { FormThresholds } from './form-plan.js';
import { entryBytes } from './journal.js';
import type { ModelState } from './model-keys.js';

/** A score bound of this size may be truncated. */
const boundBytesMax = 128;

/** A collection as it was stored after `position` jobs. A packed one has no id. */
interface Sample {
  readonly key: string;
  readonly position: number;
  readonly type: CollectionType;
  readonly id: string | undefined;
}

export class Census {
  private readonly world: NodeWorld;
  private readonly thresholds: FormThresholds;
  private readonly journalKey: Buffer;
  private readonly samples: Sample[] = [];

  constructor(world: NodeWorld, thresholds: FormThresholds, journalKey: string) {
    this.world = world;
    this.thresholds = thresholds;
    this.journalKey = Buffer.from(journalKey);
  }

  /** Reads the value record of a key from the engines of the leaders. */
  async sample(name: string): Promise<void> {
    const key = Buffer.from(name);
    for (const { port, engine } of this.world.nodes)
      for (const { machine, group, shard } of port?.components.shards.all() ?? []) {
        const slot = machine.findSlot(key);
        const state = shard.slotState(slot);
        if (!group.isLeader || !isServing(state)) continue;
        const slotInstance = { slot, instance: state.instance };
        const records = await engine.getMany(
          [key, this.journalKey].map((each) =>
            slotKey(machine.prefix, slotInstance, KeyKind.value, each),
          ),
        );
        const [value, journal] = records.map((record) => record && decodeValue(record));
        if (value === undefined) continue;
        for (const form of listForms(value, this.thresholds))
          if (form !== false) this.world.coverage.count(`stored: ${form}`);
        // The journal tells the position only if it is in the same slot, and no round is half applied.
        if (journal !== undefined && !machine.locks.has(slot)) this.addSample(name, value, journal);
      }
  }

  /** A collection has been rewritten if it has lost its id, although no job has replaced its value. */
  countRewrites({ creations }: ModelState): void {
    const latest = new Map<string, Sample>();
    for (const sample of this.samples.toSorted((a, b) => a.position - b.position)) {
      const { key, position, type, id } = sample;
      const before = latest.get(key);
      latest.set(key, sample);
      if (before?.id === undefined || before.id === id) continue;
      const wasReplaced = creations.some(
        (each) => each.key === key && each.position > before.position && each.position <= position,
      );
      if (!wasReplaced) this.world.coverage.count(`stored: rewritten ${type}`);
    }
  }

  private addSample(key: string, value: StoredValue, journal: StoredValue): void {
    const { type } = value;
    if (type === undefined || type === 'string' || type === 'lease' || journal.type !== undefined)
      return;
    const position = journal.bytes.length / entryBytes;
    this.samples.push({ key, position, type, id: getCollectionId(value)?.join() });
  }
}

function listForms(value: StoredValue, thresholds: FormThresholds): (StoredForm | false)[] {
  const { type, isExpanded = false } = value;
  const bytes = Buffer.from(value.bytes);
  switch (type) {
    case 'lease':
      return [];
    case undefined:
      return [
        'string in one record',
        bytes.length === thresholds.recordStringBytesMax && 'string at the limit of one record',
      ];
    case 'string':
      return [
        'string in chunks',
        readElementCount(bytes) * chunkBytes < readStringLength(bytes) && 'string with a gap',
      ];
    case 'stream': {
      const { length, groupCount, garbage } = decodeHead(readStreamHead(bytes));
      return [
        length > 0 ? 'stream' : 'empty stream',
        groupCount > 0 && 'stream with a group',
        garbage.length > 0 && 'stream with garbage',
      ];
    }
    default:
  }
  if (!isExpanded)
    return [
      `packed ${type}`,
      decodeCollection(type, bytes).size === thresholds.packedLengthMax &&
        'packed at the limit of elements',
      bytes.length === thresholds.packedBytesMax && 'packed at the limit of bytes',
    ];
  const { expiringCount = 0, expiredCount = 0 } = readExpirySummary(value) ?? {};
  const boundBytes = bytes[metadataBytes] ?? 0;
  const hasLongBound = [boundBytes, bytes.length - metadataBytes - 1 - boundBytes].includes(
    boundBytesMax,
  );
  return [
    `expanded ${type}`,
    readAverageElementBytes(bytes) > thresholds.packedBytesMax && 'long elements',
    expiringCount > 0 && 'hash with expiring fields',
    expiredCount > 0 && 'hash with expired fields',
    type === 'zset' && hasLongBound && 'zset with a truncated bound',
  ];
}

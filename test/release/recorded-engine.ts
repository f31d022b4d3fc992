/** Reads the files of a stopped node directly, to show what they hold. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { baseClusterLevel } from '../../src/config/level.js';
import { StoppedNode } from '../../src/group/stopped-node.js';
import { MiB } from '../../src/runtime/bytes.js';
import { decodeElement } from '../../src/shard/values/element-codec.js';
import { decodeSlotKey, KeyKind, RocksEngine, type Pair } from '../../storage/index.js';

/** The slot number follows the group and the replica in an engine key (storage/keys.ts). */
const slotOffset = 8;
const firstReservedSlot = 0xfffe;
/** The records outside all slots are told apart by the start of their names. */
const formsByName = {
  'piece/': 'staged piece',
  k: 'key index entry',
  w: 'watch history record',
};

function classifyRecord({ key, value }: Pair): string | undefined {
  const bytes = Buffer.from(key);
  const isOfShard = bytes.length > slotOffset + 2 && bytes[0] === 0 && bytes.readUInt32BE(0) > 0;
  if (!isOfShard) return undefined;
  if (bytes.readUInt16BE(slotOffset) >= firstReservedSlot) {
    const name = bytes.toString('latin1', slotOffset + 2);
    return Object.entries(formsByName).find(([start]) => name.startsWith(start))?.[1];
  }
  const isElement = decodeSlotKey(key).kind === KeyKind.element;
  return isElement ? `${decodeElement(value).type} element` : undefined;
}

async function readRecords(directory: string): Promise<readonly Pair[]> {
  const state = join(directory, 'state');
  const engine = await RocksEngine.open({ directory: state, memoryBytesMax: 16 * MiB });
  const records: Pair[] = [];
  try {
    const pages = engine.iterate({ start: Buffer.of(0), end: Buffer.of(0xff), pageBytesMax: MiB });
    for (let page = await pages.next(); page.length > 0; page = await pages.next())
      for (const { key, value } of page)
        records.push({ key: Buffer.from(key), value: Buffer.from(value) });
    await pages.close();
  } finally {
    await engine.close();
  }
  return records;
}

/** Counts the records of each form in the data directory of a stopped node. */
export async function countStoredForms(directory: string): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  for (const form of (await readRecords(directory)).map(classifyRecord))
    if (form !== undefined) counts[form] = (counts[form] ?? 0) + 1;
  return counts;
}

/** Names the kind of a record: its group, and its key's kind in a slot or the start of its name outside all slots. */
function nameRecordKind({ key }: Pair): string {
  const bytes = Buffer.from(key);
  const group = bytes.readUInt32BE(0);
  if (bytes.length <= slotOffset + 2 || group === 0 || bytes[0] !== 0) return bytes.toString('hex');
  if (bytes.readUInt16BE(slotOffset) < firstReservedSlot)
    return `${group}: key of kind ${decodeSlotKey(key).kind}`;
  return `${group}: ${/^(\w+\/|.)/s.exec(bytes.toString('latin1', slotOffset + 2))?.[0]}`;
}

/**
 * Describes what decides whether an old release can read the data directory of node 1: its documents,
 * its Raft logs, and its kinds of records. It leaves out how much of each log is applied.
 */
export async function describeStoppedNode(directory: string): Promise<object> {
  const readDocument = (file: string): object =>
    JSON.parse(readFileSync(join(directory, file), 'utf8')) as object;
  const node = await StoppedNode.open(directory, 1);
  const replicas = await node.list().finally(() => node.close());
  return {
    files: readdirSync(directory),
    identity: readDocument('identity.json'),
    // The first release has stored neither field, and ignores both.
    topology: { level: baseClusterLevel, rightsVersion: 0, ...readDocument('topology.json') },
    replicas: replicas.map((replica) => ({ ...replica, appliedIndex: 0 })),
    recordKinds: [...new Set((await readRecords(directory)).map(nameRecordKind))].sort(),
  };
}

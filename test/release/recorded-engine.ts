/** Reads the engine of a recorded node directly, to show which stored forms the recording holds. */
import { join } from 'node:path';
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

/** Counts the records of each form in the data directory of a stopped node. */
export async function countStoredForms(directory: string): Promise<Record<string, number>> {
  const state = join(directory, 'state');
  const engine = await RocksEngine.open({ directory: state, memoryBytesMax: 16 * MiB });
  const counts: Record<string, number> = {};
  try {
    const pages = engine.iterate({ start: Buffer.of(0), end: Buffer.of(1), pageBytesMax: MiB });
    for (let page = await pages.next(); page.length > 0; page = await pages.next())
      for (const form of page.map(classifyRecord))
        if (form !== undefined) counts[form] = (counts[form] ?? 0) + 1;
    await pages.close();
  } finally {
    await engine.close();
  }
  return counts;
}

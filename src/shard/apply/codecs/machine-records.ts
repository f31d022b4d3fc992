/** Reads the state machine's own records, which belong to no slot. */
import { prefixUpperBound, type Engine } from '../../../../storage/index.js';
import { asBuffer, KiB } from '../../../runtime/bytes.js';

/** Calls `onRecord` for each record whose key begins with `start`, with the rest of its key. */
export async function readMachineRecords(
  engine: Engine,
  start: Uint8Array,
  nextTick: () => Promise<void>,
  onRecord: (name: string, stored: Uint8Array) => void,
): Promise<void> {
  const pages = engine.iterate({ start, end: prefixUpperBound(start), pageBytesMax: 256 * KiB });
  try {
    for (let page = await pages.next(), n = 0; page.length > 0; page = await pages.next(), n++) {
      if (n > 0) await nextTick();
      for (const { key, value } of page)
        onRecord(asBuffer(key).toString('latin1', start.length), value);
    }
  } finally {
    await pages.close();
  }
}

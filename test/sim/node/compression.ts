/**
 * Tracks the blocks of backups that are being compressed in the thread pool. That takes real time, so
 * the simulator waits for them before its next event, or a run would depend on the machine's speed.
 */
import { PackWriter } from '../../../src/backup/format/packs.js';

export const compressions = new Set<Promise<unknown>>();

/** Adds each block to `compressions` while it is written, until the returned function is called. */
export function trackCompressions(): () => void {
  const { prototype } = PackWriter;
  const writeBlock = Reflect.get(prototype, 'writeBlock');
  prototype.writeBlock = function (records) {
    const writing = writeBlock.call(this, records).finally(() => compressions.delete(writing));
    compressions.add(writing);
    return writing;
  };
  return () => {
    prototype.writeBlock = writeBlock;
  };
}

/** The engine task that adds up the checksums of session records. It runs in a worker thread. */
import type { RangeReader, ScanTask } from '../../../storage/engine.js';
import {
  decodeSlotKey,
  getNextKey,
  KeyKind,
  kindRange,
  type SlotInstance,
} from '../../../storage/keys.js';
import { MiB } from '../../runtime/bytes.js';
import { addToTotals } from '../apply/codecs/slot-totals.js';

/** The scan runs in steps, each of which reads about this many bytes of session records. */
const stepBytesMax = MiB;

/** A position within the session records of a slot. */
export interface SessionCursor {
  /** The scan continues at this engine key. */
  readonly start: Uint8Array;
  /** The checksum of the slot's session records before that key. */
  readonly checksum: number;
}

interface SessionRequest {
  /** All engine keys of the replica begin with this prefix. */
  readonly prefix: Uint8Array;
  readonly slots: readonly SlotInstance[];
  /** The position in the first slot, unless it is read from its beginning. */
  readonly cursor: SessionCursor | undefined;
}

interface SessionSums {
  /** The checksums of the first slots of the request. */
  readonly checksums: readonly number[];
  /** The position in the following slot, if the step has ended within it. */
  readonly cursor: SessionCursor | undefined;
}

export const sumSessions: ScanTask<SessionRequest, SessionSums> = {
  module: import.meta.url,
  name: 'sumSessions',
  start: (reader) => (request) => readSums(reader, request),
};

function readSums(reader: RangeReader, { prefix, slots, cursor }: SessionRequest): SessionSums {
  const checksums: number[] = [];
  let bytes = 0;
  for (const slot of slots) {
    const resumed = checksums.length === 0 ? cursor : undefined;
    const { start, end } = kindRange(prefix, slot, KeyKind.session);
    const totals = { keys: 0, checksum: resumed?.checksum ?? 0 };
    for (const { key, value } of reader.read({ start: resumed?.start ?? start, end })) {
      addToTotals(totals, decodeSlotKey(key), value);
      bytes += key.length + value.length;
      if (bytes >= stepBytesMax)
        return { checksums, cursor: { start: getNextKey(key), checksum: totals.checksum } };
    }
    checksums.push(totals.checksum);
  }
  return { checksums, cursor: undefined };
}

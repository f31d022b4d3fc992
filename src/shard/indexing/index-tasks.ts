/** These engine tasks build and sweep a key index. On a large shard, they run in a worker thread. */
import {
  decodeIndexEntry,
  decodeSlotKey,
  encodeIndexEntry,
  getNextKey,
  KeyKind,
  kindRange,
  type EngineTask,
  type KeyRange,
  type SlotInstance,
} from '../../../storage/index.js';
import { MiB, noBytes } from '../../runtime/bytes.js';

/** A task ends after it has read this much, so that other tasks get the thread. */
const taskBytesMax = 4 * MiB;

/** A task reports its progress, so that the next one can continue where it has stopped. */
export interface TaskProgress {
  readonly bytesRead: number;
  /** The next task starts at this engine key. It is undefined if nothing is left. */
  readonly next: Uint8Array | undefined;
}

export interface BuildRequest {
  /** All engine keys of the replica start with this prefix. */
  readonly prefix: Uint8Array;
  readonly indexPrefix: Uint8Array;
  /** The task indexes the keys of these slots, which must be in ascending order. */
  readonly slots: readonly SlotInstance[];
  /** Values before this engine key have their entries already. */
  readonly start: Uint8Array;
  readonly keysMax: number;
}

/** Adds entries for stored values. It deletes nothing, so it can run beside the apply loop. */
export const addIndexEntries: EngineTask<BuildRequest, TaskProgress> = {
  module: import.meta.url,
  name: 'addIndexEntries',
  run: (store, { prefix, indexPrefix, slots, start, keysMax }) => {
    let [keys, bytesRead] = [0, 0];
    for (const slotInstance of slots) {
      const values = kindRange(prefix, slotInstance, KeyKind.value);
      const unread = Buffer.compare(start, values.start) > 0 ? { ...values, start } : values;
      for (const { key, value } of store.read(unread)) {
        store.put(encodeIndexEntry(indexPrefix, slotInstance, decodeSlotKey(key).userKey), noBytes);
        bytesRead += key.length + value.length;
        if (++keys >= keysMax || bytesRead >= taskBytesMax)
          return { bytesRead, next: getNextKey(key) };
      }
    }
    return { bytesRead, next: undefined };
  },
};

export interface SweepRequest {
  /** The sweep has yet to read this part of the index. */
  readonly range: KeyRange;
  /** Holds the instance of each slot that has keys, at the slot's number, and -1 for other slots. */
  readonly instances: Float64Array;
  readonly candidatesMax: number;
}

export interface SweepCandidates extends TaskProgress {
  /**
   * The entries' engine keys are Latin-1 strings here, because strings are cheap to pass between
   * threads.
   */
  readonly entries: readonly string[];
}

/**
 * Lists the index entries whose slot instance had no keys when the sweep began. It may have gained
 * keys since, so the caller checks again before it deletes them.
 */
export const listSweepCandidates: EngineTask<SweepRequest, SweepCandidates> = {
  module: import.meta.url,
  name: 'listSweepCandidates',
  run: (store, { range, instances, candidatesMax }) => {
    const entries: string[] = [];
    let bytesRead = 0;
    for (const { key } of store.read(range)) {
      bytesRead += key.length;
      const { slot, instance } = decodeIndexEntry(key);
      if (instances[slot] !== instance) entries.push(Buffer.from(key).toString('latin1'));
      if (entries.length >= candidatesMax || bytesRead >= taskBytesMax)
        return { entries, bytesRead, next: getNextKey(key) };
    }
    return { entries, bytesRead, next: undefined };
  },
};

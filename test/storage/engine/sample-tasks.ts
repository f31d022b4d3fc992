/** The tasks and worker functions of the tests. Worker threads import this module. */
import { threadId } from 'node:worker_threads';
import type { EngineTask, KeyRange, RangeReader, ScanTask } from '../../../storage/engine.js';
import type { WorkerFunction } from '../../../storage/worker-pool.js';

const module = import.meta.url;
const toText = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1');

/** Asks for the first `lengthMax` pairs of a range. */
export interface ListRequest extends KeyRange {
  readonly lengthMax: number;
}

function listPairs(reader: RangeReader, request: ListRequest): string[] {
  const found: string[] = [];
  for (const { key, value } of reader.read(request))
    if (found.push(`${toText(key)}=${toText(value)}`) >= request.lengthMax) break;
  return found;
}

export const listScan: ScanTask<ListRequest, string[]> = {
  module,
  name: 'listScan',
  start: (reader) => (request) => listPairs(reader, request),
};

export const listTask: EngineTask<readonly ListRequest[], string[][]> = {
  module,
  name: 'listTask',
  run: (store, requests) => requests.map((request) => listPairs(store, request)),
};

/** Returns the number of its steps so far, and the id of its thread. */
export const countSteps: ScanTask<undefined, { steps: number; threadId: number }> = {
  module,
  name: 'countSteps',
  start: () => {
    let steps = 0;
    return () => ({ steps: ++steps, threadId });
  },
};

/** Writes the pairs, where null deletes a key, and returns the id of its thread. The key `throw` makes it throw. */
export const writeTask: EngineTask<Readonly<Record<string, string | null>>, number> = {
  module,
  name: 'writeTask',
  run: (store, pairs) => {
    for (const [key, value] of Object.entries(pairs)) {
      if (key === 'throw') throw new Error('the task gave up');
      if (value === null) store.delete(Buffer.from(key));
      else store.put(Buffer.from(key), Buffer.from(value));
    }
    return threadId;
  },
};

/** In a worker thread, `process.exit` ends only that thread. */
export const exitTask: EngineTask<undefined, never> = {
  module,
  name: 'exitTask',
  run: () => process.exit(7),
};

export const getThreadId: WorkerFunction<undefined, number> = {
  module,
  name: 'getThreadId',
  run: () => threadId,
};

/** Generates load through the client library, which batches operations and sends them to leaders. */
import type { QuorateClient } from '../../../src/client/index.js';
import { buildKey, deriveValue, type KeySource } from './key-space.js';
import { LoadRecorder, type LoadStats } from './load-stats.js';

export interface LibraryLoad {
  readonly operation: 'put' | 'get';
  /** Number of operations in flight. */
  readonly inFlight: number;
  readonly nextKey: KeySource;
}

/** Runs the load. Rejects if an operation fails despite the library's retries, or has no effect. */
export async function runLibraryLoad(
  client: QuorateClient,
  { operation, inFlight, nextKey }: LibraryLoad,
): Promise<LoadStats> {
  const recorder = new LoadRecorder();
  const runClosedLoop = async (): Promise<void> => {
    for (let keyNumber = nextKey(); keyNumber !== undefined; keyNumber = nextKey()) {
      const [key, value] = [buildKey(keyNumber), deriveValue(keyNumber)];
      const sentMs = performance.now();
      const isCorrect =
        operation === 'put'
          ? (await client.put({ key, value })).applied
          : value.equals((await client.get({ key })).kv?.value ?? Buffer.of());
      if (!isCorrect) throw new Error(`wrong reply to a ${operation} of ${key.toString()}`);
      recorder.recordSuccess(sentMs);
    }
  };
  await Promise.all(Array.from({ length: inFlight }, runClosedLoop));
  return recorder.summarize();
}

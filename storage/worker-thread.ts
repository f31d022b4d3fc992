/**
 * The entry point of a thread of the worker pool. It attaches to the main thread's database and
 * answers calls in order. It must never close the database, which would close it for all threads.
 */
import { on } from 'node:events';
import { parentPort, workerData } from 'node:worker_threads';
import rocksdb from 'rocksdb';
import { importExport } from './engine-task.js';
import { takeTransfers } from './reply-transfers.js';
import type { WorkerFunction, WorkerMessage, WorkerReply, WorkerRequest } from './worker-pool.js';

if (parentPort === null) throw new Error('this module runs only in a worker thread');
const db = await rocksdb.RocksLevel.open(workerData as bigint, {
  keyEncoding: 'buffer',
  valueEncoding: 'buffer',
});
parentPort.postMessage({ kind: 'started' } satisfies WorkerMessage);

for await (const [request] of on(parentPort, 'message') as AsyncIterable<[WorkerRequest]>) {
  try {
    const target = await importExport<WorkerFunction<unknown, unknown>>(request);
    const result = await target.run(db, request.input);
    parentPort.postMessage({ kind: 'returned', result } satisfies WorkerReply, takeTransfers());
  } catch (thrown) {
    const error = thrown instanceof Error ? thrown : new Error(String(thrown));
    parentPort.postMessage({ kind: 'threw', error } satisfies WorkerReply);
  }
}

/** This program prints the hash of one key twice: from its main thread, and from a worker thread. */
import { isMainThread, Worker } from 'node:worker_threads';
import { hashKey } from '../../../storage/key-hash.js';

console.log(String(hashKey(Buffer.from('key'))));
if (isMainThread) void new Worker(import.meta.filename);

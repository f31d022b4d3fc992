/** Reads the keys of an RDB file on disk, which may be gzipped, and shows the progress. */
import { fstatSync, read, readSync } from 'node:fs';
import { pipeline } from 'node:stream';
import { promisify } from 'node:util';
import { createGunzip } from 'node:zlib';
import { KiB } from '../../runtime/bytes.js';
import { messageOf } from '../../runtime/errors.js';
import { readRdbFile, type FileHooks, type RdbKey } from '../../rdb/file-reader.js';
import { RdbError } from '../../rdb/format.js';
import { startProgressBar } from '../terminal.js';
import { formatKeyCount } from './report.js';

export interface SnapshotFile {
  /** The file's name in messages. */
  readonly name: string;
  readonly descriptor: number;
}

const chunkBytes = 64 * KiB;
const gzipMagic = Buffer.of(0x1f, 0x8b);
const readAt = promisify(read);

interface Progress {
  readonly show: (done: number, keyCount: number) => void;
  readonly stop: () => void;
}

/** Starts a progress bar. It is shown only on a terminal, because it would clutter a pipe or a log. */
export function startProgress(step: string, total: number): Progress {
  const format = `${step} {bar} {percentage}% | {keys} | {duration_formatted}`;
  const bar = process.stderr.isTTY
    ? startProgressBar(total, { format, stream: process.stderr }, { keys: '' })
    : undefined;
  return {
    show: (done, keyCount) => bar?.update(done, { keys: formatKeyCount(keyCount) }),
    stop: () => bar?.stop(),
  };
}

/** Reads the file from its start. `step` names the pass in the progress bar. */
export async function* readSnapshotKeys(
  { name, descriptor }: SnapshotFile,
  step: string,
  hooks: FileHooks = {},
): AsyncGenerator<RdbKey> {
  let [keyCount, position] = [0, 0];
  const progress = startProgress(step, fstatSync(descriptor).size);
  const chunks = readChunks(descriptor, (at) => progress.show((position = at), keyCount));
  const onSmallKey: FileHooks['onSmallKey'] = (key, database, expiresAtMs) => {
    keyCount++;
    hooks.onSmallKey?.(key, database, expiresAtMs);
  };
  const start = Buffer.alloc(gzipMagic.length);
  readSync(descriptor, start, 0, start.length, 0);
  const content = start.equals(gzipMagic) ? decompress(chunks) : chunks;
  try {
    for await (const key of readRdbFile(content, {
      ...hooks,
      ...(hooks.onSmallKey && { onSmallKey }),
    })) {
      keyCount++;
      yield key;
    }
  } catch (cause) {
    throw new Error(`${name}: ${messageOf(cause)}`, { cause });
  } finally {
    await content.return();
    progress.show(position, keyCount);
    progress.stop();
  }
}

async function* readChunks(
  descriptor: number,
  onProgress: (position: number) => void,
): AsyncGenerator<Buffer, void> {
  for (let position = 0; ;) {
    onProgress(position);
    const chunk = Buffer.allocUnsafe(chunkBytes);
    const { bytesRead } = await readAt(descriptor, chunk, 0, chunkBytes, position);
    if (bytesRead === 0) return;
    position += bytesRead;
    yield chunk.subarray(0, bytesRead);
  }
}

async function* decompress(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer, void> {
  try {
    // The callback can ignore an error, because the returned stream reports it too.
    yield* pipeline(chunks, createGunzip({ chunkSize: chunkBytes }), () => undefined);
  } catch (cause) {
    throw new RdbError(`the gzip data is truncated or damaged: ${messageOf(cause)}`, { cause });
  }
}

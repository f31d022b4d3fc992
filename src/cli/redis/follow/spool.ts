/**
 * A queue of bytes on disk. Redis disconnects a replica that falls too far behind, so the replication
 * stream is received at full speed and waits here until Quorate can take it.
 */
import { randomUUID } from 'node:crypto';
import { appendFileSync, closeSync, openSync, readSync, unlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { KiB, MiB } from '../../../runtime/bytes.js';
import { messageOf } from '../../../runtime/errors.js';
import { formatBytes } from '../../output.js';

/** The queue consists of files of up to about this size. Each is freed as soon as it has been read. */
const segmentBytes = 64 * MiB;
const chunkBytes = 64 * KiB;

/** Reports that data from the source cannot be kept in the temporary directory. */
export class SpoolError extends Error {
  override readonly name = 'SpoolError';
}

function useTemporaryDirectory<T>(write: () => T): T {
  try {
    return write();
  } catch (cause) {
    throw new SpoolError(
      `cannot store the source's data in ${tmpdir()} (${messageOf(cause)}): the import is incomplete, ` +
        'so set TMPDIR to a directory with enough space, and start it again with --replace --delete',
      { cause },
    );
  }
}

/** Opens a file without a name, whose space is freed however the process ends. */
export function openTemporaryFile(): number {
  const path = join(tmpdir(), `quorate-import-${randomUUID()}`);
  const descriptor = useTemporaryDirectory(() => openSync(path, 'ax+', 0o600));
  unlinkSync(path);
  return descriptor;
}

export function appendToTemporaryFile(descriptor: number, bytes: Buffer): void {
  useTemporaryDirectory(() => appendFileSync(descriptor, bytes));
}

export class Spool implements AsyncIterator<Buffer> {
  private readonly segments: { readonly descriptor: number; written: number; read: number }[] = [];
  private readonly bytesMax: number;
  private unreadBytes = 0;
  private wakeReader: (() => void) | undefined;
  private closeReason: Error | undefined;

  /** The queue holds at most `bytesMax` unread bytes. */
  constructor(bytesMax: number) {
    this.bytesMax = bytesMax;
  }

  /** Throws SpoolError if the queue or the disk is full. */
  append(bytes: Buffer): void {
    this.requireOpen();
    if (this.unreadBytes + bytes.length > this.bytesMax)
      throw new SpoolError(
        `Quorate is more than ${formatBytes(this.bytesMax)} of writes behind the source: the import is incomplete, ` +
          'so start it again with --replace --delete, and with a higher --queue-size or while the source has fewer writes',
      );
    let last = this.segments.at(-1);
    if (last === undefined || last.written >= segmentBytes) {
      last = { descriptor: openTemporaryFile(), written: 0, read: 0 };
      this.segments.push(last);
    }
    appendToTemporaryFile(last.descriptor, bytes);
    this.unreadBytes += bytes.length;
    last.written += bytes.length;
    this.wakeReader?.();
  }

  /** Takes the oldest bytes, and waits if there are none. */
  async next(): Promise<IteratorResult<Buffer>> {
    // The files are read synchronously, so this yields to the event loop to let the socket receive
    // data.
    await new Promise(setImmediate);
    for (;;) {
      this.requireOpen();
      const [first] = this.segments;
      if (first !== undefined) {
        const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, first.written - first.read));
        const length = readSync(first.descriptor, chunk, 0, chunk.length, first.read);
        first.read += length;
        this.unreadBytes -= length;
        if (first.read === first.written) this.freeSegments(1);
        return { value: chunk.subarray(0, length) };
      }
      await new Promise<void>((resolve) => (this.wakeReader = resolve));
    }
  }

  /** Throws the reason that was given to `close`, if any. */
  requireOpen(): void {
    if (this.closeReason !== undefined) throw this.closeReason;
  }

  close(reason: Error): void {
    this.closeReason ??= reason;
    this.freeSegments(Infinity);
    this.wakeReader?.();
  }

  private freeSegments(count: number): void {
    for (const { descriptor } of this.segments.splice(0, count)) closeSync(descriptor);
  }
}

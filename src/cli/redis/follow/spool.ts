/**
 * A queue of bytes on disk. Redis disconnects a replica that falls too far behind, so the replication
 * stream is received at full speed and waits here until Quorate can take it.
 */
import { randomUUID } from 'node:crypto';
import { appendFileSync, closeSync, openSync, readSync, unlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { KiB, MiB } from '../../../bytes.js';

/** The queue consists of files of about this size, each of which is freed once it has been read. */
const segmentBytes = 64 * MiB;
const chunkBytes = 64 * KiB;

/** Opens a file without a name, whose space is freed however the process ends. */
export function openTemporaryFile(): number {
  const path = join(tmpdir(), `quorate-import-${randomUUID()}`);
  const descriptor = openSync(path, 'ax+', 0o600);
  unlinkSync(path);
  return descriptor;
}

export class Spool implements AsyncIterator<Buffer> {
  private readonly segments: { readonly descriptor: number; written: number; read: number }[] = [];
  private wakeReader: (() => void) | undefined;
  private closeReason: Error | undefined;

  append(bytes: Buffer): void {
    this.requireOpen();
    let last = this.segments.at(-1);
    if (last === undefined || last.written >= segmentBytes) {
      last = { descriptor: openTemporaryFile(), written: 0, read: 0 };
      this.segments.push(last);
    }
    appendFileSync(last.descriptor, bytes);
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
      const [first, second] = this.segments;
      if (first !== undefined && first.read < first.written) {
        const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, first.written - first.read));
        const length = readSync(first.descriptor, chunk, 0, chunk.length, first.read);
        first.read += length;
        return { value: chunk.subarray(0, length) };
      }
      if (second !== undefined) this.freeSegments(1);
      else await new Promise<void>((resolve) => (this.wakeReader = resolve));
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

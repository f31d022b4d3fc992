/** Reads the input of the `kv` commands, and refuses one that is too large before it fills the memory. */
import { closeSync, fstatSync, openSync, readSync } from 'node:fs';
import type { Readable } from 'node:stream';
import { KiB, MiB } from '../../runtime/bytes.js';
import { UsageError } from '../output.js';

/** No node accepts a larger request, whatever its options. */
const fileBytesMax = 256 * MiB;
/** A line has room for such a request in base64. */
export const lineBytesMax = 1.5 * fileBytesMax;
const chunkBytes = 64 * KiB;
const newline = 0x0a;

/** Reads a whole file, or standard input if `path` is `-`. */
export function readInputFile(path: string): Buffer {
  const descriptor = path === '-' ? 0 : openSync(path, 'r');
  const checkSize = (bytes: number): void => {
    if (bytes > fileBytesMax)
      throw new UsageError(
        `${path === '-' ? 'the input' : path} has more than ${fileBytesMax / MiB} MiB, which no node accepts: split it over several keys`,
      );
  };
  try {
    checkSize(fstatSync(descriptor).size);
    const chunks: Buffer[] = [];
    const buffer = Buffer.alloc(chunkBytes);
    for (let total = 0; ;) {
      const count = readSync(descriptor, buffer);
      if (count === 0) return Buffer.concat(chunks);
      total += count;
      checkSize(total);
      chunks.push(Buffer.from(buffer.subarray(0, count)));
    }
  } finally {
    if (path !== '-') closeSync(descriptor);
  }
}

/**
 * Splits a stream at newline bytes only. `node:readline` is unsuitable, because from Node 24 on it
 * also splits at U+2028. If a line spans several chunks, `checkStart` is called with the first one,
 * and may throw to refuse the line before the rest is read.
 */
export async function* readLines(
  input: Readable,
  checkStart?: (start: Buffer, number: number) => void,
): AsyncGenerator<Buffer> {
  const pending: Buffer[] = [];
  let pendingBytes = 0;
  let number = 1;
  for await (const chunk of input as AsyncIterable<Buffer>) {
    let from = 0;
    for (let end = chunk.indexOf(newline); end >= 0; end = chunk.indexOf(newline, from)) {
      yield Buffer.concat([...pending.splice(0), chunk.subarray(from, end)]);
      pendingBytes = 0;
      number += 1;
      from = end + 1;
    }
    const rest = chunk.subarray(from);
    if (pendingBytes === 0) checkStart?.(rest, number);
    pending.push(rest);
    pendingBytes += rest.length;
    if (pendingBytes > lineBytesMax)
      throw new UsageError(
        `line ${number} has more than ${lineBytesMax / MiB} MiB: give each key a line of its own`,
      );
  }
  if (pendingBytes > 0) yield Buffer.concat(pending.splice(0));
}

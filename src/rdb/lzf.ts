/**
 * Decompresses LZF, with which Redis compresses long strings. The input is a sequence of runs. Each
 * either has up to 32 literal bytes, or repeats up to 264 bytes of the recent output.
 */
import { KiB } from '../runtime/bytes.js';
import { RdbError } from './format.js';

/** The highest possible compression ratio: 3 bytes of input produce at most 264 bytes of output. */
const compressionRatioMax = 88;
const bytesPerStep = 64 * KiB;

/**
 * Decompresses `input` to exactly `length` bytes. `chargeBytes` is awaited after every `bytesPerStep`
 * bytes of output, so that a node can yield to other work.
 */
export async function decompressLzf(
  input: Buffer,
  length: number,
  chargeBytes: (bytes: number) => Promise<void> | undefined,
): Promise<Buffer> {
  if (length > input.length * compressionRatioMax) throw createDamageError();
  const output = Buffer.allocUnsafe(length);
  let [read, written] = [0, 0];
  while (read < input.length) {
    const start = written;
    [read, written] = decompressStep(input, read, output, written);
    await chargeBytes(written - start);
  }
  if (written < length) throw createDamageError();
  return output;
}

/** Works like `decompressLzf` without yielding, for a short string. */
export function decompressLzfAtOnce(input: Buffer, length: number): Buffer {
  const output = Buffer.allocUnsafe(length);
  let [read, written] = [0, 0];
  while (read < input.length) [read, written] = decompressStep(input, read, output, written);
  if (written < length) throw createDamageError();
  return output;
}

/** Decodes runs until about `bytesPerStep` bytes are written, and returns both new offsets. */
function decompressStep(
  input: Buffer,
  inputOffset: number,
  output: Buffer,
  outputOffset: number,
): [read: number, written: number] {
  let [read, written] = [inputOffset, outputOffset];
  while (read < input.length && written < outputOffset + bytesPerStep) {
    const control = input[read++] ?? 0;
    const isLiteral = control < 32;
    let count = isLiteral ? control + 1 : (control >> 5) + 2;
    if (control >> 5 === 7) count += input[read++] ?? 0;
    let from = isLiteral ? read : written - ((control & 31) << 8) - (input[read] ?? 0) - 1;
    read += isLiteral ? count : 1;
    if (read > input.length || from < 0 || written + count > output.length)
      throw createDamageError();
    // A repeat may overlap the bytes that it produces, so it is copied byte by byte.
    const source = isLiteral ? input : output;
    while (count-- > 0) output[written++] = source[from++] ?? 0;
  }
  return [read, written];
}

const createDamageError = (): RdbError => new RdbError('a compressed string is damaged');

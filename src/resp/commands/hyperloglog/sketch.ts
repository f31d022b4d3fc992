/**
 * A HyperLogLog sketch, which estimates the number of distinct elements with a standard error of
 * 0.81 %.
 *
 * An element's hash selects a register, which keeps the longest run of zero bits seen so far. The
 * dense and sparse encodings match those of Redis, so values can be copied from Redis.
 */
import { cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';

const registerCount = 16_384;
const registerIndexBits = 14n;
/** The number of hash bits in which a run of zeros is counted. */
const zeroRunBitsMax = 50;
const headerBytes = 16;
const denseEncodingBytes = headerBytes + (registerCount * 6) / 8;
/** Beyond this size, the sparse encoding costs more time than its saving of space is worth. */
const sparseBytesMax = 3_000;
/** The largest register value that the sparse encoding can hold. */
const sparseValueMax = 32;
const headerMagic = 'HYLL';

export class HyperLogLog {
  /**
   * Each register holds the longest run of zeros among its elements' hashes, plus one. An unused
   * register holds 0.
   */
  private readonly registers: Uint8Array;

  constructor(registers: Uint8Array = new Uint8Array(registerCount)) {
    this.registers = registers;
  }

  /**
   * Decodes a sketch. Returns undefined if the bytes are not a HyperLogLog, and throws RangeError
   * if they are a corrupt one.
   */
  static decode(bytes: Buffer): HyperLogLog | undefined {
    const encoding = bytes[4];
    if (bytes.byteLength < headerBytes || bytes.toString('latin1', 0, 4) !== headerMagic)
      return undefined;
    if (encoding === 0 && bytes.byteLength === denseEncodingBytes)
      return new HyperLogLog(decodeDense(bytes.subarray(headerBytes)));
    return encoding === 1 ? new HyperLogLog(decodeSparse(bytes.subarray(headerBytes))) : undefined;
  }

  encode(): Buffer {
    const sparse = encodeSparse(this.registers);
    const header = Buffer.alloc(headerBytes);
    header.write(headerMagic);
    header[4] = sparse === undefined ? 0 : 1;
    // The last 8 bytes of the header cache the cardinality. Setting their top bit marks the cache
    // as invalid.
    header[headerBytes - 1] = 128;
    return Buffer.concat([header, sparse ?? encodeDense(this.registers)]);
  }

  /** Adds elements to the sketch. Returns whether the estimated cardinality may have changed. */
  async addAll(elements: readonly Buffer[], work: WorkMeter): Promise<boolean> {
    let hasChanged = false;
    for (const element of elements)
      if (this.addHash(await murmur64(element, work))) hasChanged = true;
    return hasChanged;
  }

  private addHash(hash: bigint): boolean {
    const index = Number(hash % BigInt(registerCount));
    let run = 1;
    for (
      let rest = hash >> registerIndexBits;
      run <= zeroRunBitsMax && rest % 2n === 0n;
      rest /= 2n
    )
      run++;
    return this.raiseRegister(index, run);
  }

  merge(other: HyperLogLog): void {
    for (let index = 0; index < registerCount; index++)
      this.raiseRegister(index, other.registers[index] ?? 0);
  }

  /**
   * Estimates the cardinality from the histogram of register values (Ertl 2017, "New cardinality
   * estimation algorithms").
   */
  count(): number {
    const histogram = new Array<number>(zeroRunBitsMax + 2).fill(0);
    for (const run of this.registers) histogram[run] = (histogram[run] ?? 0) + 1;
    const fraction = (run: number): number => (histogram[run] ?? 0) / registerCount;
    let sum = registerCount * tau(1 - fraction(zeroRunBitsMax + 1));
    for (let run = zeroRunBitsMax; run >= 1; run--) sum = (sum + (histogram[run] ?? 0)) / 2;
    sum += registerCount * sigma(fraction(0));
    // The estimate is capped, because a client can forge registers that represent any number of
    // elements.
    return Math.min(Math.round(registerCount ** 2 / (2 * Math.LN2 * sum)), Number.MAX_SAFE_INTEGER);
  }

  private raiseRegister(index: number, run: number): boolean {
    if ((this.registers[index] ?? 0) >= run) return false;
    this.registers[index] = run;
    return true;
  }
}

/**
 * Computes Ertl's correction for saturated registers, whose run of zeros reached the end of the
 * hash.
 */
function tau(fraction: number): number {
  if (fraction === 0 || fraction === 1) return 0;
  let [x, weight, sum, previousSum] = [fraction, 1, 1 - fraction, 0];
  do {
    [x, weight, previousSum] = [Math.sqrt(x), weight / 2, sum];
    sum -= (1 - x) ** 2 * weight;
  } while (sum !== previousSum);
  return sum / 3;
}

/** Computes Ertl's correction for unused registers. */
function sigma(fraction: number): number {
  if (fraction === 1) return Infinity;
  let [x, weight, sum, previousSum] = [fraction, 1, fraction, 0];
  do {
    [x, previousSum] = [x * x, sum];
    sum += x * weight;
    weight *= 2;
  } while (sum !== previousSum);
  return sum;
}

/** Decodes the dense encoding, which packs 6 bits per register, least significant bits first. */
function decodeDense(bytes: Buffer): Uint8Array {
  const registers = new Uint8Array(registerCount);
  for (let index = 0; index < registerCount; index++) {
    const at = (index * 6) >> 3;
    registers[index] = (((bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8)) >> ((index * 6) % 8)) & 63;
  }
  return registers;
}

function encodeDense(registers: Uint8Array): Buffer {
  const bytes = Buffer.alloc(denseEncodingBytes - headerBytes);
  for (const [index, run] of registers.entries()) {
    const [at, shift] = [Math.floor((index * 6) / 8), (index * 6) % 8];
    const bits = run << shift;
    bytes[at] = (bytes[at] ?? 0) | (bits & 255);
    // The next byte is written only if bits spill into it, because no byte follows the last
    // register.
    if (bits > 255) bytes[at + 1] = bits >> 8;
  }
  return bytes;
}

/**
 * Decodes the sparse encoding, a run-length encoding of the registers:
 *
 * - `00nnnnnn` stands for n + 1 zero registers.
 * - `01nnnnnn nnnnnnnn` is the same with a 14-bit n.
 * - `1vvvvvnn` stands for n + 1 registers with the value v + 1.
 */
function decodeSparse(bytes: Buffer): Uint8Array {
  const registers = new Uint8Array(registerCount);
  let index = 0;
  for (let at = 0; at < bytes.byteLength && index <= registerCount; at++) {
    const byte = bytes.readUInt8(at);
    if (byte >= 128) {
      const end = index + (byte & 3) + 1;
      registers.fill(((byte >> 2) & 31) + 1, index, end);
      index = end;
    } else index += (byte < 64 ? byte : (byte - 64) * 256 + bytes.readUInt8(++at)) + 1;
  }
  if (index !== registerCount)
    throw new RangeError(`a HyperLogLog of ${index} registers, not ${registerCount}`);
  return registers;
}

/**
 * Returns the sparse encoding, or undefined if a register is too large for it or the result would
 * be too long.
 */
function encodeSparse(registers: Uint8Array): Buffer | undefined {
  const bytes: number[] = [];
  for (let index = 0; index < registerCount;) {
    const run = registers[index] ?? 0;
    const lengthMax = run === 0 ? registerCount : 4;
    let length = 1;
    while (length < lengthMax && registers[index + length] === run) length++;
    if (run > 0) bytes.push(128 + (run - 1) * 4 + length - 1);
    else if (length <= 64) bytes.push(length - 1);
    else bytes.push(64 + ((length - 1) >> 8), (length - 1) & 255);
    if (run > sparseValueMax || bytes.length > sparseBytesMax) return undefined;
    index += length;
  }
  return Buffer.from(bytes);
}

/**
 * Computes MurmurHash64A with Redis' seed, so that an element maps to the same register as in
 * Redis.
 */
async function murmur64(bytes: Buffer, work: WorkMeter): Promise<bigint> {
  if (work.charge()) await work.pause();
  const factor = 0xc6a4a7935bd1e995n;
  const multiply = (value: bigint): bigint => BigInt.asUintN(64, value * factor);
  const xorShift = (value: bigint): bigint => value ^ (value >> 47n);
  const tail = bytes.byteLength % 8;
  let hash = 0xadc83b19n ^ multiply(BigInt(bytes.byteLength));
  for (let index = 0; index + 8 <= bytes.byteLength; index += 8) {
    if (work.charge(cheapStepUnits)) await work.pause();
    hash = multiply(hash ^ multiply(xorShift(multiply(bytes.readBigUInt64LE(index)))));
  }
  if (tail > 0) {
    const last = Buffer.alloc(8);
    bytes.copy(last, 0, bytes.byteLength - tail);
    hash = multiply(hash ^ last.readBigUInt64LE());
  }
  return xorShift(multiply(xorShift(hash)));
}

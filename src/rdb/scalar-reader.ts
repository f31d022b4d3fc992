/** Reads the lengths, strings and times of which RDB records consist. */
import { MiB, noBytes } from '../runtime/bytes.js';
import type { ByteInput } from './byte-input.js';
import {
  createTooLargeError,
  RdbError,
  stringBytesMax,
  toBytes,
  type KeyRejected,
} from './format.js';
import { decompressLzf } from './lzf.js';

/** Redis' own limit on a string is 512 MiB by default, so a much larger length means damage. */
const plausibleBytesMax = 1024 * MiB;
const compressedTag = 0xc3;

export interface ReadHooks {
  /**
   * Called with the number of bytes processed during work that yields no element, such as
   * decompressing or skipping data. The reader awaits the result, so a node can serve other clients meanwhile, or cancel
   * the read by rejecting.
   */
  readonly chargeBytes?: (bytes: number) => Promise<void> | undefined;
  /** Called with a description of skipped data that is not a key, such as 'Redis functions'. */
  readonly onOmission?: (what: string) => void;
}

export class ScalarReader {
  readonly input: ByteInput;
  readonly version: number;
  readonly hooks: Required<ReadHooks>;
  /**
   * The reason why Quorate cannot store the current value, if any. It is thrown only after the whole
   * value has been read, so that reading can continue with the next key.
   */
  unsupported: KeyRejected | undefined;

  constructor(input: ByteInput, version: number, hooks: ReadHooks) {
    this.input = input;
    this.version = version;
    this.hooks = { chargeBytes: () => undefined, onOmission: () => undefined, ...hooks };
  }

  /** Reads an unsigned integer of 6, 14, 32 or 64 bits. `firstByte` is given if the caller has read it. */
  async readInteger(firstByte?: number): Promise<number | bigint> {
    const { input } = this;
    const first = firstByte ?? (await input.readByte());
    if (first < 0x40) return first;
    if (first < 0x80) return ((first & 0x3f) << 8) | (await input.readByte());
    if (first === 0x80) return (await input.readBytes(4)).readUInt32BE();
    if (first === 0x81) return (await input.readBytes(8)).readBigUInt64BE();
    throw new RdbError(`a length field is damaged: it starts with the byte ${first}`);
  }

  async readCount(): Promise<number> {
    return Number(await this.readInteger());
  }

  async skipIntegers(count: number): Promise<void> {
    for (let left = count; left > 0; left--) await this.readInteger();
  }

  /** Reads a time in Unix milliseconds. */
  async readTime(): Promise<number> {
    return Number((await this.input.readBytes(8)).readBigInt64LE());
  }

  /** Reads a string. For one that is too large, it sets `unsupported` and returns no bytes. */
  async readString(): Promise<Buffer> {
    const { input } = this;
    const tag = await input.readByte();
    if (tag < 0x40) return input.readBytes(tag);
    if (tag >= 0xc0 && tag < compressedTag) {
      const width = 1 << (tag & 3);
      return toBytes((await input.readBytes(width)).readIntLE(0, width));
    }
    const isCompressed = tag === compressedTag;
    const storedBytes = Number(await this.readInteger(isCompressed ? undefined : tag));
    const length = isCompressed ? await this.readCount() : storedBytes;
    const size = Math.max(length, storedBytes);
    if (size > plausibleBytesMax)
      throw new RdbError(`a length field is damaged: it announces a string of ${size} bytes`);
    if (size > stringBytesMax) {
      await input.skip(storedBytes);
      this.unsupported ??= createTooLargeError(length);
      return noBytes;
    }
    const stored = await input.readBytes(storedBytes);
    return isCompressed ? decompressLzf(stored, length, this.hooks.chargeBytes) : stored;
  }

  /** Reads a count, and then calls `readItem` that many times. */
  async readEach(readItem: () => Promise<unknown>): Promise<void> {
    for (let left = await this.readCount(); left > 0; left--) {
      await readItem();
      await this.hooks.chargeBytes(0);
    }
  }
}

/**
 * Writes an RDB file in the plain encodings, which Redis converts to its compact ones when it loads them.
 * The file gets the lowest version that can hold its data, so that as many servers as possible load it.
 * That version and the element counts are filled in afterwards, so the output must be a regular file.
 */
import { ftruncateSync, readSync, writeSync } from 'node:fs';
import { MiB } from '../bytes.js';
import { Crc64 } from './crc64.js';
import {
  Encoding,
  firstValkeyVersion,
  headerBytes,
  Opcode,
  parseScore,
  type Element,
  type ValueType,
} from './format.js';
import { hasAmbiguousBackLength } from './packed-lists.js';
import {
  encodeFixedCount,
  encodeInteger,
  encodeScore,
  encodeString,
  encodeTime,
} from './scalar-writer.js';
import { StreamWriter } from './stream-writer.js';

export interface KeyToWrite {
  readonly database: number;
  readonly key: Buffer;
  /** The expiry in Unix milliseconds, or 0 if the key never expires. */
  readonly expiresAtMs: number;
  /** A hash must have the type `expiringHash` if the expiry times of its fields are to be written. */
  readonly type: ValueType | 'expiringHash';
  readonly elements: Iterable<Element> | AsyncIterable<Element>;
}

/** An RDB version, and the oldest servers that load it. */
export interface FileVersion {
  readonly number: number;
  readonly servers: string;
}

const versions = {
  plain: { number: 9, servers: 'Redis 5 or Valkey' },
  streams: { number: 10, servers: 'Redis 7.0 or Valkey' },
  fieldExpiry: { number: 12, servers: 'Redis 7.4' },
  shortBackLength: { number: 14, servers: 'Redis 8.8' },
  valkey: { number: firstValkeyVersion, servers: 'Valkey 9' },
} satisfies Record<string, FileVersion>;

const bufferBytes = MiB;

export class RdbFileWriter {
  private readonly descriptor: number;
  private readonly isForValkey: boolean;
  private version: FileVersion = versions.plain;
  private database = -1;
  /** The bytes from `flushedBytes` to `position`, which are not in the file yet. */
  private buffered: Buffer[] = [];
  private flushedBytes = headerBytes;
  private position = headerBytes;

  /**
   * The file must be open for reading and writing. `isForValkey` selects Valkey's format for data that
   * Redis and Valkey encode differently, such as expiring hash fields.
   */
  constructor(descriptor: number, isForValkey = false) {
    this.descriptor = descriptor;
    this.isForValkey = isForValkey;
  }

  /** Writes a key and resolves to true. Writes nothing if it has no elements, or if reading them fails. */
  async writeKey({ database, key, expiresAtMs, type, elements }: KeyToWrite): Promise<boolean> {
    if (database !== this.database)
      this.emit(Buffer.of(Opcode.selectDatabase), encodeInteger(database));
    this.database = database;
    const start = this.position;
    if (expiresAtMs > 0) this.emit(Buffer.of(Opcode.expiryMs), encodeTime(expiresAtMs));
    const form = type === 'expiringHash' && this.isForValkey ? 'valkeyExpiringHash' : type;
    this.emit(Buffer.of(Encoding[form === 'stream' ? 'stream2' : form]), encodeString(key));
    let isWritten = false;
    try {
      isWritten = await (form === 'stream'
        ? this.writeStream(elements)
        : this.writeElements(form, elements));
      if (isWritten && type === 'expiringHash') this.raiseVersion(versions.fieldExpiry);
      return isWritten;
    } finally {
      if (!isWritten) {
        this.flush();
        this.position = this.flushedBytes = start;
      }
    }
  }

  /** Completes the file with its header and checksum. */
  finish(): FileVersion {
    const { descriptor, version } = this;
    this.emit(Buffer.of(Opcode.end));
    this.flush();
    ftruncateSync(descriptor, this.position);
    const magic = version === versions.valkey ? 'VALKEY' : 'REDIS';
    const digits = String(version.number).padStart(headerBytes - magic.length, '0');
    this.writeAt(0, Buffer.from(magic + digits));
    const [checksum, chunk] = [new Crc64(), Buffer.allocUnsafe(bufferBytes)];
    for (let at = 0, length = 1; length > 0; at += length) {
      length = readSync(descriptor, chunk, 0, chunk.length, at);
      checksum.update(chunk.subarray(0, length));
    }
    this.writeAt(this.position, checksum.digest());
    return version;
  }

  private async writeElements(
    form: Exclude<KeyToWrite['type'], 'stream'> | 'valkeyExpiringHash',
    elements: KeyToWrite['elements'],
  ): Promise<boolean> {
    // The hash starts with a base time, and each field stores `expiry - base + 1`. With a base of 1, a
    // field simply stores its expiry.
    if (form === 'expiringHash') this.emit(encodeTime(1));
    const setCount = form === 'string' ? undefined : this.reserveCount();
    let count = 0;
    for await (const [first, second, expiry] of elements) {
      count++;
      if (form === 'expiringHash') this.emit(encodeInteger(Number(expiry ?? 0)));
      this.emit(encodeString(first));
      if (second !== undefined)
        this.emit(form === 'zset' ? encodeScore(parseScore(second)) : encodeString(second));
      if (form === 'valkeyExpiringHash') this.emit(encodeTime(Number(expiry ?? -1)));
    }
    setCount?.(count);
    return count > 0;
  }

  private async writeStream(rows: KeyToWrite['elements']): Promise<boolean> {
    this.raiseVersion(versions.streams);
    const setCount = this.reserveCount();
    const stream = new StreamWriter((...parts) => this.emit(...parts));
    for await (const row of rows) {
      if (row.some(hasAmbiguousBackLength)) this.raiseVersion(versions.shortBackLength);
      stream.addRow(row);
    }
    setCount(stream.listpackCount);
    return stream.isComplete;
  }

  private raiseVersion(version: FileVersion): void {
    const needed = this.isForValkey && version !== versions.streams ? versions.valkey : version;
    if (needed.number > this.version.number) this.version = needed;
  }

  /** Leaves room for a count, and returns the function that fills it in. */
  private reserveCount(): (count: number) => void {
    const [at, bytes] = [this.position, encodeFixedCount(0)];
    this.emit(bytes);
    return (count) => {
      encodeFixedCount(count).copy(bytes);
      if (at < this.flushedBytes) this.writeAt(at, bytes);
    };
  }

  private emit(...parts: readonly Buffer[]): void {
    for (const part of parts) {
      this.buffered.push(part);
      this.position += part.length;
    }
    if (this.position - this.flushedBytes >= bufferBytes) this.flush();
  }

  private flush(): void {
    this.writeAt(this.flushedBytes, Buffer.concat(this.buffered));
    [this.buffered, this.flushedBytes] = [[], this.position];
  }

  private writeAt(position: number, bytes: Buffer): void {
    for (let done = 0; done < bytes.length;)
      done += writeSync(this.descriptor, bytes, done, bytes.length - done, position + done);
  }
}

/**
 * Writes an RDB file. It gets the lowest version that can hold its data, so that as many servers as possible
 * load it. That version and the element counts are filled in afterwards, so the output must be a
 * regular file.
 */
import { ftruncateSync, readSync, writeSync } from 'node:fs';
import { MiB } from '../runtime/bytes.js';
import { Crc64 } from './crc64.js';
import { emitElement, emitPreamble, type Emit, type PlainEncoding } from './element-writer.js';
import {
  Encoding,
  firstValkeyVersion,
  headerBytes,
  Opcode,
  type Element,
  type ValueType,
} from './format.js';
import { encodeFixedCount, encodeInteger, encodeString, encodeTime } from './scalar-writer.js';
import { shortBackLengthVersion, StreamWriter } from './stream-writer.js';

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
  shortBackLength: { number: shortBackLengthVersion, servers: 'Redis 8.8' },
  valkey: { number: firstValkeyVersion, servers: 'Valkey 9' },
} satisfies Record<string, FileVersion>;

const bufferBytes = MiB;

export class RdbFileWriter {
  private readonly descriptor: number;
  private readonly isForValkey: boolean;
  private version: FileVersion = versions.plain;
  private database = -1;
  /** This buffer starts with the bytes from `flushedBytes` to `position`, which are not in the file yet. */
  private readonly buffer = Buffer.allocUnsafe(bufferBytes);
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
        this.position = start;
        this.flushedBytes = Math.min(this.flushedBytes, start);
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
    form: PlainEncoding,
    elements: KeyToWrite['elements'],
  ): Promise<boolean> {
    emitPreamble(this.emit, form);
    const setCount = form === 'string' ? undefined : this.reserveCount();
    let count = 0;
    for await (const element of elements) {
      count++;
      emitElement(this.emit, form, element);
    }
    setCount?.(count);
    return count > 0;
  }

  private async writeStream(rows: KeyToWrite['elements']): Promise<boolean> {
    this.raiseVersion(versions.streams);
    const setCount = this.reserveCount();
    const stream = new StreamWriter(this.emit, 'file');
    for await (const row of rows) stream.addRow(row);
    if (stream.needsShortBackLength) this.raiseVersion(versions.shortBackLength);
    setCount(stream.listpackCount);
    return stream.isComplete;
  }

  private raiseVersion(version: FileVersion): void {
    const needed = this.isForValkey && version !== versions.streams ? versions.valkey : version;
    if (needed.number > this.version.number) this.version = needed;
  }

  /** Leaves room for a count, and returns the function that fills it in. */
  private reserveCount(): (count: number) => void {
    const at = this.position;
    this.emit(encodeFixedCount(0));
    return (count) => {
      const bytes = encodeFixedCount(count);
      if (at < this.flushedBytes) this.writeAt(at, bytes);
      else this.buffer.set(bytes, at - this.flushedBytes);
    };
  }

  /** Appends bytes to the file. Each part is either buffered whole or written whole. */
  private readonly emit: Emit = (...parts) => {
    for (const part of parts) {
      if (this.position - this.flushedBytes + part.length > bufferBytes) this.flush();
      if (part.length <= bufferBytes) this.buffer.set(part, this.position - this.flushedBytes);
      else {
        this.writeAt(this.position, part);
        this.flushedBytes += part.length;
      }
      this.position += part.length;
    }
  };

  private flush(): void {
    this.writeAt(this.flushedBytes, this.buffer.subarray(0, this.position - this.flushedBytes));
    this.flushedBytes = this.position;
  }

  private writeAt(position: number, bytes: Buffer): void {
    for (let done = 0; done < bytes.length;)
      done += writeSync(this.descriptor, bytes, done, bytes.length - done, position + done);
  }
}

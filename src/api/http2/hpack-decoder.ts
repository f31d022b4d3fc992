/**
 * The HPACK decoder (RFC 7541), which turns header blocks into fields. All blocks of a connection
 * must pass through its one decoder, even those of rejected streams, because they share the dynamic
 * table.
 */
import { ConnectionError, ErrorCode } from './frames.js';
import { decodeHuffman } from './huffman.js';
import {
  DynamicTable,
  fieldBytes,
  newField,
  staticFields,
  type HeaderField,
} from './hpack-table.js';

export interface HpackLimits {
  /** The largest dynamic table that the peer may use (SETTINGS_HEADER_TABLE_SIZE). */
  readonly tableBytesMax: number;
  /**
   * The limit on a block's decoded size. It guards against HPACK bombs, in which a few bytes
   * reference a large table entry many times.
   */
  readonly listBytesMax: number;
}

/**
 * The largest shift in a variable-length integer. It allows 28 bits, which exceeds every limit of
 * this decoder.
 */
const integerShiftMax = 21;
const noBlock = Buffer.alloc(0);

export class HpackDecoder {
  private readonly limits: HpackLimits;
  private readonly table: DynamicTable;
  private block: Buffer = noBlock;
  private offset = 0;

  constructor(limits: HpackLimits) {
    this.limits = limits;
    this.table = new DynamicTable(limits.tableBytesMax);
  }

  /** The size of the dynamic table as RFC 7541 defines it. Only tests read this. */
  get tableBytes(): number {
    return this.table.bytes;
  }

  /**
   * Decodes a header block into its fields. Returns undefined if they exceed the size limit; the
   * dynamic table is updated even then. Throws a ConnectionError with COMPRESSION_ERROR for a
   * malformed block, after which the decoder is unusable.
   */
  decode(block: Buffer): HeaderField[] | undefined {
    this.block = block;
    this.offset = 0;
    this.readTableSizes();
    const fields: HeaderField[] = [];
    let bytes = 0;
    while (this.offset < block.length) {
      const field = this.readField();
      bytes += fieldBytes(field);
      if (bytes <= this.limits.listBytesMax) fields.push(field);
    }
    // The block would keep its whole receive buffer alive while the connection is idle.
    this.block = noBlock;
    return bytes <= this.limits.listBytesMax ? fields : undefined;
  }

  /**
   * Reads dynamic table size updates, which are allowed only at the start of a block (RFC 7541,
   * 4.2).
   */
  private readTableSizes(): void {
    while (((this.block[this.offset] ?? 0) & 0xe0) === 0x20) {
      const bytes = this.readInteger(5);
      if (bytes > this.limits.tableBytesMax) {
        throw compressionError(`table size ${bytes}, the limit is ${this.limits.tableBytesMax}`);
      }
      this.table.resize(bytes);
    }
  }

  private readField(): HeaderField {
    const first = this.block[this.offset] ?? 0;
    // Indexed header field (RFC 7541, 6.1).
    if ((first & 0x80) !== 0) return this.lookUpEntry(this.readInteger(7));
    // Literal field with incremental indexing (RFC 7541, 6.2.1).
    if ((first & 0x40) !== 0) {
      const field = this.readLiteral(6);
      this.table.add(field);
      return field;
    }
    if ((first & 0x20) !== 0) throw compressionError('a table size within a block');
    // Literal field without indexing, or never indexed (RFC 7541, 6.2.2 and 6.2.3).
    return this.readLiteral(4);
  }

  private readLiteral(prefixBits: number): HeaderField {
    const index = this.readInteger(prefixBits);
    const name = index === 0 ? this.readString() : this.lookUpEntry(index).name;
    return newField(name, this.readString());
  }

  private lookUpEntry(index: number): HeaderField {
    const { length } = staticFields;
    const field = index <= length ? staticFields[index - 1] : this.table.at(index - length - 1);
    if (field === undefined) throw compressionError(`no entry ${index} in the tables`);
    return field;
  }

  /**
   * Reads a prefix integer (RFC 7541, 5.1). The value is in the low `prefixBits` bits, and
   * continues in the following bytes if those bits are all ones.
   */
  private readInteger(prefixBits: number): number {
    const full = (1 << prefixBits) - 1;
    let value = this.readByte() & full;
    if (value < full) return value;
    for (let shift = 0; ; shift += 7) {
      if (shift > integerShiftMax) throw compressionError('integer is too long');
      const byte = this.readByte();
      value += (byte & 0x7f) << shift;
      if ((byte & 0x80) === 0) return value;
    }
  }

  private readString(): string {
    const huffman = ((this.block[this.offset] ?? 0) & 0x80) !== 0;
    const length = this.readInteger(7);
    const from = this.offset;
    this.offset += length;
    if (this.offset > this.block.length)
      throw compressionError('string extends past the end of the block');
    if (!huffman) return this.block.toString('latin1', from, this.offset);
    const text = decodeHuffman(this.block.subarray(from, this.offset));
    if (text === undefined) throw compressionError('invalid Huffman code');
    return text;
  }

  private readByte(): number {
    const byte = this.block[this.offset];
    if (byte === undefined) throw compressionError('truncated field');
    this.offset += 1;
    return byte;
  }
}

function compressionError(what: string): ConnectionError {
  return new ConnectionError(ErrorCode.COMPRESSION_ERROR, `header block: ${what}`);
}

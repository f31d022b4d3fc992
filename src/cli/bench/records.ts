/**
 * Manages the benchmark's keys. They share a prefix that holds no other data, and a marker key
 * records that the prefix belongs to the benchmark.
 */
import { z } from 'zod';
import type { OperationMessage } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { detailToError } from '../../wire/status.js';

const recordNumberDigits = 12;
const recordNamePattern = /^user\d{12}$/;

const markerSchema = z.object({
  benchmark: z.literal('quorate bench'),
  /** All records below this number have been loaded. */
  records: z.int().min(0),
  valueBytes: z.int().min(0),
});

export type LoadedRecordsInfo = Omit<z.infer<typeof markerSchema>, 'benchmark'>;

export class BenchRecords {
  /** The prefix of all benchmark keys. */
  readonly prefix: Uint8Array;
  private readonly client: QuorateClient;
  private readonly prefixText: string;
  private readonly markerKey: Uint8Array;

  constructor(client: QuorateClient, prefix: string) {
    this.client = client;
    this.prefixText = prefix;
    this.prefix = Buffer.from(prefix, 'utf8');
    this.markerKey = Buffer.from(`${prefix}.quorate-bench`, 'utf8');
  }

  readonly formatKey = (record: number): Uint8Array =>
    Buffer.from(
      `${this.prefixText}user${String(record).padStart(recordNumberDigits, '0')}`,
      'utf8',
    );

  /**
   * Reads from the benchmark's marker key how many records are loaded. Returns undefined if no key
   * has the prefix, and throws if the prefix holds other data.
   */
  async readMarker(): Promise<LoadedRecordsInfo | undefined> {
    const { kv } = await this.client.get({ key: this.markerKey });
    if (kv) return this.parseMarker(kv.value);
    for await (const { kvs } of this.client.scan({ prefix: this.prefix, limit: 1, keysOnly: true }))
      if (kvs !== undefined && kvs.length > 0)
        throw new Error(
          `other data has keys that begin with '${this.prefixText}': ` +
            'nothing was written; choose another --prefix',
        );
    return undefined;
  }

  private parseMarker(value: Uint8Array): LoadedRecordsInfo {
    const text = Buffer.from(value).toString('utf8');
    try {
      return markerSchema.parse(JSON.parse(text));
    } catch (cause) {
      const name = Buffer.from(this.markerKey).toString('utf8');
      throw new Error(
        `the key '${name}' belongs to other data: nothing was written; choose another --prefix`,
        { cause },
      );
    }
  }

  /**
   * Writes the marker key, which claims the prefix for the benchmark and records how much is
   * loaded.
   */
  async writeMarker(loaded: LoadedRecordsInfo): Promise<void> {
    const value = Buffer.from(JSON.stringify({ benchmark: 'quorate bench', ...loaded }));
    await this.client.put({ key: this.markerKey, value });
  }

  /**
   * Deletes every record. The marker is deleted last, so that an interrupted cleanup can be
   * repeated.
   */
  async deleteAll(): Promise<number> {
    const prefix = Buffer.from(`${this.prefixText}user`, 'utf8');
    const begin = this.prefix.byteLength;
    let removed = 0;
    for await (const { kvs = [] } of this.client.scan({ prefix, keysOnly: true })) {
      const operations = kvs
        .filter(({ key }) =>
          recordNamePattern.test(Buffer.from(key.subarray(begin)).toString('latin1')),
        )
        .map(({ key }): OperationMessage => ({ delete: { key } }));
      for (const { error } of await this.client.batch(operations))
        if (error) throw detailToError(error);
      removed += operations.length;
    }
    await this.client.delete({ key: this.markerKey });
    return removed;
  }
}

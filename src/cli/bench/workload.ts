/**
 * The YCSB core workloads: the mix of operations in each, and the distribution of the records that
 * they access.
 */
import { randomBytes } from 'node:crypto';
import type { GetRequest, ScanRequest } from '../../../proto/messages.js';
import type { OperationOptions, QuorateClient } from '../../client/index.js';
import { InsertSequence } from './insert-sequence.js';
import { ScrambledZipfian, Zipfian } from './zipfian.js';

export type OperationKind = 'insert' | 'read' | 'update' | 'scan' | 'read-modify-write';
export type Distribution = 'zipfian' | 'uniform' | 'latest';

export interface Workload {
  /** The percentage of each kind of operation. The percentages add up to 100. */
  readonly shares: readonly (readonly [OperationKind, number])[];
  /** The distribution from which the accessed keys are drawn. */
  readonly keys: Distribution;
}

/** The number of records that are loaded without --records. */
export const recordsDefault = 10_000;

export const workloads: Readonly<Record<string, Workload>> = {
  a: {
    shares: [
      ['read', 50],
      ['update', 50],
    ],
    keys: 'zipfian',
  },
  b: {
    shares: [
      ['read', 95],
      ['update', 5],
    ],
    keys: 'zipfian',
  },
  c: { shares: [['read', 100]], keys: 'zipfian' },
  d: {
    shares: [
      ['read', 95],
      ['insert', 5],
    ],
    keys: 'latest',
  },
  e: {
    shares: [
      ['scan', 95],
      ['insert', 5],
    ],
    keys: 'zipfian',
  },
  f: {
    shares: [
      ['read', 50],
      ['read-modify-write', 50],
    ],
    keys: 'zipfian',
  },
};

/** A scan's length is drawn uniformly from 1 to this limit. */
const scanLengthMax = 100;

/** One benchmark operation. `run` resolves to false if the record that it reads is missing. */
export interface BenchOperation {
  readonly kind: OperationKind;
  readonly run: (options: OperationOptions) => Promise<boolean>;
}

export interface BenchTarget {
  readonly client: Pick<QuorateClient, 'get' | 'put' | 'scan'>;
  readonly formatKey: (record: number) => Uint8Array;
  /** The prefix of all benchmark keys. */
  readonly prefix: Uint8Array;
  readonly valueBytes: number;
}

export interface ReadOptions {
  /** The read consistency level, a ReadLevel value. */
  readonly level: number;
  readonly maxStalenessMs: number;
}

/** Generates the inserts of the load phase, in order of record number. */
export class InsertGenerator {
  private readonly target: BenchTarget;
  private readonly generateValue: () => Uint8Array;
  private nextRecord = 0;

  constructor(target: BenchTarget) {
    this.target = target;
    this.generateValue = createValueGenerator(target.valueBytes);
  }

  next(): BenchOperation {
    const { client, formatKey } = this.target;
    const put = { key: formatKey(this.nextRecord++), value: this.generateValue() };
    return { kind: 'insert', run: (options) => client.put(put, options).then(() => true) };
  }
}

/** Generates the random operations of a workload over records that are already loaded. */
export class OperationGenerator {
  private readonly target: BenchTarget;
  private readonly operationPercentages: Workload['shares'];
  private readonly readOptions: ReadOptions;
  private readonly chooseRecord: () => number;
  private readonly inserts: InsertSequence;
  private readonly generateValue: () => Uint8Array;

  constructor(
    target: BenchTarget,
    options: {
      readonly workload: Workload;
      readonly records: number;
      readonly reads: ReadOptions;
    },
  ) {
    const { workload, records, reads } = options;
    this.target = target;
    this.operationPercentages = workload.shares;
    this.readOptions = reads;
    this.inserts = new InsertSequence(records);
    this.chooseRecord = createRecordChooser(workload.keys, records, this.inserts);
    this.generateValue = createValueGenerator(target.valueBytes);
  }

  next(): BenchOperation {
    const kind = this.drawOperationKind();
    return { kind, run: (options) => this.execute(kind, options) };
  }

  private drawOperationKind(): OperationKind {
    let left = Math.random() * 100;
    for (const [kind, share] of this.operationPercentages) {
      left -= share;
      if (left < 0) return kind;
    }
    return 'read';
  }

  private execute(kind: OperationKind, options: OperationOptions): Promise<boolean> {
    switch (kind) {
      case 'read':
        return this.read(this.target.formatKey(this.chooseRecord()), options);
      case 'update':
        return this.update(this.target.formatKey(this.chooseRecord()), options);
      case 'insert':
        return this.insert(options);
      case 'scan':
        return this.scan(options);
      case 'read-modify-write':
        return this.readModifyWrite(options);
    }
  }

  private async read(key: Uint8Array, options: OperationOptions): Promise<boolean> {
    const request: GetRequest = { key, ...this.readOptions };
    return (await this.target.client.get(request, options)).found;
  }

  private async update(key: Uint8Array, options: OperationOptions): Promise<boolean> {
    await this.target.client.put({ key, value: this.generateValue() }, options);
    return true;
  }

  /**
   * As in YCSB, the read and the write are separate operations, so other clients may write in
   * between.
   */
  private async readModifyWrite(options: OperationOptions): Promise<boolean> {
    const key = this.target.formatKey(this.chooseRecord());
    const found = await this.read(key, options);
    await this.update(key, options);
    return found;
  }

  private async insert(options: OperationOptions): Promise<boolean> {
    const record = this.inserts.beginInsert();
    let written = false;
    try {
      written = await this.update(this.target.formatKey(record), options);
      return written;
    } finally {
      this.inserts.finishInsert(record, written);
    }
  }

  /** Scans from a random record onwards, in Quorate's scan order: by slot, then by key. */
  private async scan(options: OperationOptions): Promise<boolean> {
    const { client, formatKey, prefix } = this.target;
    const limit = 1 + Math.floor(Math.random() * scanLengthMax);
    const afterKey = formatKey(this.chooseRecord());
    const request: ScanRequest = { prefix, afterKey, limit, ...this.readOptions };
    for await (const page of client.scan(request, options)) if (page.done === true) break;
    return true;
  }
}

/**
 * Returns a function that draws record numbers. `latest` favours recent inserts; `uniform` and
 * `zipfian` draw only from the initially loaded records.
 */
function createRecordChooser(
  keys: Distribution,
  records: number,
  inserts: InsertSequence,
): () => number {
  if (keys === 'uniform') return () => Math.floor(Math.random() * records);
  if (keys === 'zipfian') {
    const scrambled = new ScrambledZipfian(records);
    return () => scrambled.next();
  }
  const ages = new Zipfian(records);
  return () => {
    for (;;) {
      ages.resize(inserts.acknowledged);
      const record = inserts.acknowledged - 1 - ages.next();
      if (!inserts.hasFailed(record)) return record;
    }
  };
}

/**
 * Returns a function that produces incompressible values, each a random slice of one shared buffer.
 */
function createValueGenerator(length: number): () => Uint8Array {
  const pool = randomBytes(length * 2);
  return () => {
    const from = Math.floor(Math.random() * length);
    return pool.subarray(from, from + length);
  };
}

/** A minimal executor for tests of the protocol. Its jobs are functions that read and write strings. */
import { KvError } from '../../../src/runtime/errors.js';
import type { Mutation } from '../../../src/shard/apply/commands/optimistic-commit.js';
import { isExpired } from '../../../src/shard/apply/state/stored-values.js';
import type { Part } from '../../../src/shard/apply/transactions/part.js';
import { decodeValue, type StoredValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { Call } from '../../../src/shard/base/call.js';
import type {
  Execution,
  LoadedKey,
  RoundExecutor,
  RoundJob,
  RoundReader,
  SlotSnapshot,
} from '../../../src/shard/transactions/job.js';
import { bytes, text } from '../support/command-texts.js';

/** What a job can do. Keys that it has not declared are loaded on demand. */
export interface TextStore {
  get(key: string): Promise<string | undefined>;
  set(key: string, value: string): Promise<void>;
  readonly reader: RoundReader;
}

export type TextProgram = (store: TextStore) => Promise<unknown>;

/** A job that records its outcome. */
export class TextJob implements RoundJob {
  readonly keys: readonly Uint8Array[];
  readonly call = new Call();
  readonly program: TextProgram;
  isReadOnly = false;
  isBlocking = false;
  isHeavy = false;
  loadsKeys = false;
  executions = 0;
  outcome: { readonly result: unknown } | { readonly error: Error } | undefined;

  constructor(keys: readonly string[], program: TextProgram) {
    this.keys = keys.map(bytes);
    this.program = program;
  }

  /** Creates a job that sets all keys to one value. */
  static setAll(keys: readonly string[], value: string): TextJob {
    return new TextJob(keys, async (store) => {
      for (const key of keys) await store.set(key, value);
      return 'OK';
    });
  }

  /** Creates a job that appends to all keys. */
  static appendAll(keys: readonly string[], suffix: string): TextJob {
    return new TextJob(keys, async (store) => {
      for (const key of keys) await store.set(key, ((await store.get(key)) ?? '') + suffix);
      return 'OK';
    });
  }

  /** Creates a read-only job that returns the values of the keys. */
  static getAll(keys: readonly string[]): TextJob {
    const job = new TextJob(keys, (store) => Promise.all(keys.map((key) => store.get(key))));
    job.isReadOnly = true;
    return job;
  }

  readonly reject = (error: Error): void => {
    this.end({ error });
  };

  end(outcome: TextJob['outcome']): void {
    if (this.outcome !== undefined) throw new Error('the job was answered twice');
    this.outcome = outcome;
  }

  get result(): unknown {
    if (this.outcome === undefined) throw new Error('the job has not been answered');
    if ('error' in this.outcome) throw this.outcome.error;
    return this.outcome.result;
  }

  get error(): KvError {
    const error = this.outcome !== undefined && 'error' in this.outcome && this.outcome.error;
    if (error instanceof KvError) return error;
    throw new Error(`the job has no KvError: ${JSON.stringify(this.outcome)}`);
  }
}

export const textExecutor: RoundExecutor<TextJob> = {
  async execute(jobs, reader): Promise<Execution<TextJob>> {
    const loaded = new Map<string, LoadedKey>();
    const written = new Map<string, string>();
    const finished = new Map<TextJob, () => void>();
    for (const job of jobs) {
      const get = async (key: string): Promise<string | undefined> => {
        await reader.load([bytes(key)], job);
        const found = reader.find(bytes(key));
        if (found === undefined) throw new Error(`${key} was not loaded`);
        loaded.set(key, found);
        const stored = findVisible(found);
        return written.get(key) ?? (stored && text(stored.bytes));
      };
      const set = async (key: string, value: string): Promise<void> => {
        await get(key);
        written.set(key, value);
      };
      reader.beginJob(job);
      job.executions++;
      const result = await job.program({ get, set, reader });
      finished.set(job, () => {
        job.end({ result });
      });
      if (reader.isFull) break;
    }
    const slots = new Set([...loaded.values()].map(({ slot }) => slot));
    return { parts: [...slots].map((slot) => buildPart(slot, loaded, written)), finished };
  },
};

function findVisible({ record, slot }: LoadedKey): StoredValue | undefined {
  const stored = record && decodeValue(record);
  return stored === undefined || isExpired(stored, slot.time.logMs) ? undefined : stored;
}

function buildPart(
  snapshot: SlotSnapshot,
  loaded: ReadonlyMap<string, LoadedKey>,
  written: ReadonlyMap<string, string>,
): Part {
  const own = [...loaded].filter(([, { slot }]) => slot === snapshot);
  const readSet = own.map(([key, each]) => ({
    key: bytes(key),
    revision: findVisible(each)?.revision ?? 0,
  }));
  const writeSet = own.flatMap(([key]): Mutation[] => {
    const value = written.get(key);
    if (value === undefined) return [];
    return [
      { kind: 'store', key: bytes(key), type: undefined, value: bytes(value), expiresAtMs: 0 },
    ];
  });
  const { slot, change } = snapshot;
  return { slot, change, readSet, changes: writeSet.length === 0 ? [] : [{ writeSet }] };
}

/** Defines a workload: the operations that clients repeat, and the final read of each key. */
import type { QuorateClient } from '../../src/client/index.js';
import type { Random } from '../random.js';
import type { Invocation, HistoryRecorder } from '../../src/testing/history/recorder.js';

/** One logical client, which runs one operation at a time. */
export interface Actor {
  /** The number that identifies this client in the history. */
  readonly client: number;
  readonly kv: QuorateClient;
  /** The gRPC addresses of all nodes, for a workload that needs a client of its own. */
  readonly endpoints: readonly string[];
  /** The plain Redis ports of all nodes, as host:port. */
  readonly redisEndpoints: readonly string[];
  readonly random: Random;
  /** The ReadLevel of this client's reads. */
  readonly level: number;
  /** Runs an operation and records it in the history. Resolves with undefined if it fails. */
  record<T>(what: Omit<Invocation, 'client'>, act: () => Promise<T>): Promise<T | undefined>;
}

/** What a workload needs to work beside the clients' loops. */
export interface BackgroundContext {
  readonly endpoints: readonly string[];
  readonly random: Random;
  readonly recorder: HistoryRecorder;
  /** Aborts when the run is over. */
  readonly signal: AbortSignal;
}

export interface Workload {
  /** Called before the first step. */
  start?(context: BackgroundContext): void;
  /** Called once the cluster has recovered from the last fault, before the final reads. */
  finish?(actor: Actor): Promise<void>;
  /** Executes and records one operation. */
  step(actor: Actor): Promise<void>;
  /** Reads and records the whole state of `key`. Returns false if the read failed. */
  readBack(actor: Actor, key: string): Promise<boolean>;
  /** While this is true, the workload lacks an operation that its checker needs, and the run is extended. */
  readonly needsMoreTime?: boolean;
  /** Lists every key that the workload has used. */
  readonly keys: readonly string[];
}

export function createActor(options: {
  readonly client: number;
  readonly kv: QuorateClient;
  readonly random: Random;
  readonly endpoints: readonly string[];
  readonly redisEndpoints: readonly string[];
  readonly level: number;
  readonly recorder: HistoryRecorder;
}): Actor {
  const { client, recorder } = options;
  return { ...options, record: (what, act) => recorder.record({ client, ...what }, act) };
}

/**
 * Supplies the active keys. Each key is replaced after 200 to 500 operations, which keeps its
 * history short enough to check.
 */
export class KeyPool {
  /** Every key that the pool has created, oldest first. */
  readonly used: string[] = [];
  private readonly keyPrefix: string;
  private readonly random: Random;
  private readonly activeKeys: { key: string; left: number }[] = [];

  constructor(prefix: string, random: Random, activeKeyCount: number) {
    this.keyPrefix = prefix;
    this.random = random;
    for (let n = 0; n < activeKeyCount; n++) this.activeKeys.push(this.createKey());
  }

  /** Picks the key for the next operation. */
  pickKey(random: Random): string {
    const at = random.integer(0, this.activeKeys.length - 1);
    const chosen = this.activeKeys[at] ?? this.createKey();
    chosen.left--;
    if (chosen.left <= 0) this.activeKeys[at] = this.createKey();
    return chosen.key;
  }

  private createKey(): { key: string; left: number } {
    const key = `${this.keyPrefix}-${this.used.length}`;
    this.used.push(key);
    return { key, left: this.random.integer(200, 500) };
  }
}

export const encodeUtf8 = (text: string): Uint8Array => Buffer.from(text, 'utf8');
export const decodeUtf8 = (value: Uint8Array): string => Buffer.from(value).toString('utf8');

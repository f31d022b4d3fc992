/**
 * A reference model of a shard, built from plain Maps and strings. Tests compare the state machine
 * with it after each command.
 */
import type {
  Compare,
  Condition,
  Operation,
  CommitResult,
  Session,
  Transaction,
  Write,
  WriteOperation,
} from '../../../src/shard/apply/command.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { DueRecord } from '../../../src/shard/apply/codecs/command-codec.js';
import type { OptimisticCommit } from '../../../src/shard/apply/commands/optimistic-commit.js';
import { collectionIdBytes } from '../../../src/shard/values/element-codec.js';
import { text } from './command-texts.js';

interface Stored {
  value: string;
  /** The collection type, or undefined for a string. */
  type?: string;
  /** The collection id, if the collection has one record per element. */
  birth?: string;
  revision: number;
  expiresAtMs: number;
}

/** An element of a collection that has one record per element. */
export interface ModelElement {
  readonly type: string;
  readonly change: number;
  readonly content: string;
}

interface Finished {
  readonly operation: string;
  readonly result: Plain;
}

interface Client {
  floor: number;
  lastNotAfterMs: number;
  finished: Map<number, Finished>;
}

/** A result with text instead of bytes. */
export type Plain = Readonly<Record<string, unknown>>;

/** Recursively converts byte arrays to text. */
export function plain(value: unknown): unknown {
  if (value instanceof Uint8Array) return text(value);
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== 'object' || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([name, each]) => [name, plain(each)]));
}

const refused = (refusal: string): Plain => ({ kind: 'refused', refusal });

/** The session record of an unconditional put does not store whether a previous value existed. */
function isUncertain(operation: Write['operation'], result: Plain): boolean {
  if (operation.kind !== 'put' || operation.condition.kind !== 'none') return false;
  if (typeof result !== 'object' || result === null || !('previous' in result)) return false;
  return operation.returnPrevious && result['previous'] === undefined;
}

/**
 * Builds the error for a retry whose result was not kept. It still reports the original revision.
 */
function forgotten(result: Plain): Plain {
  const remembered = { succeeded: true, hasWritten: true, revision: result['revision'] };
  return { kind: 'refused', refusal: 'resultForgotten', remembered };
}

export class Model {
  logTimeMs = 0;
  stored = new Map<string, Stored>();
  readonly clients = new Map<string, Client>();
  /** Last change number by slot. */
  readonly changes = new Map<number, number>();
  readonly elements = new Map<string, ModelElement>();
  /** Ids of deleted collections whose elements are not yet garbage-collected. */
  readonly garbage = new Set<string>();
  private living = new Set<string>();

  visible(key: string): Stored | undefined {
    const found = this.stored.get(key);
    const gone =
      found !== undefined && found.expiresAtMs > 0 && found.expiresAtMs <= this.logTimeMs;
    return gone ? undefined : found;
  }

  time(logTimeMs: number): void {
    this.logTimeMs = Math.max(this.logTimeMs, logTimeMs);
  }

  write(write: Write): Plain {
    const result = this.apply(write);
    this.bury();
    return result;
  }

  /** Marks as garbage the collections that no key refers to. */
  private bury(): void {
    const living = new Set([...this.stored.values()].flatMap(({ birth }) => birth ?? []));
    for (const birth of this.living) if (!living.has(birth)) this.garbage.add(birth);
    this.living = living;
  }

  private apply({ operation, session }: Write): Plain {
    const keys = keysOf(operation);
    const [slot, ...others] = new Set(keys.map((key) => slotOf(Buffer.from(key, 'latin1'))));
    if (slot === undefined || others.length > 0) return refused('tooManySlots');
    if (session === undefined) return new ModelWrite(this, slot).run(operation);
    const name = `${slot}/${text(session.clientId)}`;
    const client = this.clients.get(name);
    const earlier = this.judge(client, session, operation);
    if (earlier !== undefined) return earlier;
    const step = new ModelWrite(this, slot);
    const result = step.run(operation);
    // Storing the session record takes a change number, even if no data changed.
    step.revision();
    this.remember(name, client, session, { operation: printOf(operation), result });
    return result;
  }

  private judge(
    client: Client | undefined,
    session: Session,
    operation: Write['operation'],
  ): Plain | undefined {
    const finished = client?.finished.get(session.sequence);
    if (finished !== undefined) {
      if (finished.operation !== printOf(operation)) return refused('sessionMismatch');
      return isUncertain(operation, finished.result) ? forgotten(finished.result) : finished.result;
    }
    if (session.notAfterMs < this.logTimeMs) return refused('sessionExpired');
    if (session.sequence < (client?.floor ?? 0)) return refused('sessionForgotten');
    return undefined;
  }

  private remember(
    name: string,
    client: Client | undefined,
    session: Session,
    finished: Finished,
  ): void {
    const floor = Math.max(client?.floor ?? 0, session.firstUnacknowledged);
    const kept = [...(client?.finished ?? [])].filter(([sequence]) => sequence >= floor);
    this.clients.set(name, {
      floor,
      lastNotAfterMs: Math.max(client?.lastNotAfterMs ?? 0, session.notAfterMs),
      finished: new Map([...kept, [session.sequence, finished]]),
    });
  }

  /** Expires a key or session, and returns true if that removed something. */
  expire({ slot, dueMs, kind, revision, key }: DueRecord): boolean {
    if (dueMs > this.logTimeMs) return false;
    if (kind === 'key') {
      const found = this.stored.get(text(key));
      if (found?.revision !== revision || found.expiresAtMs !== dueMs) return false;
      this.stored.delete(text(key));
      this.bury();
      this.nextChange(slot);
      return true;
    }
    if (kind === 'element' || kind === 'garbage') {
      const name = text(key);
      if (!this.garbage.has(name.slice(0, collectionIdBytes))) return false;
      if (!(kind === 'element' ? this.elements : this.garbage).delete(name)) return false;
      this.nextChange(slot);
      return true;
    }
    const name = `${slot}/${text(key)}`;
    const client = this.clients.get(name);
    if (client === undefined || client.lastNotAfterMs >= this.logTimeMs) return false;
    this.nextChange(slot);
    return this.clients.delete(name);
  }

  /** The result of the last optimistic commit. */
  lastRun: CommitResult = 'applied';

  perform({ readSet: read, writeSet: effects }: OptimisticCommit): CommitResult {
    const isSame = read.every(
      ({ key, revision }) => (this.visible(text(key))?.revision ?? 0) === revision,
    );
    this.lastRun = isSame ? 'applied' : 'changed';
    const [first] = effects;
    if (!isSame || first === undefined) return this.lastRun;
    // The slot cannot be derived from an element's key.
    const revision = this.nextChange(slotOf(read[0]?.key ?? first.key));
    for (const effect of effects) {
      const key = text(effect.key);
      if (effect.kind === 'put') {
        const { type, content } = effect;
        this.elements.set(key, { type, change: revision, content: text(content) });
        continue;
      }
      if (effect.kind === 'take') {
        this.elements.delete(key);
        continue;
      }
      const old = this.visible(key);
      if (effect.kind === 'remove') this.stored.delete(key);
      else if (effect.kind === 'store') {
        const { value, type, isExpanded, expiresAtMs } = effect;
        this.stored.set(key, {
          value: text(value),
          revision,
          expiresAtMs,
          ...(type === undefined ? {} : { type }),
          ...(isExpanded === true ? { birth: text(value.subarray(0, collectionIdBytes)) } : {}),
        });
      } else if (old !== undefined)
        this.stored.set(key, { ...old, revision, expiresAtMs: effect.expiresAtMs });
    }
    this.bury();
    return this.lastRun;
  }

  nextChange(slot: number): number {
    const change = (this.changes.get(slot) ?? 0) + 1;
    this.changes.set(slot, change);
    return change;
  }
}

/** A write in progress. Its operations share one revision, allocated by the first change. */
class ModelWrite {
  private taken = 0;
  private readonly model: Model;
  private readonly slot: number;

  constructor(model: Model, slot: number) {
    this.model = model;
    this.slot = slot;
  }

  revision(): number {
    if (this.taken === 0) this.taken = this.model.nextChange(this.slot);
    return this.taken;
  }

  run(operation: Write['operation']): Plain {
    return operation.kind === 'transaction'
      ? this.transaction(operation)
      : this.operate(operation as Operation);
  }

  /** Executes the operations in order, and rolls all of them back if one is rejected. */
  private transaction({ compare, then, else: otherwise }: Transaction): Plain {
    const succeeded = compare.every((each) => this.holds(each));
    const operations = succeeded ? then : otherwise;
    const before = new Map(this.model.stored);
    const changesBefore = this.model.changes.get(this.slot);
    const results: Plain[] = [];
    for (const operation of operations) {
      const result = isAmbiguous(operation, operations)
        ? refused('notInteger')
        : this.operate(operation);
      if (result['kind'] === 'refused') {
        this.model.stored = before;
        if (changesBefore === undefined) this.model.changes.delete(this.slot);
        else this.model.changes.set(this.slot, changesBefore);
        this.taken = 0;
        return result;
      }
      results.push(result);
    }
    return { kind: 'transaction', succeeded, results, revision: this.taken };
  }

  private holds(compare: Compare): boolean {
    const found = this.model.visible(text(compare.key));
    if (compare.kind === 'exists') return (found !== undefined) === compare.exists;
    if (compare.kind === 'revision') return (found?.revision ?? 0) === compare.revision;
    return found?.type === undefined && found?.value === text(compare.value);
  }

  private operate(operation: Operation): Plain {
    const key = text(operation.key);
    const found = this.model.visible(key);
    const kv = found === undefined ? undefined : kvOf(key, found);
    switch (operation.kind) {
      case 'get':
        return { kind: 'get', kv };
      case 'increment':
        return this.increment(operation, found);
      case 'put': {
        const { kind, condition, value, ttlMs, returnPrevious } = operation;
        if (!conditionHolds(condition, found))
          return { kind, applied: false, revision: found?.revision ?? 0, previous: kv };
        const revision = this.revision();
        this.store(key, text(value), this.expiryOf(ttlMs));
        return { kind, applied: true, revision, previous: returnPrevious ? kv : undefined };
      }
      case 'delete': {
        const { kind, condition, returnPrevious } = operation;
        const existed = found !== undefined;
        if (!conditionHolds(condition, found))
          return { kind, applied: false, existed, revision: found?.revision ?? 0, previous: kv };
        if (existed) {
          this.revision();
          this.model.stored.delete(key);
        }
        const revision = this.model.changes.get(this.slot) ?? 0;
        const previous = returnPrevious ? kv : undefined;
        return { kind, applied: true, existed, revision, previous };
      }
    }
  }

  private increment(
    { key, delta, ttlMs }: Extract<WriteOperation, { kind: 'increment' }>,
    found: Stored | undefined,
  ): Plain {
    if (found?.type !== undefined) return refused('wrongType');
    const old = found?.value ?? '0';
    if (!/^(0|-?[1-9][0-9]*|-0)$/.test(old) || !Number.isSafeInteger(Number(old)))
      return refused('notInteger');
    const sum = BigInt(Number(old)) + BigInt(delta);
    if (sum > BigInt(Number.MAX_SAFE_INTEGER) || sum < BigInt(Number.MIN_SAFE_INTEGER))
      return refused('outOfRange');
    const revision = this.revision();
    this.store(text(key), String(sum), found?.expiresAtMs ?? this.expiryOf(ttlMs));
    return { kind: 'increment', value: Number(sum), revision };
  }

  private store(key: string, value: string, expiresAtMs: number): void {
    this.model.stored.set(key, { value, revision: this.revision(), expiresAtMs });
  }

  private expiryOf(ttlMs: number): number {
    return ttlMs === 0 ? 0 : this.model.logTimeMs + ttlMs;
  }
}

/** Returns the record as callers see it. For a collection, only the type is visible. */
export const kvOf = (key: string, { type, value, revision, expiresAtMs }: Stored): Plain => ({
  key,
  value: type === undefined ? value : '',
  revision,
  expiresAtMs,
  ...(type === undefined ? {} : { type }),
});

const printOf = (operation: Write['operation']): string => JSON.stringify(plain(operation));

function keysOf(operation: Write['operation']): readonly string[] {
  if (operation.kind !== 'transaction') return [text(operation.key)];
  return [...operation.compare, ...operation.then, ...operation.else].map(({ key }) => text(key));
}

function conditionHolds(condition: Condition, found: Stored | undefined): boolean {
  if (condition.kind === 'absent') return found === undefined;
  if (condition.kind === 'revision') return (found?.revision ?? 0) === condition.revision;
  return true;
}

/** Detects a conditional write combined with an increment of the same key, which is rejected. */
function isAmbiguous(operation: Operation, all: readonly Operation[]): boolean {
  if (operation.kind !== 'put' && operation.kind !== 'delete') return false;
  if (operation.condition.kind === 'none') return false;
  return all.some(({ kind, key }) => kind === 'increment' && text(key) === text(operation.key));
}

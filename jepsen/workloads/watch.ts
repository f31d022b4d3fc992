/** Writes unique values, some with a TTL, and deletes them, while watchers follow keys and prefixes. */
import type { Change, ChangeRequest } from '../checkers/key-timeline.js';
import { pollUntil } from '../shell.js';
import { Watcher, type WatcherRole } from './watcher.js';
import {
  decodeUtf8,
  encodeUtf8,
  type Actor,
  type BackgroundContext,
  type Workload,
} from './workload.js';

const prefix = 'watch/';
const keysPerSlot = 4;
const ttlMsMax = 200;
const catchUpTimeoutMs = 60_000;
/** Watchers have numbers of their own in the history, above those of the clients. */
const firstWatcherNumber = 1000;

/** Each kind of scope has a watcher that only ever resumes, and one that also starts afresh. */
const roles: readonly WatcherRole[] = [
  { scope: prefix, restartChance: 0 },
  { scope: prefix, restartChance: 0.5 },
  { scope: `${prefix}{0}/`, restartChance: 0 },
  { scope: `${prefix}{1}/`, restartChance: 0.5 },
  { scope: `${prefix}{2}/0`, restartChance: 0 },
  { scope: `${prefix}{3}/0`, restartChance: 0.5 },
];

export class WatchWorkload implements Workload {
  /** The last keys cover all slots, so that each slot can be chosen for a migration. */
  readonly keys: readonly string[];
  /** The revision of each key's last acknowledged put, or 0 after a delete. */
  private readonly revisions = new Map<string, number>();
  private readonly finished = new AbortController();
  private watchers: readonly Watcher[] = [];
  private running: Promise<unknown> | undefined;
  private nextValue = 1;

  constructor(slotCount: number) {
    this.keys = Array.from(
      { length: slotCount * keysPerSlot },
      (_, n) => `${prefix}{${n % slotCount}}/${Math.floor(n / slotCount)}`,
    );
  }

  start(context: BackgroundContext): void {
    const signal = AbortSignal.any([context.signal, this.finished.signal]);
    this.watchers = roles.map((role, n) => {
      const random = context.random.split(`watcher ${n}`);
      return new Watcher(firstWatcherNumber + n, role, { ...context, random, signal });
    });
    this.running = Promise.all(this.watchers.map((watcher) => watcher.run()));
  }

  async step(actor: Actor): Promise<void> {
    const { random } = actor;
    const key = random.pick(this.keys);
    const [value, replaces] = [this.nextValue++, this.revisions.get(key) ?? 0];
    const request = random.pick<ChangeRequest>([
      { kind: 'put', value },
      { kind: 'put', value },
      { kind: 'expiring put', value, replaces },
      replaces > 0 ? { kind: 'delete', replaces } : { kind: 'put', value },
    ]);
    const revision = await actor.record({ op: 'change', key, value: request }, () =>
      sendChange(actor, encodeUtf8(key), request),
    );
    if (typeof revision === 'number')
      this.revisions.set(key, request.kind === 'delete' ? 0 : revision);
  }

  /**
   * Reads the state until every watcher has reached it, because keys may still expire. If one
   * stays behind, the checker reports it.
   */
  async finish(actor: Actor): Promise<void> {
    await pollUntil(catchUpTimeoutMs, async () => {
      const state = await actor.record({ op: 'scan', key: prefix }, () => readState(actor));
      const revisions = new Map(state?.map(([, key, revision]) => [key, revision]));
      if (state && this.watchers.every((watcher) => watcher.hasReached(revisions, this.keys)))
        this.finished.abort();
      return this.finished.signal.aborted;
    });
    this.finished.abort();
    await this.running;
  }

  async readBack(actor: Actor, key: string): Promise<boolean> {
    const read = async (): Promise<number | null> => {
      const { kv } = await actor.kv.get({ key: encodeUtf8(key) });
      return kv ? Number(decodeUtf8(kv.value)) : null;
    };
    return (await actor.record({ op: 'read', key }, read)) !== undefined;
  }
}

/** Returns the new revision, or null if the key did not have the revision to replace. */
async function sendChange(
  { kv, random }: Actor,
  key: Uint8Array,
  request: ChangeRequest,
): Promise<number | null> {
  if (request.kind === 'delete') {
    const { existed, applied, revision } = await kv.delete({ key, ifRevision: request.replaces });
    return applied && existed ? revision : null;
  }
  const { applied, revision } = await kv.put({
    key,
    value: encodeUtf8(String(request.value)),
    ...(request.kind === 'expiring put' && {
      ttlMs: random.integer(1, ttlMsMax),
      ...(request.replaces === 0 ? { ifAbsent: true } : { ifRevision: request.replaces }),
    }),
  });
  return applied ? revision : null;
}

async function readState({ kv }: Actor): Promise<readonly Change[]> {
  const state: Change[] = [];
  for await (const { kvs = [] } of kv.range({ prefix }))
    for (const { key, revision, value } of kvs)
      state.push(['put', decodeUtf8(key), revision, Number(decodeUtf8(value))]);
  return state;
}

/**
 * One watcher of the watch workload. Like an application that crashes every few seconds, it drops
 * its client, and then either goes back to a token that it has stored or starts afresh.
 */
import { KvError, QuorateClient, type KeyWatchEvent, type Watch } from '../../src/client/index.js';
import type { Change } from '../checkers/key-timeline.js';
import type { WatchStep } from '../checkers/watch.js';
import { sleep } from '../shell.js';
import { decodeUtf8, type BackgroundContext } from './workload.js';

export interface WatcherRole {
  /** The watched key, or a prefix if it ends with a slash. */
  readonly scope: string;
  /** The probability of starting afresh. With 0, the watcher follows one thread of events for the whole run. */
  readonly restartChance: number;
}

/** The state that results from replaying the events. */
interface Replay {
  /** Holds 0 for a key that was removed. */
  readonly revisions: Map<string, number>;
  /** Says what a key without an entry means: it is absent if the replay is `complete`. */
  phase: 'partial' | 'listing' | 'complete';
}

const lifetimeMs = [500, 12_000] as const;
const stallMsMax = 3000;
const retryMs = 100;
const changesPerOperationMax = 200;

export class Watcher {
  private readonly client: number;
  private readonly role: WatcherRole;
  private readonly context: BackgroundContext;
  private replay: Replay = { revisions: new Map(), phase: 'listing' };
  private stored: { readonly resumeToken: string; readonly replay: Replay } | undefined;
  private readonly unrecordedChanges: Change[] = [];

  constructor(client: number, role: WatcherRole, context: BackgroundContext) {
    this.client = client;
    this.role = role;
    this.context = context;
  }

  /** Runs until the context's signal aborts, and records nothing that arrives afterwards. */
  async run(): Promise<void> {
    const { endpoints, random, signal } = this.context;
    while (!signal.aborted) {
      const kv = new QuorateClient({ endpoints: random.shuffled(endpoints) });
      try {
        const watch = await this.open(kv);
        if (watch === undefined) await sleep(retryMs);
        else await this.follow(watch);
      } finally {
        kv.close();
        this.recordChanges();
      }
    }
  }

  /** `revisions` holds the existing keys. */
  hasReached(revisions: ReadonlyMap<string, number>, keys: readonly string[]): boolean {
    const { phase, revisions: own } = this.replay;
    const isEqual = (key: string): boolean =>
      (own.get(key) ?? 0) === (revisions.get(key) ?? 0) || (phase === 'partial' && !own.has(key));
    return (
      phase !== 'listing' && keys.filter((key) => key.startsWith(this.role.scope)).every(isEqual)
    );
  }

  /** Resolves with undefined if the watch could not be established. */
  private async open(kv: QuorateClient): Promise<Watch<KeyWatchEvent> | undefined> {
    const { client, stored } = this;
    const { random, recorder, signal } = this.context;
    const { scope, restartChance } = this.role;
    const target = scope.endsWith('/') ? { prefix: scope } : { key: scope };
    const establish = async (start: object, step: WatchStep) => {
      const watch = kv.watch({ ...target, ...start }, { signal });
      const invocation = { client, op: 'watch', key: scope } as const;
      return (await recorder.record(invocation, () => watch.ready.then(() => step))) && watch;
    };
    // Until the watch is established, the watcher must not count as having reached any state.
    this.replay = { revisions: new Map(), phase: 'listing' };
    if (stored !== undefined && !random.chance(restartChance)) {
      const watch = await establish({ resumeToken: stored.resumeToken }, { kind: 'resume' });
      if (watch !== undefined) this.replay = structuredClone(stored.replay);
      return watch;
    }
    const from = restartChance > 0 && random.chance(0.5) ? 'now' : 'current';
    const watch = await establish({ current: from === 'current' }, { kind: 'start', from });
    if (watch !== undefined && from === 'now') this.replay.phase = 'partial';
    return watch;
  }

  private async follow(watch: Watch<KeyWatchEvent>): Promise<void> {
    const { random, signal } = this.context;
    const timer = setTimeout(() => watch.close(), random.integer(...lifetimeMs));
    let isBetweenReplies = true;
    try {
      for await (const event of watch) {
        if (signal.aborted) return;
        this.apply(event);
        isBetweenReplies = event.resumeToken !== undefined;
        if (event.resumeToken !== undefined && random.chance(0.02)) this.store(event.resumeToken);
        if (random.chance(0.001)) await sleep(random.integer(0, stallMsMax));
      }
      // This token may come from a heartbeat.
      if (isBetweenReplies && watch.resumeToken !== undefined && random.chance(0.5))
        this.store(watch.resumeToken);
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      this.recordStep({ kind: 'error', message: `${error.code}: ${error.message}` });
    } finally {
      clearTimeout(timer);
    }
  }

  private apply(event: KeyWatchEvent): void {
    switch (event.kind) {
      case 'reset':
        this.replay = { revisions: new Map(), phase: 'listing' };
        return this.recordStep({ kind: 'reset' });
      case 'synced':
        this.replay.phase = 'complete';
        return this.recordStep({ kind: 'synced' });
      default: {
        const { kind, kv } = event;
        const key = decodeUtf8(kv.key);
        this.replay.revisions.set(key, kind === 'put' ? kv.revision : 0);
        this.unrecordedChanges.push(
          kind === 'put'
            ? [kind, key, kv.revision, Number(decodeUtf8(kv.value))]
            : [kind, key, kv.revision],
        );
        if (this.unrecordedChanges.length >= changesPerOperationMax) this.recordChanges();
      }
    }
  }

  private store(resumeToken: string): void {
    this.stored = { resumeToken, replay: structuredClone(this.replay) };
    this.recordStep({ kind: 'store token' });
  }

  private recordStep(step: WatchStep): void {
    this.recordChanges();
    this.record(step);
  }

  private recordChanges(): void {
    const changes = this.unrecordedChanges.splice(0);
    if (changes.length > 0) this.record({ kind: 'events', changes });
  }

  private record(step: WatchStep): void {
    const invocation = { client: this.client, op: 'watch', key: this.role.scope } as const;
    void this.context.recorder.record(invocation, () => Promise.resolve(step));
  }
}

/**
 * Checks the watch workload. Each watcher must walk along the timeline of each of its keys
 * one change at a time, may jump ahead only after `reset`, and must end at the final state. The
 * check takes O(n log n) time for n events, and keeps one entry for each change.
 */
import { buildVerdict, type Findings } from '../../src/testing/history/findings.js';
import type { Operation, Verdict } from '../../src/testing/history/history.js';
import { describeChange, KeyTimeline, type Change } from './key-timeline.js';

/**
 * The `output` of a `watch` operation, whose `client` is the watcher and whose `key` is the watched
 * key or prefix. The operation of a `start` or `resume` lasts until the watch is established.
 */
export type WatchStep =
  | { readonly kind: 'start'; readonly from: 'now' | 'current' }
  | { readonly kind: 'events'; readonly changes: readonly Change[] }
  | { readonly kind: 'error'; readonly message: string }
  | { readonly kind: 'reset' | 'synced' | 'store token' | 'resume' };

/** The positions in a key's timeline at which a watcher can be, and what it believes about the key. */
interface Cursor {
  readonly first: number;
  readonly last: number;
  readonly belief: 'unknown' | 'absent' | 'present';
}

interface Totals {
  put: number;
  delete: number;
  expired: number;
  resets: number;
  resumptions: number;
  /** The changes that watchers did not get because of a reset. */
  skipped: number;
}

interface CheckContext {
  readonly timelines: ReadonlyMap<string, KeyTimeline>;
  readonly findings: Findings;
  readonly totals: Totals;
}

/** The `output` of the last `scan` is the final state, as one put for each existing key. */
export function checkWatch(operations: readonly Operation[]): Verdict {
  const totals: Totals = { put: 0, delete: 0, expired: 0, resets: 0, resumptions: 0, skipped: 0 };
  const verdict = buildVerdict('watch', operations, (findings) => {
    const scan = operations.findLast(({ op, status }) => op === 'scan' && status === 'ok');
    const state = (scan?.output ?? []) as readonly Change[];
    const context = { timelines: buildTimelines(operations, state, findings), findings, totals };
    const watchers = new Map<number, WatcherModel>();
    for (const operation of operations) {
      if (operation.op !== 'watch' || operation.status !== 'ok') continue;
      const watcher = watchers.get(operation.client) ?? new WatcherModel(context, operation);
      watchers.set(operation.client, watcher);
      watcher.step(operation);
    }
    if (scan === undefined) findings.addUndecided('the final state was not read');
    else for (const watcher of watchers.values()) watcher.checkFinalState(state);
    for (const name of ['put', 'delete', 'expired', 'resumptions'] as const)
      if (totals[name] === 0) findings.addUndecided(`the count of '${name}' is 0`);
    if (totals.skipped > totals.put + totals.delete + totals.expired)
      findings.addUndecided('resets skipped more changes than the watchers got');
  });
  const summary =
    `events: ${totals.put} put, ${totals.delete} delete, ${totals.expired} expired; ` +
    `${totals.resumptions} resumptions from stored tokens; ` +
    `${totals.resets} resets skipped ${totals.skipped} changes`;
  return { ...verdict, details: [...verdict.details, summary] };
}

/** The faults after which every replica still has its watch history, provided that none needs a snapshot. */
const historyPreservingFaults = new Set([
  'kill',
  'kill-all',
  'pause',
  'suspend',
  'partition',
  'loss',
  'slow',
  'slow-disk',
  'transfer',
  'migrate',
]);

export function keepsWatchHistory(faults: readonly string[]): boolean {
  return faults.every((name) => historyPreservingFaults.has(name));
}

/**
 * Checks that no watcher was reset in a run that keeps the whole history. A listing is exempt,
 * because the client starts it again if the connection breaks before its first token.
 */
export function checkNoResets(operations: readonly Operation[]): Verdict {
  return buildVerdict('watch history', operations, (findings) => {
    const listingWatchers = new Set<number>();
    for (const { op, status, client, key, output, returnNs } of operations) {
      if (op !== 'watch' || status !== 'ok') continue;
      const step = output as WatchStep;
      if (step.kind === 'start' && step.from === 'current') listingWatchers.add(client);
      else if (['start', 'resume', 'synced'].includes(step.kind)) listingWatchers.delete(client);
      else if (step.kind === 'reset' && !listingWatchers.has(client))
        findings.addAnomaly([
          `watcher ${client} of ${key} was reset at ${(returnNs / 1e9).toFixed(3)} s, although no fault loses history`,
        ]);
    }
  });
}

function buildTimelines(
  operations: readonly Operation[],
  state: readonly Change[],
  findings: Findings,
): ReadonlyMap<string, KeyTimeline> {
  const timelines = new Map<string, KeyTimeline>();
  const getTimeline = (key: string): KeyTimeline => {
    const timeline = timelines.get(key) ?? new KeyTimeline(findings);
    timelines.set(key, timeline);
    return timeline;
  };
  for (const operation of operations) {
    if (operation.op === 'change') getTimeline(operation.key).addWrite(operation);
    if (operation.op !== 'watch' || operation.status !== 'ok') continue;
    const step = operation.output as WatchStep;
    if (step.kind === 'events')
      for (const change of step.changes) getTimeline(change[1]).addChange(change);
  }
  for (const change of state) getTimeline(change[1]).addChange(change);
  for (const timeline of timelines.values()) timeline.seal();
  return timelines;
}

/** Follows one watcher through its steps. */
class WatcherModel {
  private readonly context: CheckContext;
  private readonly name: string;
  private readonly timelines: ReadonlyMap<string, KeyTimeline>;
  private cursors = new Map<string, Cursor>();
  private cursorsAtStoredToken = new Map<string, Cursor>();
  /** The keys that were listed since `current` or `reset`, until `synced`. */
  private listing: Set<string> | undefined;
  private nowNs = 0;

  constructor(context: CheckContext, { client, key: scope }: Operation) {
    this.context = context;
    this.name = `watcher ${client} of ${scope}`;
    this.timelines = new Map([...context.timelines].filter(([key]) => key.startsWith(scope)));
  }

  step({ output, callNs, returnNs }: Operation): void {
    const step = output as WatchStep;
    this.nowNs = returnNs;
    switch (step.kind) {
      case 'start':
        for (const [key, timeline] of this.timelines) {
          const first = timeline.findCertainPosition(callNs);
          const last = timeline.findPossiblePosition(returnNs);
          this.cursors.set(key, { first, last, belief: 'unknown' });
        }
        this.listing = step.from === 'current' ? new Set() : undefined;
        return;
      case 'events':
        for (const change of step.changes) this.receive(change);
        return;
      case 'error':
        return this.report(`ended instead of moving to another node: ${step.message}`);
      case 'reset':
        this.context.totals.resets++;
        this.listing = new Set();
        return;
      case 'synced':
        this.finishListing();
        return;
      case 'store token':
        this.cursorsAtStoredToken = new Map(this.cursors);
        return;
      case 'resume':
        this.context.totals.resumptions++;
        this.cursors = new Map(this.cursorsAtStoredToken);
        this.listing = undefined;
    }
  }

  checkFinalState(state: readonly Change[]): void {
    if (this.listing !== undefined) return this.report('never got `synced`');
    for (const [key, timeline] of this.timelines) {
      const { first = -1, belief = 'unknown' } = this.cursors.get(key) ?? {};
      if (belief === 'unknown') continue;
      const replayed = belief === 'present' ? timeline.getChange(first) : undefined;
      const actual = state.find((change) => change[1] === key);
      if (replayed?.[2] === actual?.[2]) continue;
      const [got, wanted] = [replayed, actual].map((put) => (put ? describeChange(put) : 'absent'));
      this.report(`ends with ${key}: ${got}, but the state is: ${wanted}`);
    }
  }

  private receive(change: Change): void {
    const [kind, key] = change;
    const [timeline, cursor] = [this.timelines.get(key), this.cursors.get(key)];
    const report = (what: string): void => this.report(`got ${describeChange(change)}, ${what}`);
    if (timeline === undefined || cursor === undefined) return report('which it does not watch');
    const position = timeline.findPosition(change);
    const belief = kind === 'put' ? 'present' : 'absent';
    if (this.listing?.has(key) === false) {
      if (position < cursor.first) this.report(`got a listing with an outdated revision of ${key}`);
      else if (cursor.belief !== 'unknown') this.context.totals.skipped += position - cursor.first;
      this.listing.add(key);
      this.cursors.set(key, { first: position, last: position, belief });
      return;
    }
    // A resumed listing also reports the changes of the keys that it has passed.
    this.context.totals[kind]++;
    const missed = timeline.getChange(position - 1);
    if (position <= cursor.first) report('which is repeated or out of order');
    else if (
      missed !== undefined &&
      (position - 1 > cursor.last ||
        (cursor.belief === 'absent' && !timeline.canBeAbsent(position - 1)))
    )
      report(`but neither ${describeChange(missed)} nor a reset`);
    else if (kind === 'expired' && cursor.first === cursor.last && cursor.belief === 'present')
      if (!timeline.hasTtl(cursor.first)) report('but the key had no TTL');
    this.cursors.set(key, { first: position, last: position, belief });
  }

  /** Checks that each key that was not listed can have been absent, no earlier than the watcher's state. */
  private finishListing(): void {
    const { listing } = this;
    if (listing === undefined) return this.report('got `synced` without a listing');
    this.listing = undefined;
    for (const [key, timeline] of this.timelines) {
      const { first: oldest = -1, belief = 'unknown' } = this.cursors.get(key) ?? {};
      if (listing.has(key)) continue;
      const last = timeline.findPossiblePosition(this.nowNs);
      let first = oldest;
      while (first <= last && !timeline.canBeAbsent(first)) first++;
      if (first > last) this.report(`got a listing without ${key}, which existed`);
      else if (belief !== 'unknown') this.context.totals.skipped += first - oldest;
      this.cursors.set(key, { first, last, belief: 'absent' });
    }
  }

  private report(what: string): void {
    const seconds = (this.nowNs / 1e9).toFixed(3);
    this.context.findings.addAnomaly([`${this.name}, at ${seconds} s, ${what}`]);
  }
}

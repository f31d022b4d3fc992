/**
 * A mirror is an in-memory copy of one lock's queue, which a watch keeps up to date. The queue has
 * one key, called a ticket, for each contender. All calls for that lock on this node share the
 * mirror. Releasing the lock wakes only the next contender, so its cost does not grow with the
 * queue.
 *
 * Invariant: the mirror may lag, but it receives tickets in the order of their revisions. So
 * if it shows a ticket as the first, all earlier ones are gone for good. That ticket holds the lock
 * if a linearizable read still finds it.
 */
import { KeyEventKind, type KeyEvent } from '../../proto/messages.js';
import { copyBytes, toMapKey } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';
import { nextTick } from '../runtime/waits.js';
import type { KeyValue, LeaseId } from '../shard/apply/command.js';
import { isPermanentHolder } from './holder-check.js';
import type { LockStore, Ticket } from './lock-store.js';
import type { Waiter } from './waiter.js';

/** A ticket takes about this much memory, in addition to the two copies of its key. */
const ticketOverheadBytes = 256;
/**
 * GetLeader calls have no ticket, so `waiters` lists them under this key, which no ticket can have.
 */
const leaderObserversKey = '';

export class QueueMirror {
  readonly prefix: Uint8Array;
  /** The tickets take about this much memory. */
  bytes = 0;
  /**
   * The mirror is synced once the watch has listed all existing tickets, which arrive in key order.
   */
  isSynced = false;
  /**
   * This promise is set while a TryLock call that has found the queue empty is acquiring the lock.
   * Other TryLock calls wait for it.
   */
  runningTryLock: Promise<unknown> | undefined;
  /** The lease of the last contender to which this node has granted the lock. It may have ended. */
  lastHolderLease: LeaseId | undefined;
  /** Maps each key to its ticket. Once the mirror is synced, the map's order is that of the queue. */
  private tickets = new Map<string, Ticket>();
  private firstTicket: Ticket | undefined;
  /** Maps each ticket's key, or `leaderObserversKey`, to the calls that wait for it to change. */
  private readonly waiters = new Map<string, Set<Waiter>>();
  /**
   * All calls of `readHolder` in one event-loop tick share this read. The field is cleared when the
   * read starts, because its result could be stale for a later call.
   */
  private scheduledHolderRead: Promise<KeyValue | undefined> | undefined;
  /** Caches the result of `checkHolder` for the holder with this revision. */
  private checked: { readonly revision: number; readonly isPermanent: boolean } | undefined;
  private readonly store: Pick<LockStore, 'readTicket' | 'findLease'>;
  private readonly clock: Clock;

  constructor(prefix: Uint8Array, store: QueueMirror['store'], clock: Clock) {
    this.prefix = prefix;
    this.store = store;
    this.clock = clock;
  }

  /**
   * Returns the ticket with the lowest revision, or undefined if the mirror is empty or not synced.
   */
  get first(): Ticket | undefined {
    return this.firstTicket;
  }

  /** Returns the first ticket if `checkHolder` has found that it has no lease. */
  get permanentHolder(): Ticket | undefined {
    const { first, checked } = this;
    return checked?.isPermanent === true && checked.revision === first?.revision
      ? first
      : undefined;
  }

  get hasWaiters(): boolean {
    return this.waiters.size > 0;
  }

  findRevision(key: Uint8Array): number | undefined {
    return this.tickets.get(toMapKey(key))?.revision;
  }

  /**
   * Wakes a waiter whenever its ticket appears, vanishes or becomes the first. A waiter without a ticket
   * is woken whenever the first ticket changes. Returns a function that removes the waiter.
   */
  addWaiter(waiter: Waiter, ticketKey: Uint8Array | undefined): () => void {
    const topic = ticketKey === undefined ? leaderObserversKey : toMapKey(ticketKey);
    const waiters = this.waiters.get(topic) ?? new Set();
    this.waiters.set(topic, waiters.add(waiter));
    return () => {
      waiters.delete(waiter);
      if (waiters.size === 0) this.waiters.delete(topic);
    };
  }

  listWaiters(): readonly Waiter[] {
    return [...this.waiters.values()].flatMap((waiters) => [...waiters]);
  }

  listTicketWaiters(ticketKey: Uint8Array): readonly Waiter[] {
    return [...(this.waiters.get(toMapKey(ticketKey)) ?? [])];
  }

  applyEvent({ kind, kv }: KeyEvent): void {
    if (kind === KeyEventKind.RESET) {
      this.isSynced = false;
      this.firstTicket = undefined;
      this.tickets.clear();
      this.bytes = 0;
    } else if (kind === KeyEventKind.SYNCED) {
      this.tickets = new Map([...this.tickets].sort(([, a], [, b]) => a.revision - b.revision));
      this.isSynced = true;
      this.updateFirstTicket();
      for (const waiter of this.listWaiters()) waiter.wake();
    } else if (kv) {
      const isTicket = kind === KeyEventKind.PUT && !kv.type;
      this.replaceTicket(kv.key, isTicket ? kv.revision : undefined);
    }
  }

  /**
   * Removes a ticket that a read or a write has found deleted, without waiting for the watch to
   * report that.
   */
  forgetTicket({ key, revision }: Ticket): void {
    if (this.findRevision(key) === revision) this.replaceTicket(key, undefined);
  }

  /**
   * Returns the ticket that holds the lock at some moment after this call, with its value. Returns
   * undefined if the mirror knows no such ticket, which does not prove that the lock is free.
   */
  readHolder(): Promise<KeyValue | undefined> {
    if (this.first === undefined) return Promise.resolve(undefined);
    return (this.scheduledHolderRead ??= this.readHolderAtEndOfTick());
  }

  /** Updates `permanentHolder`. A caller that has just read the holder passes it as `known`, which saves a read. */
  async checkHolder(known?: KeyValue): Promise<void> {
    const { first, store } = this;
    if (first === undefined || first.revision === this.checked?.revision) return;
    const holder = known ?? (await store.readTicket(first.key));
    if (holder?.revision !== first.revision) return;
    const isPermanent = await isPermanentHolder(store, this.prefix, holder);
    // A holder that does not name its lease may outlive it, so its result is cached only if it is permanent.
    if (isPermanent || holder.lease) this.checked = { revision: holder.revision, isPermanent };
  }

  private async readHolderAtEndOfTick(): Promise<KeyValue | undefined> {
    await nextTick(this.clock);
    this.scheduledHolderRead = undefined;
    for (let ticket = this.first; ticket !== undefined && this.hasWaiters; ticket = this.first) {
      const stored = await this.store.readTicket(ticket.key, { withoutValue: false });
      if (stored?.revision === ticket.revision) return stored;
      this.forgetTicket(ticket);
    }
    return undefined;
  }

  /** Removes the ticket with this key, and appends a new one if `revision` is given. */
  private replaceTicket(key: Uint8Array, revision: number | undefined): void {
    const name = toMapKey(key);
    const bytes = ticketOverheadBytes + 2 * key.length;
    if (this.tickets.delete(name)) this.bytes -= bytes;
    if (revision !== undefined) {
      this.tickets.set(name, { key: copyBytes(key), revision });
      this.bytes += bytes;
    }
    if (!this.isSynced) return;
    this.wakeWaiters(name);
    this.updateFirstTicket();
  }

  private updateFirstTicket(): void {
    const [first] = this.tickets.values();
    if (first === this.firstTicket) return;
    this.firstTicket = first;
    this.wakeWaiters(leaderObserversKey);
    if (first !== undefined) this.wakeWaiters(toMapKey(first.key));
  }

  private wakeWaiters(topic: string): void {
    for (const waiter of this.waiters.get(topic) ?? []) waiter.wake();
  }
}

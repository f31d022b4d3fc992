/**
 * Recognizes the watch events of a client's own writes. The client was either told of such a write
 * together with its reply, or does not want to be told (NOLOOP).
 *
 * Events name no author. Instead, a write reports the revision that it replaced, and the key's first
 * event above that revision is its own. The event may arrive before the reply, so a key's events are
 * held while a write of it is in flight. For example, if the write replaced revision 7, the events
 * 7, 8 and 9 are those of another client, of this one, and of another again.
 *
 * Invariant: one write hides at most one event, and only if it has caused one alone.
 */

/**
 * What a write did to one key: the revision that it replaced (0 if the key was absent), `shared` if
 * the same commit holds another job's change of the key, or `none` if nothing is known to have changed.
 */
export type OwnChange = number | 'shared' | 'none';

interface KeyWrites {
  inFlight: number;
  /** The replaced revisions of the finished writes whose events have not arrived, oldest first. */
  readonly replaced: number[];
  heldCount: number;
  /** The revision of the latest held event. */
  heldRevision: number;
}

/** Beyond this many awaited events of one key, further writes count as those of other clients. */
const awaitedPerKeyMax = 1000;
/** The same limit for the keys of all clients together. */
const keysMax = 100_000;

export class OwnWrites<Client> {
  private readonly writesByKey = new Map<string, Map<Client, KeyWrites>>();

  /**
   * Called before a write is sent. The returned function takes the write's result, and returns
   * whether an event of another client was held meanwhile.
   */
  begin(key: string, client: Client): (change: OwnChange) => boolean {
    if (this.writesByKey.size >= keysMax) return () => false;
    const byClient = this.writesByKey.get(key) ?? new Map<Client, KeyWrites>();
    const writes = byClient.get(client) ?? {
      inFlight: 0,
      replaced: [],
      heldCount: 0,
      heldRevision: 0,
    };
    this.writesByKey.set(key, byClient.set(client, writes));
    writes.inFlight++;
    return (change) => {
      if (typeof change === 'number') {
        if (writes.heldCount > 0 && writes.heldRevision > change) writes.heldCount--;
        else if (writes.replaced.length < awaitedPerKeyMax) writes.replaced.push(change);
      }
      if (--writes.inFlight > 0) return false;
      const hasForeignEvent = writes.heldCount > 0;
      writes.heldCount = 0;
      this.removeIfIdle(key, client, writes);
      return hasForeignEvent;
    };
  }

  /** Called for every event. Returns the clients that must not be told of it now, if there are any. */
  absorb(key: string, revision: number): ReadonlySet<Client> | undefined {
    const byClient = this.writesByKey.get(key);
    if (byClient === undefined) return undefined;
    const absorbing = new Set<Client>();
    for (const [client, writes] of byClient) {
      if (revision > (writes.replaced[0] ?? Infinity)) writes.replaced.shift();
      else if (writes.inFlight === 0) continue;
      else [writes.heldCount, writes.heldRevision] = [writes.heldCount + 1, revision];
      absorbing.add(client);
      this.removeIfIdle(key, client, writes);
    }
    return absorbing;
  }

  /** Forgets all writes, also those in flight, because their events may have been lost. */
  clear(): void {
    this.writesByKey.clear();
  }

  private removeIfIdle(key: string, client: Client, writes: KeyWrites): void {
    const byClient = this.writesByKey.get(key);
    if (writes.inFlight > 0 || writes.replaced.length > 0 || byClient?.get(client) !== writes)
      return;
    byClient.delete(client);
    if (byClient.size === 0) this.writesByKey.delete(key);
  }
}

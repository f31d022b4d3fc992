/**
 * A workload that detects lost, duplicated, stale or rejected operations. Each counter is
 * incremented by exactly one client.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { QuorateClient } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { bytes, text } from '../processes/support/fixture.js';

const countersPerClient = 4;
/** The pause between increments leaves CPU time for the nodes that are restarting. */
const pauseMs = 100;

export class Counting {
  readonly failures: string[] = [];
  private readonly counts = new Map<string, number>();
  private readonly running: Promise<unknown>;
  private stopped = false;

  /** Starts the workload with the given clients, keyed by name. */
  constructor(clients: Readonly<Record<string, QuorateClient>>) {
    const work = Object.entries(clients).flatMap(([name, client]) =>
      Array.from({ length: countersPerClient }, (_, n) => this.count(client, `${name}-${n}`)),
    );
    this.running = Promise.all(work);
  }

  private async count(client: QuorateClient, name: string): Promise<void> {
    const key = bytes(name);
    for (let count = 1; !this.stopped; count++) {
      try {
        const { value } = await client.increment({ key, delta: 1 });
        const { kv } = await client.get({ key });
        const seen = `${value}, ${text(kv?.value)}`;
        if (seen !== `${count}, ${count}`) this.failures.push(`${name}: ${seen} at ${count}`);
      } catch (error) {
        this.failures.push(`${name}: ${String(error)}`);
      }
      this.counts.set(name, count);
      await sleep(pauseMs);
    }
  }

  /** Waits until every counter has advanced further. */
  async goesOn(cluster: LocalCluster): Promise<void> {
    const before = new Map(this.counts);
    await cluster.waitFor('every counter goes on', 120_000, () =>
      Promise.resolve(
        this.counts.size > 0 &&
          [...this.counts].every(([name, count]) => count > (before.get(name) ?? 0) + 5),
      ),
    );
  }

  async stop(): Promise<void> {
    this.stopped = true;
    await this.running;
  }
}

/** Defines a case of the width: one load, and how to start it on each store that can run it. */
import { inspect } from 'node:util';
import type { CommitBuild } from '../../../jepsen/build-commit.js';
import { LoadRecorder, type ConnectedLoad } from '../load/load-stats.js';
import type { RespServer } from '../load/redis-benchmark.js';
import type { ComparedStore } from '../stores/compared-store.js';
import type { DefaultCluster } from '../stores/default-cluster.js';

/** The cluster of one build of Quorate, with that build's programs. */
export interface Build extends DefaultCluster {
  readonly programs: CommitBuild;
}

/** Connects to a store, and writes the data that the load needs. */
export type OpenLoad<Store> = (store: Store) => Promise<ConnectedLoad>;

export interface WidthCase {
  readonly name: string;
  /** The first case of a code path has a longer warm-up. */
  readonly codePath: string;
  /** The factor for the rounds and the warm-up of a load that needs longer than others. */
  readonly durationFactor?: number;
  readonly onQuorate: OpenLoad<Build>;
  readonly onEtcd?: OpenLoad<ComparedStore>;
  readonly onKvrocks?: OpenLoad<RespServer>;
  readonly onRedis?: OpenLoad<RespServer>;
  /** The baseline of a command-line program, which uses no store. */
  readonly onNodeJs?: OpenLoad<void>;
}

const fillsInFlight = 16;

export const pickBelow = (count: number): number => Math.floor(Math.random() * count);

export function checkReply(isRight: boolean, reply: unknown): void {
  if (!isRight) throw new Error(`wrong reply: ${inspect(reply).slice(0, 300)}`);
}

/** A load in which each client starts its next operation when the previous one has ended. */
export interface ClosedLoop<Client> {
  readonly clients: number;
  /** The number of keys that `fill` writes before the load starts. */
  readonly keys?: number;
  readonly fill?: (client: Client, n: number) => Promise<unknown>;
  /** Runs the operation with the number `n`, and checks its replies. */
  readonly operate: (client: Client, n: number) => Promise<unknown>;
}

export async function openClosedLoop<Client extends { close(): void }>(
  { clients: length, keys = 0, fill, operate }: ClosedLoop<Client>,
  connect: () => Client | Promise<Client>,
): Promise<ConnectedLoad> {
  const clients = await Promise.all(Array.from({ length }, async () => connect()));
  const close = (): void => clients.forEach((client) => client.close());
  try {
    let filled = 0;
    const fillKeys = async (client: Client): Promise<void> => {
      while (filled < keys) await fill?.(client, filled++);
    };
    // A store fills faster with several writes in flight, even if the load has only one client.
    const depth = Math.ceil(fillsInFlight / length);
    await Promise.all(
      clients.flatMap((client) => Array.from({ length: depth }, () => fillKeys(client))),
    );
  } catch (error) {
    close();
    throw error;
  }
  let count = 0;
  const loops = clients.map((client) => () => operate(client, count++));
  return { run: (seconds) => LoadRecorder.repeat(loops, seconds), close };
}

const filledStores = new WeakSet<object>();

/** Loads the keys of `--keys`, which several cases share, unless the store has them already. */
export async function loadKeysOnce(store: object, loadKeys: () => Promise<void>): Promise<void> {
  if (filledStores.has(store)) return;
  await loadKeys();
  filledStores.add(store);
}

/**
 * The client-visible state of a cluster, recorded once with a release and compared with later
 * builds.
 */
import { createHash } from 'node:crypto';
import type { SessionMessage } from '../../proto/messages.js';
import { Connections } from '../../src/client/connections.js';
import type { QuorateClient } from '../../src/client/index.js';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { rpc } from '../../src/wire/rpc.js';
import { callUnary } from '../../src/client/unary-call.js';
import type { RedisEntry } from './recorded-redis.js';

/** The recorded state. Bytes are stored as latin1 strings. */
export interface Recorded {
  /** Wall-clock time shortly before the recording ended. */
  readonly recordedMs: number;
  readonly state: ClusterState;
  /** A write whose session record was retained, so a retry returns the stored result. */
  readonly session: RecordedSession;
  /** Hash of each group's state, at an index of its log. */
  readonly hashes: readonly GroupHash[];
  /** The values that a Redis client read. Absent in 0.1.0, as are users and backups. */
  readonly redis?: readonly RedisEntry[];
  /**
   * Roles, users and auth tokens, and the token secret of `ann`, who may read and write the prefix
   * `first-`.
   */
  readonly users?: { readonly listed: unknown; readonly token: string };
  /** This is absent before 0.3.0, as are streams, numbered databases and prepared transactions. */
  readonly coordination?: RecordedCoordination;
  /**
   * This is absent before 0.4.0, as are strings in chunks, expiring hash fields, the key index, the
   * staged commit and the lock queue.
   */
  readonly level6?: RecordedLevel6;
}

export interface RecordedLevel6 {
  /** A resume token whose events only the watch history on disk still has. */
  readonly historyToken: string;
  /** What `backup run` has reported to the cluster. */
  readonly schedule: BackupSchedule;
}

interface BackupSchedule {
  readonly name: string | undefined;
  readonly takenMs: number | undefined;
  readonly intervalMs: number | undefined;
}

export interface ClusterState {
  readonly entries: readonly Entry[];
  readonly slots: readonly object[];
  readonly shards: readonly object[];
  readonly pins: readonly object[];
  readonly migrations: readonly object[];
  readonly settings: readonly { readonly name: string; readonly value: number }[];
}

interface Entry {
  readonly key: string;
  /** The value, or its digest if it is long. */
  readonly value: string;
  readonly revision: number;
  /** Expiry time, or 0 if the key does not expire. */
  readonly expiresAtMs: number;
}

export interface RecordedSession {
  readonly key: string;
  readonly clientId: string;
  readonly sequence: number;
  readonly notAfterMs: number;
  /** The counter's value after the increment. */
  readonly value: number;
  readonly revision: number;
}

export interface RecordedCoordination {
  readonly lease: { readonly key: string; readonly revision: number };
  /** The fencing token of the held lock. */
  readonly fence: number;
  /** The token of a watch, after which one more key was written. */
  readonly resumeToken: string;
}

export interface GroupHash {
  readonly group: number;
  readonly index: number;
  readonly hash: string;
}

export const latin1 = (bytes: Uint8Array): string => Buffer.from(bytes).toString('latin1');
export const bytesOf = (text: string): Buffer => Buffer.from(text, 'latin1');

/** Replaces a value of more than 64 KiB by its digest, which keeps the recordings small. */
export function abbreviate(value: string): string {
  return value.length <= 65_536 ? value : createHash('sha256').update(value).digest('hex');
}

export async function readBackupSchedule(cluster: LocalCluster): Promise<BackupSchedule> {
  const { backups } = await cluster.admin.status(cluster.node(1).clientAddress);
  return { name: backups?.name, takenMs: backups?.takenMs, intervalMs: backups?.intervalMs };
}

export async function stateOf(client: QuorateClient): Promise<ClusterState> {
  const entries: Entry[] = [];
  for await (const { kvs } of client.scan({}))
    for (const { key, value, revision = 0, expiresAtMs = 0 } of kvs ?? [])
      entries.push({ key: latin1(key), value: abbreviate(latin1(value)), revision, expiresAtMs });
  const { slots, shards, pins, migrations, settings } = await client.topology();
  return {
    entries,
    slots: slots.map(({ first, last, shardId, epoch }) => ({ first, last, shardId, epoch })),
    shards: shards.map(({ shardId, replicas, nodes }) => ({ shardId, replicas, nodes })),
    pins: pins.map(({ slot, key, prefix, hashSlot, shardId, epoch, state }) => {
      return { slot, key: latin1(key), prefix, hashSlot, shardId, epoch, state };
    }),
    migrations: migrations.map(({ migrationId, source, target, state, moved, keys }) => {
      return { migrationId, source, target, state, moved, keys };
    }),
    settings: settings.map(({ name, value }) => ({ name, value })),
  };
}

/** Increments a counter by 1, using the given session. */
export async function incrementInSession(
  endpoint: string,
  key: string,
  session: SessionMessage,
): Promise<{ readonly value: number; readonly revision: number }> {
  const connections = new Connections();
  try {
    const { value = 0, revision = 0 } = await callUnary(
      connections,
      rpc.increment,
      { key: bytesOf(key), delta: 1, session },
      { endpoint, deadline: Date.now() + 20_000 },
    );
    return { value, revision };
  } finally {
    connections.close();
  }
}

/** Makes each group hash its state at a log index. */
export async function takeHashes(
  client: QuorateClient,
  endpoint: string,
): Promise<readonly GroupHash[]> {
  const { groups } = await client.status(endpoint);
  return Promise.all(
    groups.map(async ({ groupId: group }) => {
      const { index } = await client.takeHash({ groupId: group });
      return { group, index, hash: await hashAt(client, endpoint, { group, index }) };
    }),
  );
}

/** Returns a replica's state hash at an index, waiting until it is available. */
export async function hashAt(
  client: QuorateClient,
  endpoint: string,
  { group, index }: Omit<GroupHash, 'hash'>,
): Promise<string> {
  const untilMs = Date.now() + 20_000;
  for (;;) {
    const request = { groupId: group, atIndex: index };
    const { hash, pending } = await client.replicaHash(endpoint, request);
    if (!pending) return hash;
    if (Date.now() > untilMs) throw new Error(`group ${group} has not come to index ${index}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

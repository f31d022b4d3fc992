/**
 * Implements `quorate status`, which prints the status that each node reports for itself and its
 * Raft groups.
 */
import { Command } from 'commander';
import type { GroupStatusMessage, StatusReply } from '../../../proto/messages.js';
import type { QuorateClient } from '../../client/index.js';
import { ExitCode, formatBytes, printJson, printTable } from '../output.js';
import {
  parseEndpoints,
  parseTimeoutMs,
  withClient,
  withClientFlags,
  type ClientFlags,
} from '../options.js';
import { paint } from '../terminal.js';
import { messageOf } from '../../runtime/errors.js';

export interface EndpointStatus {
  readonly endpoint: string;
  readonly reply: StatusReply | undefined;
  readonly error: string | undefined;
}

/** Fetches the status of every endpoint, and then of every other peer that they report. */
export async function fetchAllStatuses(
  client: QuorateClient,
  endpoints: readonly string[],
  timeoutMs: number,
): Promise<EndpointStatus[]> {
  const fetchStatus = async (endpoint: string): Promise<EndpointStatus> => {
    try {
      return { endpoint, reply: await client.status(endpoint, { timeoutMs }), error: undefined };
    } catch (error) {
      return {
        endpoint,
        reply: undefined,
        error: messageOf(error),
      };
    }
  };
  const first = await Promise.all(endpoints.map(fetchStatus));
  const peers = first.flatMap((status) =>
    (status.reply?.peers ?? []).map((peer) => peer.clientAddress),
  );
  const others = [...new Set(peers)].filter(
    (address) => address !== '' && !endpoints.includes(address),
  );
  return [...first, ...(await Promise.all(others.map(fetchStatus)))];
}

function formatReplicaRow(
  status: EndpointStatus,
  reply: StatusReply,
  group: GroupStatusMessage,
): string[] {
  const role = group.role === 'leader' ? paint.green('leader') : group.role;
  return [
    String(reply.nodeId),
    status.endpoint,
    group.kind === 'shard' ? `shard ${group.groupId}` : group.kind,
    group.restoring ? paint.yellow('restoring') : role,
    String(group.term),
    String(group.lastIndex),
    String(group.commitIndex),
    String(group.appliedIndex),
    group.kind === 'shard' ? String(group.keys) : '',
    formatBytes(reply.rssBytes),
  ];
}

/** Prints a table with one row for each replica on each node. */
export function printStatus(statuses: readonly EndpointStatus[]): void {
  const head = [
    'node',
    'address',
    'group',
    'role',
    'term',
    'last',
    'commit',
    'applied',
    'keys',
    'memory',
  ];
  const rows = statuses.flatMap((status) => {
    const { reply } = status;
    if (reply === undefined)
      return [['?', status.endpoint, paint.red('unreachable'), '', '', '', '', '', '', '']];
    return reply.groups.map((group) => formatReplicaRow(status, reply, group));
  });
  printTable(
    head,
    rows.sort(
      (a, b) =>
        // Numeric collation sorts shard 2 before shard 10.
        String(a[2]).localeCompare(String(b[2]), 'en', { numeric: true }) ||
        String(a[1]).localeCompare(String(b[1])),
    ),
  );
  for (const { endpoint, reply, error } of statuses) {
    if (error !== undefined) console.log(`${endpoint}: ${error}`);
    if (reply?.diskFull === true) {
      console.log(
        paint.red(
          `${endpoint}: disk nearly full (${formatBytes(reply.diskFreeBytes)} free): free space there`,
        ),
      );
    }
  }
}

/** Returns true if every node replied, no disk is full, and every reported group has a leader. */
export function isHealthy(statuses: readonly EndpointStatus[]): boolean {
  if (statuses.some((status) => status.reply === undefined || status.reply.diskFull)) return false;
  const groups = new Map<number, boolean>();
  for (const { reply } of statuses) {
    for (const group of reply?.groups ?? []) {
      groups.set(group.groupId, (groups.get(group.groupId) ?? false) || group.role === 'leader');
    }
  }
  return groups.size > 0 && [...groups.values()].every((led) => led);
}

export function statusCommand(): Command {
  return withClientFlags(new Command('status')).action((flags: ClientFlags) =>
    withClient(flags, async (client) => {
      const statuses = await fetchAllStatuses(
        client,
        parseEndpoints(flags.endpoints),
        parseTimeoutMs(flags),
      );
      if (flags.output === 'json') printJson(statuses);
      else printStatus(statuses);
      const healthy = isHealthy(statuses);
      if (flags.output === 'table') {
        const up = statuses.filter((status) => status.reply !== undefined).length;
        console.log(
          `${up} of ${statuses.length} nodes answer; ${healthy ? paint.green('healthy') : paint.red('not healthy')}`,
        );
      }
      if (!healthy) process.exitCode = ExitCode.unhealthy;
    }),
  );
}

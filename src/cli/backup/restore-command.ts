/**
 * Implements `quorate backup restore`. A backup contains no users, so on nodes with TLS the command
 * sets up permissions as `cluster init` does, before the first slot serves requests.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { KvError, type QuorateClient } from '../../client/index.js';
import { slotCount } from '../../slots/slot.js';
import { rpc } from '../../wire/rpc.js';
import {
  bootstrapPermissionsIfEmpty,
  readCertificateUser,
  type CreatedToken,
} from '../security/auth-steps.js';
import {
  readCredentials,
  parseEndpoints,
  parseInteger,
  withClient,
  type ClientFlags,
} from '../options.js';
import { formatBytes, formatCount, printJson, Unhealthy } from '../output.js';
import { startProgressBar } from '../terminal.js';
import { progressBarOptions, openRepository, summarizeBackup } from './repository-commands.js';
import { createCluster, restoreBackup } from '../../backup/restore.js';

/**
 * How long to wait until all nodes enforce permissions. Normally each node learns of the change
 * within 2 s, or has failed and is soon marked as down.
 */
const enforcementTimeoutMs = 60_000;
const pollIntervalMs = 100;
const requestTimeoutMs = 3000;

export interface RestoreFlags extends ClientFlags {
  readonly shards: string;
  readonly replicas: string;
}

export async function runRestore(
  path: string,
  name: string | undefined,
  flags: RestoreFlags,
): Promise<void> {
  const repository = await openRepository(path);
  const manifest = await repository.read(name);
  const options = {
    endpoints: parseEndpoints(flags.endpoints),
    shards: parseInteger('--shards', flags.shards, 1, 1024),
    replicas: parseInteger('--replicas', flags.replicas, 1, 7),
  };
  const { tls } = readCredentials(flags);
  const first =
    typeof tls === 'string'
      ? await withClient(flags, async (client) => {
          await createCluster(client, manifest, options);
          return bootstrapPermissionsIfEmpty(client, readCertificateUser(tls) ?? 'admin', {
            evenWithTokens: true,
          });
        })
      : undefined;
  // The token is printed immediately, because a user without a certificate needs it to continue an
  // interrupted restore.
  if (first !== undefined)
    (flags.output === 'json' ? console.error : console.log)(formatAdminTokenNotice(first));
  const authenticatedFlags = { ...flags, ...(first && { authToken: first.token }) };
  const { clusterId } = await withClient(authenticatedFlags, async (client) => {
    if (tls !== undefined) {
      if (first !== undefined || (await client.rights()).enabled)
        await waitUntilPermissionsEnforced(client);
      else console.error(permissionsOffWarning);
    }
    const bar = process.stderr.isTTY ? startProgressBar(slotCount, progressBarOptions) : undefined;
    return restoreBackup(client, repository, manifest, {
      ...options,
      onProgress: ({ slots }) => bar?.update(slots),
    }).finally(() => bar?.stop());
  });
  const { backup, keys, bytes } = summarizeBackup(manifest);
  if (flags.output === 'json')
    printJson({ backup, clusterId, keys, bytes, ...(first && { first }) });
  else
    console.log(
      `cluster '${clusterId}' has backup ${backup}: ${formatCount(keys)} keys, ${formatBytes(bytes)}`,
    );
}

const permissionsOffWarning =
  'warning: permissions are off in this cluster, so everyone who reaches a node may read and write all keys: ' +
  'start every node with --tls-mode require, create users, and run quorate auth enable';

function formatAdminTokenNotice({ user, token }: CreatedToken): string {
  return `Users need permissions (quorate auth). '${user}' may do everything; its token is shown only now:\n${token}`;
}

/**
 * Waits until every node that is not down enforces permissions. A node that does not would serve
 * restored keys to anyone.
 */
async function waitUntilPermissionsEnforced(client: QuorateClient): Promise<void> {
  const deadlineMs = performance.now() + enforcementTimeoutMs;
  const enforcing = new Set<number>();
  for (;;) {
    const { nodes } = await client.topology();
    const waiting = nodes.filter(({ state }) => state !== 'removed' && state !== 'down');
    for (const { nodeId, clientAddress } of waiting)
      if (!enforcing.has(nodeId) && (await enforcesPermissions(client, clientAddress)))
        enforcing.add(nodeId);
    const late = waiting.find(({ nodeId }) => !enforcing.has(nodeId));
    if (late === undefined) return;
    if (performance.now() > deadlineMs)
      throw new Unhealthy(
        `node ${late.nodeId} does not confirm that it enforces permissions: see quorate cluster status, then repeat ` +
          'the same command',
      );
    await sleep(pollIntervalMs);
  }
}

async function enforcesPermissions(client: QuorateClient, address: string): Promise<boolean> {
  try {
    const { document } = await client.at(
      address,
      rpc.getRights,
      {},
      { timeoutMs: requestTimeoutMs },
    );
    return (JSON.parse(document) as { readonly enabled: boolean }).enabled;
  } catch (error) {
    // The node is not listening yet, or is still fetching the permissions.
    if (error instanceof KvError) return false;
    throw error;
  }
}

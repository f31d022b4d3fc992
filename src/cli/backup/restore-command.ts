/**
 * Implements `quorate backup restore`. Before the first slot serves requests, the command enables
 * permissions on nodes with TLS, as `cluster init` does, and applies the backup's settings and users.
 */
import { restoreSettings, restoreTokens, restoreUsers } from '../../backup/configuration.js';
import type { Manifest } from '../../backup/manifest.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { slotCount } from '../../slots/slot.js';
import { rpc } from '../../wire/rpc.js';
import {
  bootstrapPermissionsIfEmpty,
  formatAdminTokenNotice,
  readCertificateUser,
} from '../security/auth-steps.js';
import {
  readCredentials,
  parseEndpoints,
  parseInteger,
  parseShardCount,
  withClient,
  type ClientFlags,
} from '../options.js';
import { formatBytes, formatCount, printJson, Unhealthy } from '../output.js';
import { startProgressBar } from '../terminal.js';
import { chooseBackup } from './choose-backup.js';
import { progressBarOptions, openRepository, summarizeBackup } from './repository-commands.js';
import { createCluster, restoreBackup } from '../../backup/restore.js';
import { processClock } from '../../runtime/clock.js';
import { pollUntil } from '../../runtime/retry.js';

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
  readonly at?: string;
  readonly withTokens?: boolean;
  readonly dataOnly?: boolean;
}

export async function runRestore(
  path: string,
  name: string | undefined,
  flags: RestoreFlags,
): Promise<void> {
  const repository = await openRepository(path);
  const { manifest, ...gap } = await chooseBackup(repository, name, flags.at);
  const options = {
    endpoints: parseEndpoints(flags.endpoints),
    shards: parseShardCount(flags.shards),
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
    } else if ((manifest.configuration?.users.length ?? 0) > 0)
      console.error(permissionsOffWarning);
    let bar: ReturnType<typeof startProgressBar> | undefined;
    return restoreBackup(client, repository, manifest, {
      ...options,
      beforeImport: async ({ shards }) => {
        if (flags.dataOnly !== true) await restoreConfiguration(client, shards, manifest, flags);
        if (process.stderr.isTTY) bar = startProgressBar(slotCount, progressBarOptions);
      },
      onProgress: ({ slots }) => bar?.update(slots),
    }).finally(() => bar?.stop());
  });
  const { backup, keys, bytes } = summarizeBackup(manifest);
  if (flags.output === 'json')
    printJson({ backup, clusterId, keys, bytes, ...gap, ...(first && { first }) });
  else
    console.log(
      `cluster '${clusterId}' has backup ${backup}: ${formatCount(keys)} keys, ${formatBytes(bytes)}`,
    );
}

async function restoreConfiguration(
  client: QuorateClient,
  shards: readonly { readonly shardId: number }[],
  { id, configuration }: Manifest,
  { withTokens = false }: RestoreFlags,
): Promise<void> {
  if (configuration === undefined) {
    console.error(`backup ${id} holds no settings, roles, users or tokens: recreate them`);
    return;
  }
  // Once a key is served, an earlier attempt has got past this step. Repeating it would undo what
  // an operator has changed since, such as the removal of a user.
  const figures = await Promise.all(shards.map(({ shardId }) => client.shardFigures({ shardId })));
  if (figures.every(({ keys }) => keys === 0)) {
    await restoreSettings(client, configuration, console.error);
    await restoreUsers(client, configuration, console.error);
  }
  if (withTokens) await restoreTokens(client, configuration, console.error);
  else if (configuration.tokens.length > 0)
    console.error(
      'tokens are not restored: create new ones, or repeat this command with --with-tokens',
    );
}

const permissionsOffWarning =
  'warning: permissions are off in this cluster, so everyone who reaches a node may read and write all keys: ' +
  'start every node with --tls-mode require, create users, and run quorate auth enable';

/**
 * Waits until every node that is not down enforces permissions. A node that does not would serve
 * restored keys to anyone.
 */
async function waitUntilPermissionsEnforced(client: QuorateClient): Promise<void> {
  const polling = { intervalMs: pollIntervalMs, timeoutMs: enforcementTimeoutMs };
  const enforcing = new Set<number>();
  let lateNode: number | undefined;
  await pollUntil(processClock, polling, async () => {
    const { nodes } = await client.topology();
    const waiting = nodes.filter(({ state }) => state !== 'removed' && state !== 'down');
    for (const { nodeId, clientAddress } of waiting)
      if (!enforcing.has(nodeId) && (await enforcesPermissions(client, clientAddress)))
        enforcing.add(nodeId);
    lateNode = waiting.find(({ nodeId }) => !enforcing.has(nodeId))?.nodeId;
    return lateNode === undefined;
  });
  if (lateNode !== undefined)
    throw new Unhealthy(
      `node ${lateNode} does not confirm that it enforces permissions: see quorate cluster status, then repeat ` +
        'the same command',
    );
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

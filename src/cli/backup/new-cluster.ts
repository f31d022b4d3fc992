/** Sets up the layout, permissions and configuration of a cluster that a restore or a standby fills. */
import {
  restoreSettings,
  restoreTokens,
  restoreUsers,
  type Configuration,
  type RestoreTarget,
} from '../../backup/format/configuration.js';
import {
  retryCall,
  withCallRetries,
  type RestoreClient,
  type RetryOptions,
} from '../../backup/restoring/call-retries.js';
import type { RestoreOptions } from '../../backup/restoring/restore.js';
import type { NodeTarget } from '../../client/admin-client.js';
import { KvError, type QuorateClient } from '../../client/index.js';
import { processClock } from '../../runtime/clock.js';
import { unavailableError } from '../../runtime/errors.js';
import { pollUntil } from '../../runtime/retry.js';
import { rpc } from '../../wire/rpc.js';
import {
  readCredentials,
  parseEndpoints,
  parseInteger,
  parseShardCount,
  withClient,
  type ClientFlags,
} from '../options.js';
import { Unhealthy } from '../output.js';
import {
  bootstrapPermissionsIfEmpty,
  bootstrapPermissionsWithoutToken,
  formatAdminTokenNotice,
  hasCertificate,
  readCertificateUser,
  type CreatedToken,
} from '../security/auth-steps.js';

/**
 * How long to wait until all nodes enforce permissions. Normally each node learns of the change
 * within 2 s, or has failed and is soon marked as down.
 */
const enforcementTimeoutMs = 60_000;
const pollIntervalMs = 100;
const requestTimeoutMs = 3000;

/** Concurrent calls tend to fail together, so the same line is printed at most once in this time. */
const repeatedLineMs = 5000;
let lastLine = { text: '', atMs: 0 };

/** The commands report on standard error that they repeat a call. */
export const reportedRetries: RetryOptions = {
  notify: (text) => {
    const atMs = processClock.monotonicMs();
    if (text === lastLine.text && atMs - lastLine.atMs < repeatedLineMs) return;
    lastLine = { text, atMs };
    console.error(text);
  },
};

export interface LayoutFlags extends ClientFlags {
  readonly shards: string;
  readonly replicas: string;
}

export interface ConfigurationFlags {
  readonly withTokens?: boolean;
  readonly dataOnly?: boolean;
}

export function parseLayout(flags: LayoutFlags): RestoreOptions {
  return {
    ...reportedRetries,
    endpoints: parseEndpoints(flags.endpoints),
    shards: parseShardCount(flags.shards),
    replicas: parseInteger('--replicas', flags.replicas, 1, 7),
  };
}

/**
 * With TLS, calls `createCluster` and enables permissions, as `cluster init` does. Returns the first
 * user's token if this call has created it. The output of a service goes to a log, so a service with
 * any certificate creates no token.
 */
export async function enablePermissions(
  flags: ClientFlags,
  createCluster: (client: QuorateClient) => Promise<unknown>,
  { isService = false } = {},
): Promise<CreatedToken | undefined> {
  const { tls } = readCredentials(flags);
  if (typeof tls !== 'string') return undefined;
  const user = readCertificateUser(tls) ?? 'admin';
  const first = await withClient(flags, async (direct) => {
    await createCluster(direct);
    // A service repeats this whole step by itself, in a loop that a signal can end.
    const client = withCallRetries(direct, isService ? { retryMsMax: 0 } : reportedRetries);
    if (!isService || !hasCertificate(tls))
      return bootstrapPermissionsIfEmpty(client, user, { evenWithTokens: true });
    await bootstrapPermissionsWithoutToken(client, user);
    return undefined;
  });
  // The token is printed immediately, because a user without a certificate needs it to continue an
  // interrupted command.
  if (first !== undefined)
    (flags.output === 'json' ? console.error : console.log)(formatAdminTokenNotice(first));
  return first;
}

/** Waits until the nodes enforce permissions, or warns if permissions are expected but off. */
export async function confirmPermissions(
  client: QuorateClient,
  flags: ClientFlags,
  configuration: Configuration | undefined,
  first?: CreatedToken,
): Promise<void> {
  const hasTls = readCredentials(flags).tls !== undefined;
  const retrying = withCallRetries(client, reportedRetries);
  if (hasTls && (first !== undefined || (await retrying.rights()).enabled))
    await waitUntilPermissionsEnforced(client);
  else if (hasTls || (configuration?.users.length ?? 0) > 0) console.error(permissionsOffWarning);
}

/**
 * Applies a saved configuration. A cluster that has served clients gets only the tokens, because its
 * operator may have changed the settings and users since.
 */
export async function applyConfiguration(
  client: RestoreClient,
  configuration: Configuration,
  { withTokens = false }: ConfigurationFlags,
  hasServed: boolean,
  retries = reportedRetries,
): Promise<void> {
  const target = withCallRetries(client, retries);
  const { notify = console.error } = retries;
  if (!hasServed) {
    await restoreSettings(target, configuration, notify);
    await restoreUsers(target, configuration, notify);
  }
  const users = hasServed ? [] : configuration.users;
  const rights: RestoreTarget['rights'] = () =>
    retryCall(() => readRightsWith(client, users), retries);
  if (withTokens) await restoreTokens({ ...target, rights }, configuration, notify);
  else if (configuration.tokens.length > 0)
    notify('tokens are not restored: create new ones, or repeat this command with --with-tokens');
}

/**
 * Reads the permissions, and throws a transient error if they lack one of the users. After a leader
 * change, a node that has not learned of the restored users may answer, and their tokens would be skipped.
 */
async function readRightsWith(
  client: RestoreClient,
  users: Configuration['users'],
): ReturnType<RestoreClient['rights']> {
  const rights = await client.rights();
  const known = new Set(rights.users.map(({ name }) => name));
  const missing = users.find(({ name }) => !known.has(name));
  if (missing === undefined) return rights;
  throw unavailableError(`the node has not learned of the restored user '${missing.name}' yet`);
}

const permissionsOffWarning =
  'warning: permissions are off in this cluster, so every client may read and write all keys, and a node with ' +
  '--insecure serves anyone who reaches it: start every node with --tls-mode require, create users, and run quorate auth enable';

/**
 * Waits until every node that is not down enforces permissions. A node that does not would serve
 * restored keys to anyone.
 */
async function waitUntilPermissionsEnforced(client: QuorateClient): Promise<void> {
  const polling = { intervalMs: pollIntervalMs, timeoutMs: enforcementTimeoutMs };
  const enforcing = new Set<number>();
  let lateNode: number | undefined;
  await pollUntil(processClock, polling, async () => {
    const topology = await withCallRetries(client, reportedRetries).topology();
    const waiting = topology.nodes.filter(({ state }) => state !== 'removed' && state !== 'down');
    for (const node of waiting)
      if (!enforcing.has(node.nodeId) && (await enforcesPermissions(client, { topology, node })))
        enforcing.add(node.nodeId);
    lateNode = waiting.find(({ nodeId }) => !enforcing.has(nodeId))?.nodeId;
    return lateNode === undefined;
  });
  if (lateNode !== undefined)
    throw new Unhealthy(
      `node ${lateNode} does not confirm that it enforces permissions: see quorate cluster status, then repeat ` +
        'the same command',
    );
}

async function enforcesPermissions(client: QuorateClient, target: NodeTarget): Promise<boolean> {
  try {
    const { document } = await client.atNode(
      target,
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

/** What several commands do with users and tokens. */
import { randomBytes, X509Certificate } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { hashToken } from '../../auth/access.js';
import { parseIdentity } from '../../auth/identity.js';
import type { QuorateClient } from '../../client/index.js';
import { isSecondaryInstance } from '../../config/instance-label.js';
import { dayMs } from '../duration.js';

const firstTokenDays = 365;
/** Rights are stored from this cluster level on. */
const levelMin = 4;

export interface MadeToken {
  readonly id: string;
  readonly user: string;
  readonly token: string;
  readonly expiresAtMs: number;
}

export interface BootstrapOptions {
  /**
   * Tokens with disabled permissions mean that an operator has disabled them, or that an earlier attempt was killed right
   * after creating its token. By default the cluster is left alone. A restore sets this option, because it is about to
   * expose existing data.
   */
  readonly evenWithTokens?: boolean;
}

/** The secret is made here, and the cluster gets only its hash. */
export async function addToken(
  client: Pick<QuorateClient, 'changeCluster'>,
  user: string,
  days: number,
): Promise<MadeToken> {
  const id = randomBytes(6).toString('hex');
  const token = `qt-${id}-${randomBytes(32).toString('hex')}`;
  const expiresAtMs = days === 0 ? 0 : Date.now() + Math.round(days * dayMs);
  const hash = hashToken(token).toString('hex');
  await client.changeCluster({ kind: 'addToken', id, user, hash, expiresAtMs });
  return { id, user, token, expiresAtMs };
}

/** Finds nodes where a token could be read on its way. Without TLS nodes cannot know one another, either. */
export async function nodesWithoutTls(
  client: Pick<QuorateClient, 'topology' | 'status'>,
): Promise<readonly number[]> {
  const { nodes } = await client.topology();
  // Instance 1 answers for its host. Right after `cluster init` the others have joined, but may not listen yet.
  const present = nodes.filter(
    ({ state, labels }) => state !== 'removed' && !isSecondaryInstance(labels),
  );
  const modes = await Promise.all(
    present.map(async ({ nodeId, clientAddress }) => {
      const { tls } = await client.status(clientAddress);
      return { nodeId, tls };
    }),
  );
  return modes.filter(({ tls }) => tls !== 'require').map(({ nodeId }) => nodeId);
}

/**
 * Makes users need rights in a cluster whose nodes all have TLS. The first user gets all of them. Returns its token;
 * undefined: the cluster has no such nodes, or had rights before.
 */
export async function startRights(
  client: Pick<QuorateClient, 'topology' | 'status' | 'rights' | 'changeCluster'>,
  user: string,
  { evenWithTokens = false }: BootstrapOptions = {},
): Promise<MadeToken | undefined> {
  const { level = 0 } = await client.topology();
  if (level < levelMin) return undefined;
  const { enabled, tokens } = await client.rights();
  if (enabled || (tokens.length > 0 && !evenWithTokens)) return undefined;
  if ((await nodesWithoutTls(client)).length > 0) return undefined;
  const role = { name: 'admin', read: [''], write: [''], backup: true, operate: true };
  await client.changeCluster({ kind: 'setRole', ...role });
  await client.changeCluster({ kind: 'setUser', name: user, roles: [role.name] });
  const token = await addToken(client, user, firstTokenDays);
  await client.changeCluster({ kind: 'enableRights', enabled: true });
  return token;
}

/**
 * The same once a cluster is created. A repetition may meet one that is in use without rights, and its clients have no
 * tokens: with keys it stays as it is.
 */
export async function startNewRights(
  client: Parameters<typeof startRights>[0] & Pick<QuorateClient, 'shardFigures'>,
  user: string,
  options: BootstrapOptions = {},
): Promise<MadeToken | undefined> {
  const { shards } = await client.topology();
  const figures = await Promise.all(shards.map(({ shardId }) => client.shardFigures({ shardId })));
  return figures.some(({ keys }) => keys > 0) ? undefined : startRights(client, user, options);
}

/** The user of a folder with a certificate; undefined: it has none, or that of a node. */
export function userOf(directory: string): string | undefined {
  const file = join(directory, 'tls.crt');
  if (!existsSync(file)) return undefined;
  const identity = parseIdentity(new X509Certificate(readFileSync(file)));
  return identity?.kind === 'user' ? identity.name : undefined;
}

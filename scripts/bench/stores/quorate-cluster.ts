/** Starts Quorate clusters for the comparison benchmarks. */
import { join } from 'node:path';
import { createCodec } from '../../../proto/definitions.js';
import type { GetRequest, PutRequest } from '../../../proto/messages.js';
import { createCa, createNodeCertificate } from '../../../src/auth/issue.js';
import { bootstrapPermissions } from '../../../src/cli/security/auth-steps.js';
import { LocalCluster, type LocalClusterOptions } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import type { ComparedStore } from './compared-store.js';

const putRequestCodec = createCodec<PutRequest>('quorate.v1.PutRequest');
const getRequestCodec = createCodec<GetRequest>('quorate.v1.GetRequest');

/**
 * Starts a cluster that serves clients with the built-in `node:http2` module instead of Quorate's
 * own HTTP/2 implementation.
 */
export function startWithNodeHttp2(directory: string): Promise<ComparedStore> {
  return startQuorate(directory, { flags: { http2: 'node' } });
}

/** Starts a cluster with TLS on all ports. */
export async function startWithTls(
  directory: string,
  options: { readonly withRights?: boolean } = {},
): Promise<ComparedStore> {
  const [ca, tls] = [join(directory, 'ca'), join(directory, 'node')];
  await createCa({ directory: ca });
  await createNodeCertificate({ ca, directory: tls });
  return startQuorate(directory, { ...options, flags: { tls } });
}

/** Starts a cluster with TLS and authorization, so requests carry an auth token. */
export function startWithAuthorization(directory: string): Promise<ComparedStore> {
  return startWithTls(directory, { withRights: true });
}

export async function startQuorate(
  directory: string,
  {
    flags,
    withRights = false,
    ...options
  }: Pick<LocalClusterOptions, 'flags' | 'program' | 'execArguments' | 'environment'> & {
    readonly withRights?: boolean;
  } = {},
): Promise<ComparedStore> {
  const cluster = await LocalCluster.start({
    ...options,
    nodes: 3,
    directory: join(directory, 'quorate'),
    basePort: 0,
    flags: { 'log-level': 'warn', ...flags },
  });
  const { tls } = flags ?? {};
  const client = new QuorateClient({
    endpoints: cluster.endpoints,
    ...(tls !== undefined && { tls }),
  });
  const leader = (await cluster.leader(1)) ?? 1;
  const made = withRights ? await bootstrapPermissions(client, 'racer') : undefined;
  const others = cluster.nodes.filter(({ node }) => node !== leader);
  return {
    name: 'Quorate',
    hasTls: tls !== undefined,
    token: made?.token,
    pids: cluster.nodes.map(({ node }) => cluster.pid(node) ?? 0),
    addresses: [cluster.node(leader), ...others].map(({ clientAddress }) => clientAddress),
    putPath: '/quorate.v1.KV/Put',
    getPath: '/quorate.v1.KV/Get',
    encodePutRequest: (key, value) => putRequestCodec.encode({ key: Buffer.from(key), value }),
    encodeGetRequest: (key) => getRequestCodec.encode({ key: Buffer.from(key) }),
    // Revisions are counted per slot, and each benchmark key is in a different slot. So the sum of
    // the keys' revisions grows by one with each put.
    countAppliedPuts: async (keys) => {
      const found = await Promise.all(keys.map((key) => client.get({ key: Buffer.from(key) })));
      return found.reduce((sum, { kv }) => sum + Number(kv?.revision ?? 0), 0);
    },
    stop: async () => {
      client.close();
      await cluster.stop();
    },
  };
}

/** A local cluster with TLS and rights: its certificates, its first user, and what to type as that user. */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../client/index.js';
import { bootstrapPermissions } from '../security/auth-steps.js';
import { host } from '../../testing/ports.js';
import { redisCommand, type LocalCluster } from '../../testing/local-cluster.js';
import { shellQuote } from '../../config/shell-quote.js';

const user = 'admin';

export interface LocalCertificates {
  /** Folder for the nodes. Its holder may do everything. */
  readonly node: string;
  /** Folder for the person who tries the cluster. */
  readonly user: string;
}

const folder = (directory: string): string => join(directory, 'certificates');

/** A cluster that had TLS once keeps it. */
export function isSecure(directory: string): boolean {
  return existsSync(folder(directory));
}

/** Makes new ones at each start, so that they never expire here. The CA stays. */
export async function makeCertificates(directory: string): Promise<LocalCertificates> {
  // Other commands need not wait for the packages that make certificates.
  const { createCa, createNode, createUser } = await import('../../auth/issue.js');
  const at = (name: string): string => join(folder(directory), name);
  const [ca, node, ofUser] = [at('ca'), at('node'), at(user)];
  if (!existsSync(ca)) await createCa({ directory: ca });
  await createNode({ directory: node, ca, hosts: ['localhost', host], force: true });
  await createUser({ directory: ofUser, ca, name: user, force: true });
  return { node, user: ofUser };
}

/** Switches rights on; returns a token of the first user. Undefined: they were on already. */
export async function enableRights(
  { endpoints }: LocalCluster,
  { node }: LocalCertificates,
): Promise<string | undefined> {
  const client = new QuorateClient({ endpoints, tls: node });
  try {
    return (await bootstrapPermissions(client, user))?.token;
  } finally {
    client.close();
  }
}

/** Commands that try the cluster from another terminal. */
export function commandsFor(
  cluster: LocalCluster,
  certificates: LocalCertificates | undefined,
): readonly string[] {
  const status = `npx quorate status -e ${cluster.endpoints.join(',')}`;
  const redis = redisCommand(cluster);
  const set = 'set greeting hello';
  if (certificates === undefined)
    return redis === undefined ? [status] : [status, `${redis} ${set}`];
  const [ca, certificate, key] = ['ca.crt', 'tls.crt', 'tls.key'].map((name) =>
    shellQuote(join(certificates.user, name)),
  );
  return [
    `export QUORATE_TLS=${shellQuote(certificates.user)}`,
    status,
    ...(redis === undefined
      ? []
      : [`${redis} --tls --cacert ${ca} --cert ${certificate} --key ${key} ${set}`]),
    `curl --cacert ${ca} https://${cluster.node(1).httpAddress}/readyz`,
  ];
}

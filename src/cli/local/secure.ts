/**
 * Sets up `quorate dev --secure`: the TLS certificates, the first user, and example commands for
 * that user.
 */
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../client/index.js';
import { bootstrapPermissions } from '../security/auth-steps.js';
import { host } from '../../testing/ports.js';
import { formatRedisCli, listEndpointSetup } from './hints.js';
import type { LocalCluster } from '../../testing/local-cluster.js';
import { shellQuote } from '../../config/shell-quote.js';

const adminUserName = 'admin';

export interface LocalCertificates {
  /** The certificate directory of the nodes. A node certificate grants all permissions. */
  readonly node: string;
  /** The certificate directory of the user `admin`. */
  readonly user: string;
}

const resolveCertificateDirectory = (directory: string): string => join(directory, 'certificates');

/** Returns whether this data directory was created with --secure, which then stays enabled. */
export function wasCreatedSecure(directory: string): boolean {
  return existsSync(resolveCertificateDirectory(directory));
}

/**
 * Issues new node and user certificates at each start, so that they never expire. The CA is reused.
 */
export async function createCertificates(directory: string): Promise<LocalCertificates> {
  // The X.509 libraries are imported lazily to keep startup fast.
  const { createCa, createNodeCertificate, createUserCertificate } =
    await import('../../auth/issue.js');
  const at = (name: string): string => join(resolveCertificateDirectory(directory), name);
  const [ca, node, ofUser] = [at('ca'), at('node'), at(adminUserName)];
  if (!existsSync(ca)) await createCa({ directory: ca });
  await createNodeCertificate({ directory: node, ca, hosts: ['localhost', host], force: true });
  await createUserCertificate({ directory: ofUser, ca, name: adminUserName, force: true });
  return { node, user: ofUser };
}

/**
 * Enables access control and returns a token for the first user, or undefined if access control was
 * already enabled.
 */
export async function enableAccessControl(
  { endpoints }: LocalCluster,
  { node }: LocalCertificates,
): Promise<string | undefined> {
  const client = new QuorateClient({ endpoints, tls: node });
  try {
    return (await bootstrapPermissions(client, adminUserName))?.token;
  } finally {
    client.close();
  }
}

/** Returns example commands to run against the cluster from another terminal. */
export function listExampleCommands(
  cluster: LocalCluster,
  certificates: LocalCertificates | undefined,
): readonly string[] {
  const setup = listEndpointSetup(cluster.nodes, process.env);
  const status = 'npx quorate cluster status';
  const redis = formatRedisCli(cluster.nodes);
  const set = 'set greeting hello';
  if (certificates === undefined)
    return [...setup, status, ...(redis === undefined ? [] : [`${redis} ${set}`])];
  const [ca, certificate, key] = ['ca.crt', 'tls.crt', 'tls.key'].map((name) =>
    shellQuote(join(certificates.user, name)),
  );
  return [
    ...setup,
    `export QUORATE_TLS=${shellQuote(certificates.user)}`,
    status,
    ...(redis === undefined
      ? []
      : [`${redis} --tls --cacert ${ca} --cert ${certificate} --key ${key} ${set}`]),
    `curl --cacert ${ca} https://${cluster.node(1).httpAddress}/readyz`,
  ];
}

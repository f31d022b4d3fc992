/** Builds the commands and addresses that `quorate dev` and the demo suggest for a local cluster. */
import type { LocalNode } from '../../testing/local-cluster.js';
import { parsePort } from '../../testing/ports.js';
import { defaultEndpoint } from '../options.js';

type Addresses = Pick<LocalNode, 'clientAddress' | 'redisAddress' | 'redisPlainAddress'>;

/**
 * Returns the shell command that points the CLI at these nodes. The list is empty if the CLI reaches
 * them anyway, so that the usual hints are as short as those of the README.
 */
export function listEndpointSetup(
  nodes: readonly Addresses[],
  environment: NodeJS.ProcessEnv,
): readonly string[] {
  const endpoints = nodes.map((node) => node.clientAddress);
  const isDefault = endpoints.includes(defaultEndpoint) && !environment['QUORATE_ENDPOINTS'];
  return isDefault ? [] : [`export QUORATE_ENDPOINTS=${endpoints.join(',')}`];
}

/** Returns a redis-cli command line for a plain port, or else for a cluster port, if one is open. */
export function formatRedisCli(nodes: readonly Addresses[]): string | undefined {
  const plain = findPlainAddress(nodes);
  if (plain !== undefined) return `redis-cli -p ${parsePort(plain)}`;
  const address = nodes.find((node) => node.redisAddress !== undefined)?.redisAddress;
  return address && `redis-cli -c -p ${parsePort(address)}`;
}

/** Returns the URL of a numbered database on a plain port, or undefined if no node has that port. */
export function formatRedisUrl(
  nodes: readonly Addresses[],
  {
    hasTls = false,
    plainDatabase,
  }: { readonly hasTls?: boolean; readonly plainDatabase?: string | undefined } = {},
): string | undefined {
  const address = findPlainAddress(nodes);
  return address && `${hasTls ? 'rediss' : 'redis'}://${address}/${Number(plainDatabase) || 1}`;
}

function findPlainAddress(nodes: readonly Addresses[]): string | undefined {
  return nodes.find((node) => node.redisPlainAddress !== undefined)?.redisPlainAddress;
}

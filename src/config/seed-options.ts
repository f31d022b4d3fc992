/** Interprets and validates the options that go with `--seeds`. */
import { formatAddress, isListenOnlyAddress, type Address } from './address.js';

export interface SeedOptions {
  /** The client addresses of the first nodes, as host:port. */
  readonly seeds: readonly string[];
  readonly bootstrap: boolean;
  readonly bootstrapShards: number | 'auto';
  readonly bootstrapReplicas?: number | undefined;
  readonly bootstrapAdmin?: string | undefined;
  readonly expectCluster?: string | undefined;
  readonly tls?: string | undefined;
  readonly tlsMode: 'prefer' | 'require';
}

export interface BootstrapOptions {
  readonly shards: number | 'auto';
  readonly replicas: number;
  /** The certificate user who gets all permissions. Without one, permissions stay off. */
  readonly admin: string | undefined;
}

/** The seeds are the first voters of the metadata group, which has at most this many. */
export const seedsMax = 7;
export const defaultReplicas = 3;

/**
 * Returns the options for bootstrapping a new cluster, or undefined if this node must not bootstrap
 * one.
 */
export function resolveBootstrapOptions(options: SeedOptions): BootstrapOptions | undefined {
  if (!options.bootstrap || options.expectCluster !== undefined) return undefined;
  return {
    shards: options.bootstrapShards,
    replicas: options.bootstrapReplicas ?? Math.min(defaultReplicas, options.seeds.length),
    admin: requiresTls(options) ? (options.bootstrapAdmin ?? 'admin') : undefined,
  };
}

/** Formats the options that must be equal on all seeds of a new cluster. */
export function formatSeedOptions(options: SeedOptions): string {
  const { seeds, expectCluster } = options;
  const bootstrap = resolveBootstrapOptions(options);
  return [
    `--seeds ${seeds.join()}`,
    expectCluster && `--expect-cluster ${expectCluster}`,
    bootstrap &&
      `--bootstrap --bootstrap-shards ${bootstrap.shards} --bootstrap-replicas ${bootstrap.replicas}`,
    bootstrap?.admin && `--bootstrap-admin ${bootstrap.admin}`,
  ]
    .filter(Boolean)
    .join(' ');
}

/** Reports each combination of options that cannot work, with the name of the option to change. */
export function validateSeedOptions(
  options: SeedOptions & {
    readonly clusterId: string;
    readonly clientAddress: Address;
    readonly peerAddress: Address;
  },
  problem: (option: keyof SeedOptions, message: string) => void,
): void {
  const { seeds, bootstrap, bootstrapReplicas = 0, clusterId, expectCluster } = options;
  if (seeds.length > seedsMax)
    problem('seeds', `must list at most ${seedsMax} nodes: the others join through them`);
  if (new Set(seeds).size < seeds.length) problem('seeds', 'names an address twice');
  // The seeds would accept such an address for good, and then fail to create the cluster with it.
  const announced = [options.clientAddress, options.peerAddress].map(formatAddress);
  const unreachable = announced.find(isListenOnlyAddress);
  if (seeds.length > 0 && unreachable !== undefined)
    problem(
      'seeds',
      `needs addresses that other nodes can reach, got ${unreachable}: set advertiseHost, and listenHost for all interfaces`,
    );
  if (expectCluster !== undefined && !expectCluster.startsWith(`${clusterId}/`))
    problem('expectCluster', `must be an identity of cluster '${clusterId}', got ${expectCluster}`);
  if (!bootstrap) return;
  if (seeds.length === 0) problem('bootstrap', 'needs seeds: list the first nodes');
  else if (bootstrapReplicas > seeds.length)
    problem('bootstrapReplicas', `must be at most the number of seeds (${seeds.length})`);
  if (options.bootstrapAdmin !== undefined && !requiresTls(options))
    problem('bootstrapAdmin', 'needs tls, with tlsMode require: users log in by certificate');
}

function requiresTls({ tls, tlsMode }: SeedOptions): boolean {
  return tls !== undefined && tlsMode === 'require';
}

/**
 * Derives each instance's options from the host's options. Instance 1 uses them unchanged, so a
 * single node can grow into several instances without moving files. The other instances join its
 * cluster with shifted ports and their own subdirectory: for example, instance 2 gets port 7404
 * instead of 7400. The functions are pure.
 */
import { join } from 'node:path';
import {
  formatAddress,
  isWildcardHost,
  portOffsetPerInstance,
  type Address,
} from '../config/address.js';
import type { Config } from '../config/config.js';
import { listListenAddresses, type ListenAddress } from '../config/exposure.js';

const portMax = 65_535;

export interface InstancePort extends ListenAddress {
  /** The number of the instance on its host, starting at 1. */
  readonly instance: number;
  /** False for the default Redis port, because a node starts even if that port is taken. */
  readonly isRequired: boolean;
}

export function instanceDirectory(dataDirectory: string, instance: number): string {
  return instance === 1 ? dataDirectory : join(dataDirectory, `instance-${instance}`);
}

export function instanceConfig(host: Config, instance: number): Config {
  if (instance === 1) return host;
  const shift = (address: Address): Address =>
    address.port === 0
      ? address
      : { ...address, port: address.port + portOffsetPerInstance * (instance - 1) };
  const { redisAddress, redisAnnounce, redisPlainAddress, redisPlainAnnounce } = host;
  const known = [host.clientAddress, ...host.initialCluster.map(({ client }) => client)];
  const members = [...new Set([...known.map(formatAddress), ...host.join, ...host.seeds])];
  return {
    ...host,
    nodeId: 0,
    initialCluster: [],
    // With seeds, an instance waits without a time limit. It is no seed itself, so it only joins.
    ...(host.seeds.length > 0 ? { seeds: members, bootstrap: false } : { join: members }),
    dataDirectory: instanceDirectory(host.dataDirectory, instance),
    clientAddress: shift(host.clientAddress),
    peerAddress: shift(host.peerAddress),
    httpAddress: shift(host.httpAddress),
    redisAddress: typeof redisAddress === 'object' ? shift(redisAddress) : redisAddress,
    redisAnnounce: redisAnnounce && shift(redisAnnounce),
    redisPlainAddress: redisPlainAddress && shift(redisPlainAddress),
    redisPlainAnnounce: redisPlainAnnounce && shift(redisPlainAnnounce),
    // Only the first instance opens the Sentinel port, because one sentinel on each host is enough.
    redisSentinelAddress: undefined,
  };
}

/** Lists the addresses that an instance listens on. */
export function listInstancePorts(host: Config, instance: number): readonly InstancePort[] {
  const config = instanceConfig(host, instance);
  return listListenAddresses(config)
    .filter(({ port }) => port > 0)
    .map((address) => ({
      ...address,
      instance,
      isRequired: address.option !== 'redisAddress' || config.redisAddress !== undefined,
    }));
}

/** Returns the configuration errors that would prevent these instances from running on one host. */
export function validateLayout(host: Config, instances: readonly number[]): readonly string[] {
  if (instances.length === 1) return [];
  const ports = instances.flatMap((instance) => listInstancePorts(host, instance));
  return [checkAnnouncedAddresses(host), checkPortConflicts(ports)].filter(
    (each) => each !== undefined,
  );
}

/**
 * Returns an error if `initialCluster` lists this node under addresses other than its own options.
 * The other instances join the cluster, and a joining node announces exactly the addresses in its
 * options.
 */
function checkAnnouncedAddresses(host: Config): string | undefined {
  const member = host.initialCluster.find(({ node }) => node === host.nodeId);
  if (member === undefined) return undefined;
  const listed = [member.peer, member.client].map(formatAddress).join('/');
  const own = [host.peerAddress, host.clientAddress].map(formatAddress).join('/');
  if (listed === own) return undefined;
  return (
    `instances: initialCluster has this node at ${listed}, but peerAddress and clientAddress are ${own}: ` +
    'make them equal, and use listenHost to listen on other interfaces'
  );
}

function checkPortConflicts(ports: readonly InstancePort[]): string | undefined {
  const name = ({ option, instance }: InstancePort): string => `${option} of instance ${instance}`;
  const rule = `each instance adds ${portOffsetPerInstance} to every port`;
  for (const [at, own] of ports.entries()) {
    if (own.port > portMax)
      return `instances: ${name(own)} would have port ${own.port}, as ${rule}: choose a lower port`;
    const other = ports.slice(0, at).find((each) => addressesConflict(each, own));
    if (other !== undefined)
      return (
        `instances: ${name(own)} and ${name(other)} would share port ${own.port}, as ${rule}: ` +
        'use ports like 7400 (client), 7401 (peer) and 7402 (HTTP), or ports further apart'
      );
  }
  return undefined;
}

function addressesConflict(a: Address, b: Address): boolean {
  if (a.port !== b.port) return false;
  return a.host === b.host || isWildcardHost(a.host) || isWildcardHost(b.host);
}

/**
 * Decides whether a node may run with the ports that other machines can reach.
 *
 * Invariant: without `--insecure`, no port serves another machine that has no credentials. A node that would
 * accept plaintext there does not start. One that requires TLS asks for a certificate until access control
 * is on (`auth/access.ts`).
 */
import {
  formatAddress,
  isLoopbackHost,
  redisPortOffset,
  resolveHttpListenAddress,
  type Address,
} from './address.js';
import { ConfigInvalid, type Config } from './config.js';

export interface ListenAddress extends Address {
  /** The name of the option that sets this address. */
  readonly option: keyof Config;
}

/** The first cluster level whose clients cannot rely on being served without credentials. */
const closedByDefaultLevel = 9;

/** Lists all addresses that a node listens on. */
export function listListenAddresses(config: Config): readonly ListenAddress[] {
  const { clientAddress, listenHost } = config;
  const { redisAddress = { ...clientAddress, port: clientAddress.port - redisPortOffset } } =
    config;
  const bind = ({ host, port }: Address): Address => ({ host: listenHost || host, port });
  const addresses = [
    ['clientAddress', bind(clientAddress)],
    ['peerAddress', bind(config.peerAddress)],
    ['httpAddress', resolveHttpListenAddress(config)],
    ['redisAddress', redisAddress === 'off' ? undefined : bind(redisAddress)],
    ['redisPlainAddress', config.redisPlainAddress],
    ['redisSentinelAddress', config.redisSentinelAddress],
  ] as const;
  return addresses.flatMap(([option, address]) => (address ? [{ option, ...address }] : []));
}

/** Lists the addresses that other machines may reach. A host name counts, because its address can change. */
export function listExposedAddresses(config: Config): readonly ListenAddress[] {
  return listListenAddresses(config).filter(({ host }) => !isLoopbackHost(host));
}

/** Throws ConfigInvalid if the node would accept plaintext from other machines without `--insecure`. */
export function refuseExposedPlaintext(config: Config): void {
  if (config.insecure || (config.tls !== undefined && config.tlsMode === 'require')) return;
  const exposed = listExposedAddresses(config).map(formatAddress);
  if (exposed.length === 0) return;
  const remedy = config.tls === undefined ? 'add --tls DIR' : 'remove --tls-mode prefer';
  throw new ConfigInvalid([
    `insecure: is not set, but other machines could read and change everything without TLS, through ` +
      `${exposed.join(', ')}: ${remedy}, listen only on 127.0.0.1, or accept that with ` +
      'QUORATE_INSECURE=true (--insecure). To upgrade a running cluster, set that variable',
  ]);
}

/**
 * Returns the error that stops a node whose cluster may still have clients without credentials. Each upgraded
 * node would turn them away, so a rolling upgrade must halt at the first one, while the others still serve.
 */
export function findUpgradeRefusal(
  config: Config,
  cluster: { readonly level: number; readonly hasAccessControl: boolean },
): ConfigInvalid | undefined {
  if (config.insecure || cluster.hasAccessControl || cluster.level >= closedByDefaultLevel)
    return undefined;
  if (listExposedAddresses(config).length === 0) return undefined;
  return new ConfigInvalid([
    `insecure: is not set, but this cluster of level ${cluster.level} has no access control, and this node ` +
      'would refuse its clients on other machines unless they have a certificate: set QUORATE_INSECURE=true ' +
      'on every node. Remove it after `quorate auth enable`, or after `quorate cluster upgrade` if all ' +
      'clients have certificates',
  ]);
}

/** Parses and formats network addresses of the form host:port. */
import { isIPv4, isIPv6, type Socket } from 'node:net';

export interface Address {
  readonly host: string;
  /** The port, from 0 to 65535. Port 0 asks the operating system for a free port. */
  readonly port: number;
}

/** The default Redis port is the client port minus this offset, for example 7379 for 7400. */
export const redisPortOffset = 21;

/**
 * The port offset between consecutive instances. By default the client, peer and HTTP ports are
 * consecutive and the Redis port is 21 lower. These four differ modulo 4, so the ports of different
 * instances never collide.
 */
export const portOffsetPerInstance = 4;

/**
 * The ports of addresses that are given without one. `redisPlain`, for Redis clients without
 * cluster mode, is the usual port of Redis.
 */
export const defaultPorts = {
  client: 7400,
  peer: 7401,
  http: 7402,
  redis: 7400 - redisPortOffset,
  redisPlain: 6379,
  redisSentinel: 26379,
} as const;

/**
 * Parses "127.0.0.1:7400", "node-1:7400" or "[::1]:7400". With `defaultPort` the port may be left
 * out, but an IPv6 address still needs brackets, because "::1:7400" would be ambiguous. Returns
 * undefined for any other form.
 */
export function parseAddress(text: string, defaultPort?: number): Address | undefined {
  const match = /^(?:\[([0-9a-fA-F:.]+)\]|([^:[\]\s]+))(?::(\d{1,5}))?$/.exec(text);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3] ?? defaultPort);
  if (host === undefined || !(port <= 65_535)) return undefined;
  // A number alone is a port without a host, and the other characters belong to a list or a URL.
  if (match?.[3] === undefined && /^\d+$|[,/=@]/.test(host)) return undefined;
  return { host, port };
}

/** Parses a host without a port: a name, or an IP address with or without brackets. */
export function parseHost(text: string): string | undefined {
  if (isIPv6(text)) return parseAddress(`[${text}]:0`)?.host;
  return parseAddress(text) === undefined ? parseAddress(text, 0)?.host : undefined;
}

/** Returns true if host:port can be listened on but not connected to: a wildcard host, or port 0. */
export function isListenOnlyAddress(address: string): boolean {
  return /^(0+(\.0+){0,3}|\[[0:]*\]):|:0$/.test(address);
}

/** Returns true for the addresses that stand for all interfaces of a machine. */
export function isWildcardHost(host: string): boolean {
  return host === '0.0.0.0' || host === '::';
}

/** Returns true for `localhost`, and for the IP addresses that only the own machine can reach. */
export function isLoopbackHost(host: string): boolean {
  return host === 'localhost' || host === '::1' || (isIPv4(host) && host.startsWith('127.'));
}

/**
 * Returns the options for `listen` of a server. The host "::" stands for all interfaces, and is left
 * out. Node.js then accepts both IPv6 and IPv4, or only IPv4 if the kernel has no IPv6.
 */
export function toListenOptions({ host, port }: Address): { host?: string; port: number } {
  return host === '::' ? { port } : { host, port };
}

/**
 * Returns the IP address of one end of a connection. A socket that listens on all interfaces reports
 * an IPv4 address as "::ffff:10.0.0.1", for which this returns "10.0.0.1".
 */
export function readSocketHost(
  socket: Pick<Socket, 'remoteAddress' | 'localAddress'>,
  end: 'remote' | 'local' = 'remote',
): string | undefined {
  return socket[`${end}Address`]?.replace(/^::ffff:(?=\d+\.)/, '');
}

/** Returns a client address as host:port, adding the default port, or undefined if it is malformed. */
export function completeClientAddress(text: string): string | undefined {
  const address = parseAddress(text, defaultPorts.client);
  return address && formatAddress(address);
}

export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * Returns the address on which the HTTP port listens. It obeys --listen-host only if it is on the
 * advertised host, so that an HTTP port on loopback stays private.
 */
export function resolveHttpListenAddress(options: {
  readonly httpAddress: Address;
  readonly advertiseHost?: string | undefined;
  readonly listenHost: string;
}): Address {
  const { httpAddress, advertiseHost, listenHost } = options;
  const obeys = listenHost !== '' && httpAddress.host === advertiseHost;
  return obeys ? { ...httpAddress, host: listenHost } : httpAddress;
}

/**
 * Returns the address that Redis Sentinel clients are given for a plain port. A wildcard host is
 * replaced by the host of the node's advertised client address, which follows --advertise-host.
 */
export function resolvePlainAnnounceAddress(
  listenAddress: Address,
  announce: Address | undefined,
  clientAddress: string,
): Address {
  if (announce !== undefined) return announce;
  const client = isWildcardHost(listenAddress.host) ? parseAddress(clientAddress) : undefined;
  return { host: (client ?? listenAddress).host, port: listenAddress.port };
}

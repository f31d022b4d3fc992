/** Parses and formats network addresses of the form host:port. */

export interface Address {
  readonly host: string;
  /** The port, from 0 to 65535. Port 0 asks the operating system for a free port. */
  readonly port: number;
}

/** The default Redis port is the client port minus this offset, for example 7379 for 7400. */
export const redisPortOffset = 21;

/** Parses "127.0.0.1:7400", "node-1:7400" or "[::1]:7400". Returns undefined for any other form. */
export function parseAddress(text: string): Address | undefined {
  const match = /^(?:\[([0-9a-fA-F:.]+)\]|([^:[\]\s]+)):(\d{1,5})$/.exec(text);
  const host = match?.[1] ?? match?.[2];
  const port = Number(match?.[3]);
  if (host === undefined || !(port <= 65_535)) return undefined;
  return { host, port };
}

export function formatAddress({ host, port }: Address): string {
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`;
}

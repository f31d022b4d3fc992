/**
 * Gives a process the network view of a container, without privileges: names resolve through a
 * file that a test maintains, and `0.0.0.0` and `127.0.0.1` mean the process's own loopback
 * address. Nodes load this module with `--import`, so their options need no change.
 */
import dns, { type LookupOptions } from 'node:dns';
import fs, { readFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { isIP, Socket } from 'node:net';
import { callbackify } from 'node:util';
import { confineListeners } from './private-listeners.js';

/** Resolves names only through `hostsFile`, a JSON map of names to addresses. Returns the undo. */
export function resolveThrough(hostsFile: string, ownAddress = '127.0.0.1'): () => void {
  const original = { lookup: dns.lookup, promised: dns.promises.lookup, read: readFileSync };
  const resolve = (name: string): string => {
    if (['::', '0.0.0.0', '127.0.0.1', 'localhost'].includes(name)) return ownAddress;
    if (isIP(name) !== 0) return name;
    const address = (JSON.parse(readFileSync(hostsFile, 'utf8')) as Record<string, string>)[name];
    if (address !== undefined) return address;
    throw Object.assign(new Error(`getaddrinfo ENOTFOUND ${name}`), { code: 'ENOTFOUND' });
  };
  const lookup = (name: string, ...rest: unknown[]): void => {
    callbackify(async () => resolve(name))((error, address) => {
      if (error === null) Reflect.apply(original.lookup, dns, [address, ...rest]);
      else (rest.at(-1) as (error: Error) => void)(error);
    });
  };
  const promised = async (name: string, options: LookupOptions = {}): Promise<unknown> =>
    original.promised(resolve(name), options);
  // Without these two files, Quorate's resolver passes every name to `dns.promises.lookup`.
  const read = (path: unknown, ...rest: unknown[]): unknown => {
    if (path !== '/etc/hosts' && path !== '/etc/resolv.conf')
      return Reflect.apply(original.read, fs, [path, ...rest]);
    throw Object.assign(new Error(`ENOENT: no such file, open '${path}'`), { code: 'ENOENT' });
  };
  const install = (functions: Record<keyof typeof original, unknown>): void => {
    Object.assign(fs, { readFileSync: functions.read });
    Object.assign(dns, { lookup: functions.lookup });
    Object.assign(dns.promises, { lookup: functions.promised });
    syncBuiltinESMExports();
  };
  install({ lookup, promised, read });
  return () => {
    install(original);
  };
}

/** A connection to an IP address involves no lookup, so it needs a redirection of its own. */
function redirectLoopback(ownAddress: string): void {
  const { connect } = Socket.prototype;
  Socket.prototype.connect = function (this: Socket, ...args: unknown[]): Socket {
    const [options] = args.flat() as [{ host?: string }];
    if (options.host === '127.0.0.1') options.host = ownAddress;
    return Reflect.apply(connect, this, args) as Socket;
  };
}

const { TEST_HOSTS_FILE: hostsFile, TEST_OWN_ADDRESS: ownAddress } = process.env;
if (hostsFile !== undefined && ownAddress !== undefined) {
  resolveThrough(hostsFile, ownAddress);
  redirectLoopback(ownAddress);
  confineListeners(ownAddress);
}

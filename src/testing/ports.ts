/**
 * Allocates free loopback ports for local clusters. Several processes can allocate at the same time
 * without collisions.
 */
import { createSocket } from 'node:dgram';
import { randomInt } from 'node:crypto';
import { createServer } from 'node:net';

export const host = '127.0.0.1';
/** `fetch` and browsers refuse to connect to some ports, of which 10080 is the highest. */
export const portMin = 10_100;
/** The range lies below the ephemeral ports that the kernel assigns to outgoing connections. */
export const portMax = 32_000;
const portSearchAttemptsMax = 1000;

/** Returns free ports, and reserves them against other processes that use this allocator. */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  while (ports.length < count) ports.push(await freePortBlock([0]));
  return ports;
}

/** Finds a multiple of `step` such that the ports at these offsets from it are free, and claims them all. */
export async function freePortBlock(offsets: readonly number[], step = 1): Promise<number> {
  for (let tries = 0; tries < portSearchAttemptsMax; tries++) {
    const base = step * randomInt(Math.ceil(portMin / step), Math.floor(portMax / step));
    if (await claimPorts(offsets.map((offset) => base + offset))) return base;
  }
  throw new Error(
    `no free port between ${portMin} and ${portMax} after ${portSearchAttemptsMax} tries`,
  );
}

/** Claims the ports if all are free. Returns false if one is in use, or another process has claimed it. */
export async function claimPorts(ports: readonly number[]): Promise<boolean> {
  for (const port of ports) if (!(await isPortFree(port))) return false;
  for (const port of ports) if (!(await claimPort(port))) return false;
  return true;
}

/** Returns whether a TCP listener can bind this loopback port now. */
export async function isPortFree(port: number): Promise<boolean> {
  const server = createServer();
  return new Promise((resolve) => {
    server.once('error', () => {
      resolve(false);
    });
    server.listen(port, host, () => {
      server.close(() => {
        resolve(true);
      });
    });
  });
}

/**
 * Reserves a port until this process exits, or returns false if it is already reserved. The lock is
 * the UDP port with the same number: nodes listen only on TCP, and the kernel releases the lock
 * however the process ends.
 */
export async function claimPort(port: number): Promise<boolean> {
  const lockSocket = createSocket('udp4');
  return new Promise((resolve) => {
    lockSocket.once('error', () => {
      lockSocket.close();
      resolve(false);
    });
    lockSocket.bind(port, host, () => {
      lockSocket.unref();
      resolve(true);
    });
  });
}

/** Returns the port of an address of the form host:port. */
export function parsePort(address: string): number {
  return Number(address.split(':').at(-1));
}

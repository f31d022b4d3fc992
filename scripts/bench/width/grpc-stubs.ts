/** Gives the gRPC APIs of Quorate and etcd one interface. Each stub has a connection of its own. */
import { randomInt, randomUUID } from 'node:crypto';
import type { RpcMethod } from '../../../proto/rpc-method.js';
import { rpc } from '../../../src/wire/rpc.js';
import { etcdMethods } from '../coordination/etcd-methods.js';
import { GrpcConnection } from '../coordination/grpc-connection.js';
import { leaseTtlSeconds } from '../coordination/locks.js';
import { checkReply } from './width-case.js';

export interface Stub {
  put(key: string, value: Buffer): Promise<unknown>;
  get(key: string): Promise<Uint8Array | undefined>;
  /** Writes `value` again in a transaction that compares the key with it, and returns whether it matched. */
  compareAndPut(key: string, value: Buffer): Promise<boolean>;
  /** Reads the keys and values with a prefix, and returns their number. */
  list(prefix: string, order: 'sorted' | 'any'): Promise<number>;
  lockAndUnlock(name: string): Promise<void>;
  close(): void;
}

/** This is `VALUE` in etcd's enumeration `CompareTarget`. */
const etcdValueTarget = 3;

function countStreamed<Request extends object>(
  connection: GrpcConnection,
  method: RpcMethod<Request, { readonly kvs?: readonly object[] | undefined }>,
  request: Request,
): Promise<number> {
  return new Promise((resolve, reject) => {
    let count = 0;
    connection.open(method, request, {
      onReply: ({ kvs = [] }) => (count += kvs.length),
      onEnd: (error) => (error === undefined ? resolve(count) : reject(error)),
    });
  });
}

export function connectToQuorate(address: string): Stub {
  const connection = new GrpcConnection(address);
  return {
    put: async (key, value) => {
      const reply = await connection.call(rpc.put, { key: Buffer.from(key), value });
      checkReply(reply.applied === true, reply);
    },
    get: async (key) => (await connection.call(rpc.get, { key: Buffer.from(key) })).kv?.value,
    compareAndPut: async (name, value) => {
      const pair = { key: Buffer.from(name), value };
      const request = { compare: [pair], then: [{ put: pair }] };
      return (await connection.call(rpc.txn, request)).succeeded === true;
    },
    list: (prefix, order) =>
      order === 'sorted'
        ? countStreamed(connection, rpc.range, { prefix: Buffer.from(prefix) })
        : countStreamed(connection, rpc.scan, { prefix: Buffer.from(prefix) }),
    lockAndUnlock: async (name) => {
      const request = { name, id: randomUUID(), ttlMs: leaseTtlSeconds * 1000 };
      await connection.call(rpc.lock, request);
      await connection.call(rpc.unlock, request);
    },
    close: () => connection.close(),
  };
}

export function connectToEtcd(address: string): Stub {
  const connection = new GrpcConnection(address);
  const lease = randomInt(1, 2 ** 47);
  let grant: Promise<unknown> | undefined;
  return {
    put: (key, value) => connection.call(etcdMethods.put, { key: Buffer.from(key), value }),
    get: async (key) =>
      (await connection.call(etcdMethods.range, { key: Buffer.from(key) })).kvs[0]?.value,
    compareAndPut: async (name, value) => {
      const pair = { key: Buffer.from(name), value };
      const request = { compare: [{ ...pair, target: etcdValueTarget }], success: [{ put: pair }] };
      return (await connection.call(etcdMethods.txn, request)).succeeded;
    },
    list: (prefix) =>
      countStreamed(connection, etcdMethods.range, {
        key: Buffer.from(prefix),
        end: Buffer.from(`${prefix}~`),
      }),
    // etcd's clients keep one lease for all their locks.
    lockAndUnlock: async (name) => {
      await (grant ??= connection.call(etcdMethods.grant, { ttl: leaseTtlSeconds, id: lease }));
      const { key } = await connection.call(etcdMethods.lock, { name: Buffer.from(name), lease });
      await connection.call(etcdMethods.unlock, { key });
    },
    close: () => connection.close(),
  };
}

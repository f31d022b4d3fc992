/** Opens watchers on Quorate or etcd. Each is a gRPC stream of its own in both stores. */
import type { ClientHttp2Stream } from 'node:http2';
import { rpc } from '../../../src/wire/rpc.js';
import { etcdMethods } from './etcd-methods.js';
import type { GrpcConnection } from './grpc-connection.js';

export interface WatchHandlers {
  /** The first reply shows that the watch is established. */
  onReply(reply: { readonly events?: readonly object[] }): void;
  onEnd(error: Error | undefined): void;
}

export interface WatchApi {
  put(connection: GrpcConnection, key: Uint8Array, value: Uint8Array): Promise<unknown>;
  watch(connection: GrpcConnection, key: Uint8Array, handlers: WatchHandlers): ClientHttp2Stream;
}

export const quorateWatchApi: WatchApi = {
  put: (connection, key, value) => connection.call(rpc.put, { key, value }),
  watch: (connection, key, handlers) => connection.open(rpc.watch, { key }, handlers),
};

export const etcdWatchApi: WatchApi = {
  put: (connection, key, value) => connection.call(etcdMethods.put, { key, value }),
  watch: (connection, key, handlers) =>
    connection.open(etcdMethods.watch, { create: { key } }, handlers),
};

const watchersPerConnection = 100;

/** Opens `count` watchers, and resolves when all are established. `onFailure` hears of any that ends. */
export async function openWatchers(options: {
  readonly count: number;
  readonly connect: () => GrpcConnection;
  readonly watch: (connection: GrpcConnection, n: number, handlers: WatchHandlers) => unknown;
  readonly onEvent: () => void;
  readonly onFailure: (error: Error) => void;
}): Promise<void> {
  const { count, connect, watch, onEvent, onFailure } = options;
  for (let first = 0; first < count; first += watchersPerConnection) {
    const connection = connect();
    const open = (_: unknown, n: number): Promise<void> =>
      new Promise((resolve, reject) => {
        watch(connection, first + n, {
          onReply: ({ events = [] }) => {
            resolve();
            events.forEach(onEvent);
          },
          onEnd: (error = new Error('a watch has ended')) => {
            reject(error);
            onFailure(error);
          },
        });
      });
    await Promise.all(Array.from({ length: Math.min(watchersPerConnection, count - first) }, open));
  }
}

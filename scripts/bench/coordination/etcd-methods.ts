/** The methods of etcd's gRPC API that these benchmarks call, with only the fields that they use. */
import { protobuf } from '../../../proto/embedded.js';
import type { Codec, RpcMethod } from '../../../proto/rpc-method.js';

const { root } = protobuf.parse(`
  syntax = "proto3";
  message Empty {}
  message Key { bytes key = 1; }
  message Put { bytes key = 1; bytes value = 2; }
  message RangeRequest { bytes key = 1; bytes end = 2; int64 limit = 3; }
  message Value { bytes value = 5; }
  message RangeReply { repeated Value kvs = 2; }
  message Compare { int32 target = 2; bytes key = 3; bytes value = 7; }
  message Operation { Put put = 2; }
  message TxnRequest { repeated Compare compare = 1; repeated Operation success = 2; }
  message TxnReply { bool succeeded = 2; }
  message WatchRequest { Key create = 1; }
  message WatchReply { repeated Empty events = 11; }
  message Lease { int64 ttl = 1; int64 id = 2; }
  message LockRequest { bytes name = 1; int64 lease = 2; }
  message LockReply { bytes key = 2; }
`);

function createCodec<T extends object>(name: string): Codec<T> {
  const type = root.lookupType(name);
  return {
    encode: (message) => type.encode(message).finish(),
    decode: (bytes) => type.decode(bytes) as unknown as T,
  };
}

const defineMethod = <Q extends object, R extends object = object>(
  path: string,
  request: string,
  reply = 'Empty',
): RpcMethod<Q, R> => ({ path, request: createCodec(request), reply: createCodec(reply) });

interface Key {
  readonly key: Uint8Array;
}

export const etcdMethods = {
  put: defineMethod<Key & { value: Uint8Array }>('/etcdserverpb.KV/Put', 'Put'),
  range: defineMethod<
    Key & { end?: Uint8Array; limit?: number },
    { kvs: readonly { value: Uint8Array }[] }
  >('/etcdserverpb.KV/Range', 'RangeRequest', 'RangeReply'),
  txn: defineMethod<{ compare: object[]; success: object[] }, { succeeded: boolean }>(
    '/etcdserverpb.KV/Txn',
    'TxnRequest',
    'TxnReply',
  ),
  watch: defineMethod<{ create: Key }, { events: readonly object[] }>(
    '/etcdserverpb.Watch/Watch',
    'WatchRequest',
    'WatchReply',
  ),
  grant: defineMethod<{ ttl: number; id: number }>('/etcdserverpb.Lease/LeaseGrant', 'Lease'),
  lock: defineMethod<{ name: Uint8Array; lease: number }, Key>(
    '/v3lockpb.Lock/Lock',
    'LockRequest',
    'LockReply',
  ),
  unlock: defineMethod<Key>('/v3lockpb.Lock/Unlock', 'Key'),
};

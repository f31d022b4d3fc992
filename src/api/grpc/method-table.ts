/**
 * The table of the RPCs that the gRPC port serves, by path. Each has one handler, which takes and
 * returns encoded messages and knows no server. Health and reflection are not in the table, because
 * they are services of grpc-js itself.
 */
import type { RpcMethod } from '../../../proto/definitions.js';
import type { AccessControl } from '../../auth/access.js';
import { defaultRequestBytesMax, type ApiLimits } from '../../config/limits.js';
import type { UnaryMethod, UnaryMethods } from '../../router/calls/unary.js';
import type { Call } from '../../shard/base/call.js';
import { decodeRequest } from '../../wire/decode-request.js';
import { rpc, rpcsByPath, type RpcOptions } from '../../wire/rpc.js';
import { toKvError } from '../../wire/status.js';
import { unrepeatableCallError } from './retried-call.js';
import { createPageHandler, createPipelineHandler, createWatchHandler } from './stream-handlers.js';
import {
  getMessageBytesMax,
  scanUnreadMsMax,
  unreadMsMax,
  type StreamMethods,
} from './stream-methods.js';
import type { StreamingCall } from './streaming-call.js';

export type ServerKind = 'lean' | 'grpc-js';

interface Row {
  /** The server of this RPC in the default configuration. In the other, grpc-js serves them all. */
  readonly servedBy: ServerKind;
  /** The size limit of one request message, after decompression. */
  readonly messageBytesMax: number;
}

/** A unary RPC that runs as a `UnaryCall`, with a default deadline and a share of the memory. */
export interface UnaryRow extends Row {
  readonly kind: 'unary';
  readonly handle: UnaryMethod;
}

/** A unary RPC that has no default deadline, and that an overloaded node still answers. */
export interface AdminRow extends Row {
  readonly kind: 'admin';
  readonly servedBy: 'grpc-js';
  handle(
    request: Uint8Array,
    caller: Pick<Call, 'access' | 'forwarded' | 'previousAttempts'>,
  ): Promise<Uint8Array>;
}

export interface ServerStreamRow extends Row {
  readonly kind: 'serverStream';
  handle(request: Uint8Array, call: StreamingCall): Promise<void>;
}

export interface BidiRow extends Row {
  readonly kind: 'bidi';
  handle(requests: AsyncIterable<Uint8Array>, call: StreamingCall): Promise<void>;
}

export type StreamRow = ServerStreamRow | BidiRow;
export type MethodRow = UnaryRow | AdminRow | StreamRow;
export type MethodTable = ReadonlyMap<string, MethodRow>;

/**
 * The handlers of the Admin and Backup services, by method name. Each takes a decoded request and
 * resolves to the reply, or rejects with KvError.
 */
export type AdminMethods = Readonly<
  Record<string, (request: object, forwarded: boolean, access?: Call['access']) => Promise<object>>
>;

export interface MethodTableOptions {
  readonly limits: ApiLimits;
  readonly unaryMethods: UnaryMethods;
  readonly streamMethods: StreamMethods;
  readonly adminMethods: AdminMethods;
  readonly accessControl?: Pick<AccessControl, 'isEnabled'>;
  /**
   * An audit hook, called before each cluster change while permissions are enabled. `user` is
   * undefined if the caller is a node.
   */
  readonly onChange?: (user: string | undefined, call: string, request: object) => void;
}

export function createMethodTable(options: MethodTableOptions): MethodTable {
  const { requestBytesMax, stepBytesMax } = options.limits;
  const table = new Map<string, MethodRow>([...listStreamRows(options), ...listAdminRows(options)]);
  for (const [path, handle] of options.unaryMethods) {
    const messageBytesMax = findUnaryBytesMax(path, options.limits);
    table.set(path, { kind: 'unary', servedBy: 'lean', messageBytesMax, handle });
  }
  // These two admin RPCs carry data in bulk. A migration chunk can exceed the size of a client
  // request, and relaying would double the time that a backup takes from the event loop.
  for (const [{ path }, messageBytesMax] of [
    [rpc.stepMigration, stepBytesMax],
    [rpc.readView, requestBytesMax],
  ] as const) {
    const row = table.get(path);
    if (row?.kind !== 'admin') continue;
    const handle = toUnaryMethod(row, path === rpc.stepMigration.path);
    table.set(path, { kind: 'unary', servedBy: 'lean', messageBytesMax, handle });
  }
  return table;
}

/**
 * Returns the size limit of a unary request. A lowered `--request-bytes-max` does not apply to the RPCs
 * that only nodes may call, because those batch the data of many small client requests.
 */
function findUnaryBytesMax(path: string, limits: ApiLimits): number {
  if (path === rpc.command.path) return limits.commandMessageBytesMax;
  const isInternal = rpcsByPath.get(path)?.permission === 'node';
  return Math.max(limits.requestBytesMax, isInternal ? defaultRequestBytesMax : 0);
}

/**
 * Returns the size limit of an admin request. A lowered `--request-bytes-max` must not stop a standby,
 * whose details arrive in UpdateStandby, and reach the metadata leader in ChangeCluster.
 */
function findAdminBytesMax(path: string, limits: ApiLimits): number {
  const carriesDetails = path === rpc.updateStandby.path || path === rpc.changeCluster.path;
  return Math.max(getMessageBytesMax(limits), carriesDetails ? defaultRequestBytesMax : 0);
}

function* listStreamRows(options: MethodTableOptions): Iterable<[string, StreamRow]> {
  const { pipeline, watchKeys, scan, range, watch } = options.streamMethods;
  const messageBytesMax = getMessageBytesMax(options.limits);
  const encodedEvents = { ...rpc.watchTopology, reply: { encode: (event: Uint8Array) => event } };
  const serverStreams = [
    [rpc.watch, 'lean', createWatchHandler(watchKeys)],
    [rpc.scan, 'lean', createPageHandler(rpc.scan, scan, scanUnreadMsMax)],
    [rpc.range, 'lean', createPageHandler(rpc.range, range, scanUnreadMsMax)],
    [rpc.watchTopology, 'grpc-js', createPageHandler(encodedEvents, watch, unreadMsMax)],
  ] as const;
  for (const [{ path }, servedBy, handle] of serverStreams)
    yield [path, { kind: 'serverStream', servedBy, messageBytesMax, handle }];
  const handle = createPipelineHandler(pipeline);
  yield [rpc.pipeline.path, { kind: 'bidi', servedBy: 'lean', messageBytesMax, handle }];
}

function* listAdminRows(options: MethodTableOptions): Iterable<[string, AdminRow]> {
  const { adminMethods, accessControl, onChange } = options;
  const rows: readonly (RpcMethod<object, object> & RpcOptions)[] = Object.values(rpc);
  for (const { path, request: requests, reply: replies, audited } of rows) {
    const [, name = ''] = /\.(?:Admin|Backup)\/(\w+)$/.exec(path) ?? [];
    const method = adminMethods[name];
    if (method === undefined) continue;
    const handle: AdminRow['handle'] = async (bytes, { access, forwarded, previousAttempts }) => {
      // Some commands, such as a split, would take effect twice.
      if (previousAttempts > 0 && path === rpc.changeCluster.path)
        throw unrepeatableCallError('ChangeCluster');
      const request = decodeRequest({ request: requests }, bytes);
      if (accessControl?.isEnabled === true && audited === true && !forwarded)
        onChange?.(access?.user, name, request);
      return replies.encode(await method(request, forwarded, access));
    };
    const messageBytesMax = findAdminBytesMax(path, options.limits);
    yield [path, { kind: 'admin', servedBy: 'grpc-js', messageBytesMax, handle }];
  }
}

function toUnaryMethod(row: AdminRow, isWrite: boolean): UnaryMethod {
  return (request, call, done) => {
    if (isWrite) call.markMayHaveApplied();
    row.handle(request, call).then(
      (reply) => {
        done(undefined, reply);
      },
      (error: unknown) => {
        done(toKvError(error), undefined);
      },
    );
  };
}
